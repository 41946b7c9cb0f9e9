//! Random walks with a faulty leader that proposes arbitrary steps. The invariants must hold after
//! every entry, and every rollout must end once the faults stop. Previews are checked along the
//! way.
//!
//! Out of scope: large numbers of seeds. The simulator (`crates/dev/sim/src/invariants`) covers
//! correct leaders in thousands of fleets.

use std::time::Duration;

use super::{actor::FakeHost, harness::Harness, invariants::Snapshot, script::release};
use crate::{
    HostId, Revision, ServiceName, Timestamp,
    fleet::{
        Command, Fleet, Halt, HaltedPhase, Mutation, Operator, Reply, Report, Request, Rollout,
        RolloutPhase, Verdict,
    },
    planner::{
        plan,
        preview::{End, preview},
    },
    time::WallTime,
};

const SEEDS: u64 = 50;
const STEPS: u32 = 600;

/// A seeded pseudo-random number generator.
pub(super) struct Rng(u64);

impl Rng {
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    pub(super) fn one_in(&mut self, number: u64) -> bool {
        self.below(number) == 0
    }

    pub(super) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[usize::try_from(self.below(items.len() as u64)).unwrap()]
    }
}

/// A command in flight, and the host that awaits the reply.
struct Message {
    due: Timestamp,
    command: Command,
    reporter: Option<(HostId, Report)>,
}

pub(super) struct Walk {
    pub(super) harness: Harness,
    pub(super) web: ServiceName,
    log: Vec<Command>,
    in_flight: Vec<Message>,
    pub(super) rng: Rng,
    sequence: u64,
    hosts_created: u64,
}

impl Walk {
    fn new(seed: u64) -> Self {
        let mut walk = Self {
            harness: Harness::new(),
            web: "web".parse().unwrap(),
            log: Vec::new(),
            in_flight: Vec::new(),
            rng: Rng(seed),
            sequence: 0,
            hosts_created: 0,
        };
        for _ in 0..=walk.rng.below(4) {
            walk.join();
        }
        walk
    }

    fn command(&mut self, mutation: Mutation) -> Command {
        self.sequence += 1;
        Command { proposer: "walk".into(), sequence: self.sequence, at: WallTime(0), mutation }
    }

    fn apply(&mut self, command: &Command) -> Reply {
        let before = Snapshot::of(&self.harness.fleet, &self.web);
        let revision = Revision(self.harness.fleet.revision.0 + 1);
        let reply = self.harness.fleet.apply(revision, command);
        self.log.push(command.clone());
        if let Err(broken) = before.check(&self.harness.fleet, &self.web, &command.mutation) {
            panic!("{broken}\nafter {:?}\nwhich was answered with {reply:?}", command.mutation);
        }
        reply
    }

    pub(super) fn propose(&mut self, mutation: Mutation) -> Reply {
        let command = self.command(mutation);
        self.apply(&command)
    }

    pub(super) fn submit(&mut self, request: Request) {
        let by = Operator::new("ann", "because");
        let service = self.web.clone();
        self.propose(Mutation::Request { service, by, request });
    }

    pub(super) fn join(&mut self) {
        self.hosts_created += 1;
        let host: HostId = format!("h{}", self.hosts_created).parse().unwrap();
        // `Harness::join` skips the invariant checks. Use it on a scratch fleet only to obtain the
        // enrolment's values, and then apply the enrolment through this walk, which checks
        // them.
        let mut scratch = Harness::new();
        scratch.join(&host, std::slice::from_ref(&self.web), 80);
        let record = &scratch.fleet.hosts[&host];
        let enrolment = crate::fleet::Enrolment {
            host: host.clone(),
            state: record.state.clone(),
            address: record.address,
            zone: None,
            declares: [(self.web.clone(), record.services[&self.web].declaration.clone())].into(),
            level: record.level,
            former_states: Vec::new(),
            ledger_incarnation: None,
            migrated: Default::default(),
            migrated_before: Default::default(),
            holdings: Default::default(),
            kept_data: Default::default(),
            system: None,
        };
        assert_eq!(self.propose(Mutation::Enrol(enrolment)), Reply::Done);
        self.harness.actors.push(FakeHost::new(host, self.web.clone()));
    }

    /// Advances time, may inject a fault or a request, and runs the hosts and the leader once.
    fn step(&mut self) {
        self.harness.now = self.harness.now + Duration::from_millis(self.rng.below(3000));
        if self.rng.one_in(6) {
            self.inject_fault();
        }
        if self.rng.one_in(12) {
            self.send_random_request();
        }
        self.propose_random_steps();
        self.deliver();
        self.send_reports();
        self.run_planner();
        if self.rng.one_in(10) {
            self.check_preview();
        }
    }

