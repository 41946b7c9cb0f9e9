//! Decides when a hold or an outage has lasted long enough to be reported, and when it is over. It
//! does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{Condition, v1};
use model::{
    RolloutId, ServiceName, Timestamp,
    fleet::{Message, Outbox, OutboxChange, Problem},
};

use super::{messages, probation, restores};

type Timers = BTreeMap<(ServiceName, Problem), Timestamp>;

/// The problems that this leader has observed. The replicated outbox records which were reported.
pub(super) struct Tracker {
    silent_after: Duration,
    observing_since: Option<Timestamp>,
    present_since: Timers,
    /// Since when each reported, unresolved problem has been absent.
    absent_since: Timers,
}

impl Tracker {
    pub(super) fn new(silent_after: Duration) -> Self {
        Self {
            silent_after,
            observing_since: None,
            present_since: Timers::new(),
            absent_since: Timers::new(),
        }
    }

    /// Records that no status was available. The following statuses may be incomplete, as after a
    /// leader change.
    pub(super) fn interrupt(&mut self) {
        self.observing_since = None;
        self.absent_since.clear();
    }

    /// Updates the timers from `status`, and returns the outbox changes that are due. `warnings`
    /// are problems of the whole fleet. The outbox files every problem under a service, so
    /// these go under `@system`.
    pub(super) fn observe(
        &mut self,
        status: &v1::StatusResponse,
        warnings: &BTreeMap<Problem, Message>,
        outbox: &Outbox,
        now: Timestamp,
    ) -> Vec<OutboxChange> {
        let services: BTreeMap<ServiceName, &v1::ServiceStatus> =
            status.with_system().filter_map(|it| Some((it.service.parse().ok()?, it))).collect();
        let open: BTreeSet<_> =
            outbox.targets.values().flat_map(|target| target.open.iter().cloned()).collect();
        let mut present: BTreeSet<_> =
            warnings.keys().map(|problem| (ServiceName::system(), problem.clone())).collect();
        for (name, service) in &services {
            let down = (name.clone(), Problem::Down);
            if is_down(service, open.contains(&down) || self.present_since.contains_key(&down)) {
                present.insert(down);
            }
            let holds = service.holds.iter().filter(|hold| hold.waits_for_person());
            present.extend(holds.map(|hold| (name.clone(), problem_of(hold))));
        }
        sync_timers(&mut self.absent_since, &open - &present, now);
        sync_timers(&mut self.present_since, present, now);
        // Until `silent_after` has passed, some hosts may have neither reported to this leader nor
        // become silent.
        if now.since(*self.observing_since.get_or_insert(now)) < self.silent_after {
            return Vec::new();
        }
        let mut changes = Vec::new();
        for ((service, problems), to) in self.due(warnings, outbox, now) {
            let message = match problems.first().and_then(|problem| warnings.get(problem)) {
                Some(warning) => warning.clone(),
                None if problems.contains(&Problem::Down) => {
                    // The timer keeps running between crashes, but the message must be true.
                    if services[&service].capacity().serves() {
                        continue;
                    }
                    messages::down(&service, services[&service], warnings)
                }
                None => messages::needs_person(&service, services[&service]),
            };
            changes.push(OutboxChange::Open { to, service, problems, message: Box::new(message) });
        }
        // A new leader needs `silent_after` to detect a silent host, so a briefly absent problem
        // may not be resolved.
        let resolved = self
            .absent_since
            .iter()
            .filter(|(_, since)| 2 * self.silent_after <= now.since(**since));
        for (service, problem) in resolved.map(|(key, _)| key.clone()) {
            let status = services.get(&service).filter(|_| problem == Problem::Down);
            let message = status.map(|status| Box::new(messages::recovered(&service, status)));
            changes.push(OutboxChange::Close { service, problem, message });
        }
        changes
    }

    /// The problems of each message that is due, with its targets. A service's holds share one
    /// message.
    fn due(
        &self,
        warnings: &BTreeMap<Problem, Message>,
        outbox: &Outbox,
        now: Timestamp,
    ) -> BTreeMap<(ServiceName, BTreeSet<Problem>), BTreeSet<String>> {
        let mut due = BTreeMap::<_, BTreeSet<_>>::new();
        for (name, target) in &outbox.targets {
            let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
            for (key @ (service, problem), since) in &self.present_since {
                let has_lasted = target.subscription.after_ms <= api::millis(now.since(*since))
                    || probation::is_failure(problem)
                    || restores::is_restore(problem);
                if has_lasted && target.subscription.covers(problem) && !target.open.contains(key) {
                    let has_own_message =
                        *problem == Problem::Down || warnings.contains_key(problem);
                    groups
                        .entry((service, has_own_message.then_some(problem)))
                        .or_default()
                        .insert(problem.clone());
                }
            }
            for ((service, _), problems) in groups {
                due.entry((service.clone(), problems)).or_default().insert(name.clone());
            }
        }
        due
    }
}

