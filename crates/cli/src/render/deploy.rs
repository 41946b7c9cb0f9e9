//! A watch's output besides events: the rollout's blockers, the services that are live, and the
//! skipped hosts.

use std::{collections::BTreeSet, time::Instant};

use api::v1::{
    Event, Hold, HostPhase, HostStatus, PartState, Rollout, RolloutKind, RolloutWord,
    ServiceStatus, SettledWord, StatusResponse, event::Detail,
};
use model::RolloutId;

use super::{
    Printer, failure_output::Failures, join_truncated, short, status, timeline::Timeline, warn,
};

const MAX_LISTED_HOSTS: usize = 6;
const SLOW_PROBE_MS: u64 = 10_000;
/// The holds that only mean that work is in progress.
const IN_PROGRESS_HOLDS: [&str; 7] = [
    "alarm_watch",
    "changing",
    "leader_learning",
    "migrating",
    "staging",
    "system_change",
    "wave_soak",
];

pub(super) struct DeployProgress {
    pub(super) started: Instant,
    pub(super) timeline: Timeline,
    /// Whether routine events are omitted, because the live view shows the same progress.
    pub(super) is_brief: bool,
    live_services: BTreeSet<String>,
    delayed_hosts: BTreeSet<String>,
    pub(super) failures: Failures,
    /// The blockers that were printed, by service, name and host.
    blockers: BTreeSet<(String, String, Option<String>)>,
}

impl DeployProgress {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            timeline: Timeline::default(),
            is_brief: false,
            live_services: BTreeSet::new(),
            delayed_hosts: BTreeSet::new(),
            failures: Failures::default(),
            blockers: BTreeSet::new(),
        }
    }
}

impl Printer {
    pub(crate) fn rollout_event(&mut self, event: &Event, followed: Option<RolloutId>) {
        if followed.is_none_or(|id| event.rollout == Some(id.0)) {
            self.deploy.timeline.record(event);
        }
        if self.json {
            self.event(event);
        } else if !(self.deploy.is_brief && is_routine(event)) {
            let event = self.deploy.failures.record_event(event);
            self.event(&event);
        }
    }

    /// Explains once per host why it is slow to become healthy, or how to continue a rollback if it
    /// is unreachable.
    fn explain_delays(&mut self, service: &ServiceStatus, active: &Rollout) {
        let stages_rollback =
            active.kind() == RolloutKind::Rollback && active.phase_kind() == RolloutWord::Staging;
        for status @ HostStatus { host, trouble, .. } in &service.hosts {
            let is_slow = status
                .change
                .as_ref()
                .is_some_and(|it| it.phase() == HostPhase::Probing && it.since_ms > SLOW_PROBE_MS);
            let text = if stages_rollback
                && status.silent_ms.is_some()
                && status.part() == PartState::Pending
            {
                format!(
                    "to roll back the other hosts now: `deployinator hosts exclude {host} --reason WHY`"
                )
            } else if is_slow && !trouble.is_empty() {
                format!("{} is not healthy on {host} yet: {trouble}", service.service)
            } else {
                continue;
            };
            if self.deploy.delayed_hosts.insert(host.clone()) {
                self.notice(&text);
            }
        }
    }

    /// Prints each blocker once, unless the live view shows it. Gates have their own output.
    pub(crate) fn blockers(&mut self, holds: &[(&str, &Hold)]) {
        let is_stalled =
            holds.iter().all(|(_, hold)| !IN_PROGRESS_HOLDS.contains(&hold.name.as_str()));
        for &(service, hold) in holds {
            let blocks = hold.waits_for_person()
                || hold.name == "host_silent"
                || (is_stalled && hold.name != "other_service");
            let key = (service.to_owned(), hold.name.clone(), hold.host.clone());
            if blocks
                && self.live.is_none()
                && hold.gate.is_none()
                && self.deploy.blockers.insert(key)
            {
                let text = self.hold_lines(&[(service, hold)], false);
                self.notice(text.trim_end());
            }
        }
    }

    /// Announces the services of a joint push that are done before the others, and the hosts that
    /// are late.
    pub(crate) fn rollout_status(&mut self, status: &StatusResponse, rollout: Option<RolloutId>) {
        for service in &status.services {
            // The last service is announced with the result.
            let is_last =
                |active: &Rollout| active.joint.last().is_none_or(|last| *last == service.service);
            let Some(active) =
                service.active.as_ref().filter(|it| Some(RolloutId(it.id)) == rollout)
            else {
                continue;
            };
            self.explain_delays(service, active);
            let (done, all) = status::progress(active);
            if let Some(target) = &active.target
                && active.phase_kind() == RolloutWord::Rolling
                && done == all
                && !is_last(active)
            {
                self.announce_live(service, &target.id);
            }
        }
    }

    /// Reports the hosts of a service whose rollout has just completed.
    pub(crate) fn completed(&mut self, service: &ServiceStatus) {
        let Some(release) = service.completed.as_ref().filter(|_| service.active.is_none()) else {
            return;
        };
        self.announce_live(service, &release.id);
        let name = &service.service;
        let others = service
            .hosts
            .iter()
            .filter(|host| !runs(host, &release.id) && host.parked.is_none() && !host.stands_by);
        let (excluded, late): (Vec<_>, Vec<_>) = others.partition(|host| host.excluded.is_some());
        let names = |hosts: &[&HostStatus]| {
            join_truncated(&hosts.iter().map(|it| &it.host).collect::<Vec<_>>(), MAX_LISTED_HOSTS)
        };
        if !late.is_empty() {
            warn(&format!(
                "{name} does not serve this release yet on {}; see why: `deployinator status {name}`",
                names(&late)
            ));
        }
        if let Some(HostStatus { host, .. }) = excluded.iter().find(|host| host.current.is_some()) {
            warn(&format!(
                "excluded hosts keep their release of {name}, and serve it when they are up: {}. To update one: `deployinator hosts include {host} --service {name}`. `deployinator status --check` notices an old release only if it is quarantined",
                names(&excluded)
            ));
        }
    }

    fn announce_live(&mut self, service: &ServiceStatus, release: &str) {
        let hosts: Vec<&String> = service
            .hosts
            .iter()
            .filter(|host| runs(host, release) && host.parked.is_none() && host.silent_ms.is_none())
            .map(|it| &it.host)
            .collect();
        if !hosts.is_empty() && self.deploy.live_services.insert(service.service.clone()) {
            let live = self.paint.good("is live");
            self.progress(&format!(
                "{} {live}: {} on {}",
                service.service,
                short(release),
                join_truncated(&hosts, MAX_LISTED_HOSTS)
            ));
        }
    }
}

fn runs(host: &HostStatus, release: &str) -> bool {
    host.current.as_ref().is_some_and(|current| current.id == release)
}

fn is_routine(event: &Event) -> bool {
    match &event.detail {
        Some(Detail::HostSettled(settled)) => settled.end() == SettledWord::Changed,
        Some(Detail::RolloutBegan(began)) => began.rollback_of.is_none(),
        Some(
            Detail::RolloutMoved(_)
            | Detail::RolloutEnded(_)
            | Detail::WaveStarted(_)
            | Detail::WaveSoaked(_)
            | Detail::Staged(_)
            | Detail::Granted(_)
            | Detail::HostMoved(_)
            | Detail::Retiring(_)
            | Detail::Retired(_),
        ) => true,
        _ => false,
    }
}