    /// Checks that a preview terminates, changes nothing, explains any wait and has no empty turn.
    fn check_preview(&mut self) {
        let name = *self.rng.pick(&["r1", "r2", "m3", "m4"]);
        let Harness { fleet, sightings, now, .. } = &self.harness;
        let before = fleet.clone();
        let Ok(previewed) = preview(fleet, sightings, *now, &self.web, &release(name), None) else {
            return;
        };
        assert!(before == *fleet, "a preview changes nothing");
        assert!(
            !matches!(previewed.forecast.end, End::Truncated | End::Unknown),
            "a preview of a small fleet is cut short: {previewed:?}"
        );
        assert!(
            previewed.forecast.end != End::Held || !previewed.holds.is_empty(),
            "promise P10: the preview is held without a reason: {previewed:?}"
        );
        for turn in previewed.forecast.waves.iter().flat_map(|wave| &wave.turns) {
            assert!(!turn.hosts.is_empty(), "{previewed:?}");
        }
    }

    fn send_reports(&mut self) {
        let now = self.harness.now;
        for at in 0..self.harness.actors.len() {
            self.harness.actors[at].tick(now);
            let host = self.harness.actors[at].host.clone();
            if self.harness.silent.contains(&host) {
                continue;
            }
            self.harness.sightings.record_report(&host, now);
            let Some(assigned) = self.harness.fleet.assignment(&host).services.remove(&self.web)
            else {
                continue;
            };
            self.harness.actors[at].assign(assigned, now);
            let Some(report) = self.harness.actors[at].next_report(now) else { continue };
            let mutation = Mutation::Report {
                host: host.clone(),
                service: self.web.clone(),
                report: report.clone(),
            };
            let command = self.command(mutation);
            if self.rng.one_in(8) {
                let due = now + Duration::from_millis(self.rng.below(20_000));
                self.in_flight.push(Message { due, command: command.clone(), reporter: None });
            }
            let delay_ms = if self.rng.one_in(4) { self.rng.below(6000) } else { 0 };
            let due = now + Duration::from_millis(delay_ms);
            self.in_flight.push(Message { due, command, reporter: Some((host, report)) });
        }
        self.deliver();
    }

    /// Delivers all due commands in random order.
    fn deliver(&mut self) {
        loop {
            let due = self
                .in_flight
                .iter()
                .enumerate()
                .filter(|(_, message)| message.due <= self.harness.now);
            let due: Vec<usize> = due.map(|(at, _)| at).collect();
            if due.is_empty() {
                return;
            }
            let at = *self.rng.pick(&due);
            let message = self.in_flight.swap_remove(at);
            let reply = self.apply(&message.command);
            if let Some((host, report)) = message.reporter {
                let now = self.harness.now;
                for actor in self.harness.actors_of(&host) {
                    actor.handle_reply(&report, &reply, now);
                }
            }
        }
    }

    fn run_planner(&mut self) {
        let now = self.harness.now;
        self.harness.sightings.observe(&self.harness.fleet, now);
        let plan = plan(&self.harness.fleet, &self.harness.sightings, now);
        let has_rollout = self.harness.fleet.services[&self.web].active_id().is_some();
        let service = &self.harness.fleet.services[&self.web];
        assert!(
            !has_rollout || !plan.mutations.is_empty() || !plan.holds.is_empty(),
            "promise P10: the rollout waits without a reason: {:?}",
            service.active()
        );
        for (number, mutation) in plan.mutations.into_iter().enumerate() {
            let command = self.command(mutation);
            if self.rng.one_in(5) {
                let due = now + Duration::from_millis(self.rng.below(30_000));
                self.in_flight.push(Message { due, command, reporter: None });
                continue;
            }
            let reply = self.apply(&command);
            let first_step = match &reply {
                Reply::Planned(results) => results[0].clone(),
                Reply::Refused(refusal) => Err(refusal.clone()),
                _ => Ok(()),
            };
            if let (0, Err(refusal)) = (number, first_step) {
                panic!(
                    "the planner and the fleet disagree: {refusal}\nabout {:?}",
                    command.mutation
                );
            }
        }
    }

    /// Clears all faults, and delivers the delayed commands.
    fn heal(&mut self) {
        self.harness.silent.clear();
        for actor in &mut self.harness.actors {
            actor.behaviour = Default::default();
            actor.recover_if_steady();
        }
        if self.harness.actors.is_empty() {
            self.join();
        }
        self.harness.now = self.harness.now + Duration::from_secs(60);
        self.deliver();
    }