fn sync_timers(timers: &mut Timers, keys: BTreeSet<(ServiceName, Problem)>, now: Timestamp) {
    timers.retain(|key, _| keys.contains(key));
    for key in keys {
        timers.entry(key).or_insert(now);
    }
}

/// Whether the service is down. Its condition becomes `Ok` while a repair is being attempted, as in
/// any normal update, so an existing outage (`was_down`) is continued until a host serves again.
/// A crash loop continues it too, so that each restart does not report a recovery.
fn is_down(service: &v1::ServiceStatus, was_down: bool) -> bool {
    let capacity = service.capacity();
    let is_planned =
        service.active.iter().flat_map(|it| &it.downtime).any(|downtime| downtime.stopped);
    match capacity.condition {
        Condition::Down => was_down || !is_planned || service.needs_person(),
        Condition::Ok => was_down && !capacity.serves() && capacity.expected > 0,
        Condition::Degraded => {
            was_down
                && capacity.recovering > 0
                && capacity.recovering == capacity.serving + capacity.others_serving
        }
        Condition::Stopped => false,
    }
}

fn problem_of(hold: &v1::Hold) -> Problem {
    // Give each of these pairs of holds one name. They alternate while a host keeps retrying, which
    // must not reset the timer.
    let name = match hold.name.as_str() {
        "changing" => "retry_later",
        "no_free_slot" => "budget_spent",
        name => name,
    };
    // Include the gate's name, so that each gate gets its own message, even if it directly follows
    // another.
    let name = hold.gate.as_ref().map_or_else(|| name.to_owned(), |gate| format!("{name} {gate}"));
    Problem::Hold { name, rollout: hold.rollout.map(RolloutId) }
}

#[cfg(test)]
mod tests {
    use model::{
        Revision,
        fleet::{Command, Fleet, LEVEL_3, Mutation, Subscription},
        time::WallTime,
    };

    use super::*;

    fn status(spec: &str) -> v1::StatusResponse {
        let mut host = v1::HostStatus { current: Some(Default::default()), ..Default::default() };
        let mut service = v1::ServiceStatus { service: "web".into(), ..Default::default() };
        host.set_availability(v1::Availability::In);
        for word in spec.split('+') {
            match word {
                "ok" => (),
                "stalled" => {
                    service.jobs.push(v1::JobStatus { stalled: true, ..Default::default() });
                }
                _ if let Some(outcome) =
                    v1::JobOutcome::from_str_name(&format!("JOB_OUTCOME_{word}")) =>
                {
                    let last =
                        Some(v1::JobResult { outcome: outcome.into(), ..Default::default() });
                    service.jobs.push(v1::JobStatus { last, ..Default::default() });
                }
                _ if word.contains('=') => (),
                "out" => host.set_availability(v1::Availability::Out),
                "excluded" => {
                    host.excluded = Some(Default::default());
                    service.completed = Some(Default::default());
                }
                "recovering" => {
                    let probe = Some(v1::Probe { passed: true, ..Default::default() });
                    host.health =
                        Some(v1::Health { crash_loop: true, probe, ..Default::default() });
                }
                "probing" => {
                    host.change = Some(v1::Change {
                        phase: v1::HostPhase::Probing.into(),
                        ..Default::default()
                    });
                }
                "planned" => {
                    service
                        .active
                        .get_or_insert_default()
                        .downtime
                        .get_or_insert_default()
                        .stopped = true;
                }
                "stopped" => service.stopped = Some(Default::default()),
                name => service.holds.push(v1::Hold {
                    name: name.into(),
                    needs_person: Some(true),
                    ..Default::default()
                }),
            }
        }
        service.hosts.push(host);
        v1::StatusResponse { services: vec![service], ..Default::default() }
    }

