//! What a watch adds to a rollout's events: its blockers, the services that are live, and the hosts that it left out.

use std::{collections::BTreeSet, time::Instant};

use api::v1::{
    Event, Hold, HostStatus, RolloutWord, ServiceStatus, SettledWord, StatusResponse, event::Detail,
};
use model::RolloutId;

use super::{Printer, short, some_of, status, timeline::Timeline, warn};

const MAX_LISTED_HOSTS: usize = 6;
/// The holds of work in progress.
const WORKING: [&str; 7] =
    ["alarm_watch", "changing", "leader_learning", "migrating", "staging", "system_change", "wave_soak"];

pub(super) struct Deploy {
    pub(super) started: Instant,
    pub(super) timeline: Timeline,
    /// The live view replaces routine events.
    pub(super) is_brief: bool,
    live_services: BTreeSet<String>,
    /// The blockers that were printed, by service, name and host.
    blockers: BTreeSet<(String, String, Option<String>)>,
}

impl Deploy {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            timeline: Timeline::default(),
            is_brief: false,
            live_services: BTreeSet::new(),
            blockers: BTreeSet::new(),
        }
    }
}

impl Printer {
    pub(crate) fn rollout_event(&mut self, event: &Event, followed: Option<RolloutId>) {
        if followed.is_none_or(|id| event.rollout == Some(id.0)) {
            self.deploy.timeline.record(event);
        }
        if !(self.deploy.is_brief && is_routine(event)) {
            self.event(event);
        }
    }

    /// Prints each blocker once, unless the live view shows it. Gates have their own output.
    pub(crate) fn blockers(&mut self, holds: &[(&str, &Hold)]) {
        let is_stalled = holds.iter().all(|(_, hold)| !WORKING.contains(&hold.name.as_str()));
        for &(service, hold) in holds {
            let blocks = hold.waits_for_person()
                || hold.name == "host_silent"
                || (is_stalled && hold.name != "other_service");
            let key = (service.to_owned(), hold.name.clone(), hold.host.clone());
            if blocks && self.live.is_none() && hold.gate.is_none() && self.deploy.blockers.insert(key) {
                let text = self.hold_lines(&[(service, hold)], false);
                self.notice(text.trim_end());
            }
        }
    }

    /// Announces the services of a joint push that are done before the others.
    pub(crate) fn live_services(&mut self, status: &StatusResponse, rollout: Option<RolloutId>) {
        for service in &status.services {
            let Some(active) = service.active.as_ref().filter(|it| Some(RolloutId(it.id)) == rollout) else {
                continue;
            };
            let (done, all) = status::progress(active);
            if let Some(target) = &active.target
                && active.phase_word() == RolloutWord::Rolling
                && done == all
            {
                self.announce_live(service, &target.id);
            }
        }
    }

    /// Reports the hosts of a service whose rollout has just completed.
    pub(crate) fn completed(&mut self, service: &ServiceStatus) {
        let Some(release) = service.completed.as_ref().filter(|_| service.active.is_none()) else { return };
        self.announce_live(service, &release.id);
        let name = &service.service;
        let others = service.hosts.iter().filter(|host| !runs(host, &release.id) && host.parked.is_none());
        let (excluded, late): (Vec<_>, Vec<_>) = others.partition(|host| host.excluded.is_some());
        let names = |hosts: &[&HostStatus]| {
            some_of(&hosts.iter().map(|it| &it.host).collect::<Vec<_>>(), MAX_LISTED_HOSTS)
        };
        if !late.is_empty() {
            warn(&format!(
                "{name} does not serve this release yet on {}; see why: `deployinator status {name}`",
                names(&late)
            ));
        }
        if let Some(HostStatus { host, .. }) = excluded.iter().find(|host| host.current.is_some()) {
            warn(&format!(
                "excluded hosts keep their release of {name}, and serve it when they are up: {}. To update one: `deployinator hosts include {host} --service {name}`",
                names(&excluded)
            ));
        }
    }

    fn announce_live(&mut self, service: &ServiceStatus, release: &str) {
        let hosts: Vec<&String> = service
            .hosts
            .iter()
            .filter(|host| runs(host, release) && host.parked.is_none())
            .map(|it| &it.host)
            .collect();
        if !hosts.is_empty() && self.deploy.live_services.insert(service.service.clone()) {
            let live = self.paint.good("is live");
            self.progress(&format!(
                "{} {live}: {} on {}",
                service.service,
                short(release),
                some_of(&hosts, MAX_LISTED_HOSTS)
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