    fn apply_remedies(&mut self) {
        let service = &self.harness.fleet.services[&self.web];
        let open = [service.active(), service.next()].into_iter().flatten();
        let mut requests = Vec::new();
        for rollout in open {
            match &rollout.phase {
                RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. } => {
                    let release = rollout.target.as_ref().unwrap().id.clone();
                    requests
                        .push(Request::ResolveMigration { release, verdict: Verdict::Succeeded });
                }
                RolloutPhase::Halted { during: HaltedPhase::Rolling, .. } => {
                    requests.push(Request::Abort { leave: false });
                }
                RolloutPhase::Halted { .. } => requests.push(Request::Resume),
                _ if rollout.paused.is_some() => requests.push(Request::Resume),
                _ => (),
            }
            if let Some(target) = &rollout.target {
                let release = target.id.clone();
                let verdict = Verdict::Retry;
                requests.push(Request::ResolveMigration { release, verdict });
            }
        }
        if let Some(last) = service.last_completed() {
            for verdict in [Verdict::Succeeded, Verdict::Retry] {
                requests.push(Request::ResolveMigration { release: last.id.clone(), verdict });
            }
        }
        for (host, host_service) in self.harness.fleet.hosts_declaring(&self.web) {
            if host_service.parked.is_some() {
                requests.push(Request::Admit { host: host.clone() });
            }
            if host_service.excluded.is_some() {
                requests.push(Request::Include { host: host.clone() });
            }
        }
        requests.into_iter().for_each(|request| self.submit(request));
    }

    /// Asserts that every rollout ends and every host converges.
    fn assert_settles(&mut self) {
        let until = self.harness.now + Duration::from_secs(4 * 3600);
        let mut idle = false;
        while self.harness.now < until && !idle {
            self.apply_remedies();
            let soon = self.harness.now + Duration::from_secs(120);
            while self.harness.step(soon) {}
            idle = self.is_settled();
        }
        let service = &self.harness.fleet.services[&self.web];
        let holds: Vec<String> =
            self.harness.holds.iter().map(|(hold, _)| hold.why.to_string()).collect();
        let describe = |rollout: &std::sync::Arc<Rollout>| {
            let target = rollout.target.as_ref().map(|release| release.id.as_str());
            format!(
                "{} {:?} to {target:?}: {:?}, {:?}",
                rollout.id, rollout.kind, rollout.phase, rollout.parts
            )
        };
        let rollouts: Vec<String> = service.rollouts().values().map(describe).collect();
        assert!(
            idle,
            "the fleet did not settle: {holds:#?}\n{rollouts:#?}\n{:#?}",
            hosts(&self.harness.fleet)
        );
    }

    fn is_settled(&self) -> bool {
        let service = &self.harness.fleet.services[&self.web];
        let wanted = service.last_completed();
        service.active_id().is_none()
            && self.harness.fleet.hosts_declaring(&self.web).all(|(_, host_service)| {
                let failed = host_service.failed.as_ref().map(|(release, _)| release);
                // If no release has completed, a host keeps the release that an exclusion or a
                // failed rollback left on it.
                let has_converged = wanted.is_none()
                    || host_service.current.as_ref() == wanted
                    || (wanted.is_some() && failed == wanted.map(|wanted| &wanted.id))
                    || service.is_mixed();
                host_service.change.is_none() && has_converged
            })
    }

    /// Asserts that replaying the log gives the same state, including across a snapshot.
    fn assert_replays(&self) {
        let mut fleet = Fleet::default();
        for (at, command) in self.log.iter().enumerate() {
            fleet.apply(Revision(at as u64 + 1), command);
            if at == self.log.len() / 2 {
                let text = serde_json::to_string(&fleet).unwrap();
                fleet = serde_json::from_str(&text).unwrap();
            }
        }
        assert!(fleet == self.harness.fleet, "replaying the log gave a different state");
    }
}

fn hosts(fleet: &Fleet) -> Vec<String> {
    let describe =
        |(host, record): (&HostId, &crate::fleet::Host)| format!("{host}: {:?}", record.services);
    fleet.present().map(describe).collect()
}

fn run_walk(seed: u64) {
    let mut walk = Walk::new(seed);
    for _ in 0..STEPS {
        walk.step();
    }
    walk.assert_replays();
    walk.heal();
    walk.assert_settles();
}

#[test]
fn invariants_hold_on_every_walk() {
    let only = std::env::var("WALK_SEED")
        .ok()
        .map(|seed| seed.parse().expect("WALK_SEED should be a number"));
    let seeds = only.map_or(0..SEEDS, |seed: u64| seed..seed + 1);
    let mut broken = Vec::new();
    for seed in seeds {
        if let Err(cause) = std::panic::catch_unwind(|| run_walk(seed)) {
            let text = cause.downcast_ref::<String>().cloned();
            let text = text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            broken.push(format!("WALK_SEED={seed}: {}", text.unwrap_or_default()));
        }
    }
    assert!(broken.is_empty(), "{} walks failed, the first with {}", broken.len(), broken[0]);
}