    /// `host=20` and `ca=20` are certificates with 20 days left.
    fn warnings(spec: &str) -> BTreeMap<Problem, Message> {
        let now = std::time::UNIX_EPOCH;
        let expiry = |prefix: &str| {
            let days: u64 =
                spec.split('+').find_map(|word| word.strip_prefix(prefix))?.parse().ok()?;
            tls::Expiry::from_millis(days * 86_400_000, 0)
        };
        let expiries = tls::Expiries { certificate: expiry("host="), ca: expiry("ca=") };
        crate::notifications::expiry::warnings(&[("h1".parse().unwrap(), expiries)], now)
    }

    fn apply(fleet: &mut Fleet, change: OutboxChange) {
        let sequence = fleet.revision.0 + 1;
        let mutation = Mutation::Outbox(change);
        fleet.apply(
            Revision(sequence),
            &Command { proposer: "h1/x".into(), sequence, at: WallTime(0), mutation },
        );
    }

    /// Runs `script`, and returns the kinds of the queued messages. Each word of the script is the
    /// status during one second, and `|` is a change of leader.
    fn sent(after_ms: u64, script: &str) -> String {
        let mut fleet = Fleet::default();
        fleet.level = LEVEL_3;
        let subscription = Subscription { needs_person: true, ended: true, down: true, after_ms };
        apply(&mut fleet, OutboxChange::Subscribe("a".into(), subscription));
        for term in script.split(" | ") {
            let mut tracker = Tracker::new(Duration::from_secs(1));
            for (second, spec) in (0..).zip(term.split(' ')) {
                let mut warnings = warnings(spec);
                warnings.extend(crate::notifications::jobs::warnings(&status(spec), &fleet.outbox));
                for change in tracker.observe(
                    &status(spec),
                    &warnings,
                    &fleet.outbox,
                    Timestamp(second * 1000),
                ) {
                    apply(&mut fleet, change);
                }
            }
        }
        fleet.outbox.pending("a").map(|it| it.message.kind.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn failing_job_is_reported_once_until_it_succeeds() {
        for (script, messages) in [
            ("ok SUCCEEDED STOPPED", 0),
            ("ok FAILED TIMED_OUT | FAILED FAILED", 1),
            ("ok UNKNOWN STOPPED STOPPED STOPPED FAILED", 1),
            ("ok NOT_STARTED SUCCEEDED SUCCEEDED SUCCEEDED TIMED_OUT", 2),
            ("ok stalled stalled", 1),
        ] {
            assert_eq!(sent(0, script).matches("needs_person").count(), messages, "{script}");
        }
    }

    #[test]
    fn an_expiry_is_reported_once_with_reminders() {
        for (script, messages) in [
            ("ok host=29 host=28 | ok host=27 host=26", 1),
            ("ok host=29 host=6 host=5", 2),
            ("ok ca=179 ca=100 ca=29 ca=6", 3),
            ("ok host=29+ca=179+halted", 3),
            ("ok host=29 ok ok ok host=29", 2),
        ] {
            assert_eq!(sent(0, script).matches("needs_person").count(), messages, "{script}");
        }
    }

    #[test]
    fn problem_is_reported_once_across_leaders() {
        for (after_ms, script, expected) in [
            (2000, "out out ok out out", ""),
            (2000, "out out out out", "service_down"),
            (2000, "changing retry_later changing retry_later", "needs_person"),
            (0, "out ok", ""),
            (0, "out out out+excluded out+excluded out+excluded out+excluded", "service_down"),
            (0, "out out excluded excluded excluded", "service_down service_recovered"),
            (0, "ok recovering recovering", ""),
            (2000, "out recovering recovering recovering", ""),
            (2000, "out recovering recovering out", "service_down"),
            (0, "out out recovering recovering recovering out", "service_down"),
            (0, "ok out+planned", ""),
            (0, "ok out+planned+halted", "service_down needs_person"),
            (0, "out+stopped out+stopped out+probing", ""),
            (0, "out out | ok ok out out", "service_down"),
            (0, "out out | out+probing out+probing out+probing", "service_down"),
            (0, "out out | ok ok ok out", "service_down service_recovered service_down"),
            (0, "ok halted+host_stuck | ok ok halted", "needs_person"),
            (0, "ok paused paused+halted", "needs_person needs_person"),
            (0, "ok paused ok ok ok paused", "needs_person needs_person"),
        ] {
            assert_eq!(sent(after_ms, script), expected, "{script}");
        }
    }
}
