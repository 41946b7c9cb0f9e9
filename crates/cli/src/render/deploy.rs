//! A watch's output besides events: the rollout's blockers, the services that are live, and the
//! skipped hosts.

use std::{collections::BTreeSet, time::Instant};

use api::{
    application::short_commit,
    v1::{
        Event, Hold, HostPhase, HostStatus, PartState, Release, Rollout, RolloutKind, RolloutWord,
        ServiceStatus, StatusResponse, event::Detail,
    },
};
use model::{RolloutId, ServiceName};

use super::{
    Printer, event_filter::EventFilter, failure_output::Failures, join_truncated, short, status,
    timeline::Timeline, warn,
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
    pub(super) events: EventFilter,
    /// Whether the followed rollout is a restart or a change of secrets.
    is_restart: bool,
    live_services: BTreeSet<String>,
    /// The headline of a successful result, such as "shop is live on h1, h2".
    pub(super) now_live: Option<String>,
    delayed_hosts: BTreeSet<String>,
    /// The release of this command's own rollout.
    pub(super) target: Option<Release>,
    /// The state of the services and the migration after a failed rollout.
    pub(super) aftermath: Option<String>,
    pub(super) failures: Failures,
    /// The blockers that were printed, by service, name and host.
    blockers: BTreeSet<(String, String, Option<String>)>,
}

impl DeployProgress {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            timeline: Timeline::default(),
            events: EventFilter::default(),
            is_restart: false,
            live_services: BTreeSet::new(),
            now_live: None,
            delayed_hosts: BTreeSet::new(),
            target: None,
            aftermath: None,
            failures: Failures::default(),
            blockers: BTreeSet::new(),
        }
    }
}

impl Printer {
    /// Names a release's schema version. Its absence is a detail.
    pub(crate) fn schema(&mut self, release: &Release) {
        let is_declared = release.schema.is_some_and(|it| it.generation > 0);
        if let Some(line) = super::schema_line(release).filter(|_| is_declared || self.details) {
            self.progress(&format!("schema: {line}"));
        }
    }

    pub(crate) fn rollout_event(&mut self, event: &Event, followed: Option<RolloutId>) {
        if followed.is_none_or(|id| event.rollout == Some(id.0)) {
            self.deploy.timeline.record(event);
            if let Some(Detail::RolloutBegan(began)) = &event.detail {
                self.deploy.is_restart = began.kind() == RolloutKind::Restart;
                self.deploy.events.is_push = began.kind() == RolloutKind::Push;
            }
        }
        if self.json {
            return self.event(event);
        }

        if !self.details && !self.deploy.events.admits(event, followed, self.live.is_none()) {
            return;
        }

        let mut event = self.deploy.failures.record_event(event);
        // A migration belongs to the whole push.
        let is_shared = matches!(event.detail, Some(Detail::Migration(_))) && !self.details;
        if is_shared && self.deploy.events.is_repetition(&event) {
            return;
        }
        event.service = event.service.filter(|_| self.names_services && !is_shared);
        self.event(&event);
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

    /// Reports the hosts of the services whose rollout has just completed.
    pub(crate) fn completed(&mut self, services: &[&ServiceStatus]) {
        let mut hosts = BTreeSet::new();
        let mut live = Vec::new();
        for service in services {
            self.report_hosts(service);
            if let Some(release) = service.completed.as_ref().filter(|_| service.active.is_none()) {
                hosts.extend(live_hosts(service, &release.id));
                live.push(*service);
            }
        }
        if hosts.is_empty() || self.details {
            return;
        }

        let (names, commit) = names_and_commit(&live);
        let verb = if names.len() == 1 { "is" } else { "are" };
        let hosts = join_truncated(&Vec::from_iter(hosts), MAX_LISTED_HOSTS);
        self.deploy.now_live = Some(format!("{} {verb} live on {hosts}{commit}", names.join(", ")));
    }

    /// Names the services of a rollout that had completed before the watch, unless its events do.
    pub(crate) fn completed_earlier(&mut self, services: &[ServiceStatus]) {
        if self.deploy.events.is_brief && !services.is_empty() {
            let (names, commit) = names_and_commit(&Vec::from_iter(services));
            self.deploy.now_live = Some(names.join(", ") + &commit);
        }
    }

    pub(crate) fn omit_routine_events(&mut self, services: &[ServiceName]) {
        self.deploy.events.is_brief = !self.details && !services.iter().any(ServiceName::is_system);
    }

    fn report_hosts(&mut self, service: &ServiceStatus) {
        let Some(release) = service.completed.as_ref().filter(|_| service.active.is_none()) else {
            return;
        };
        self.announce_live(service, &release.id);
        let name = &service.service;
        let late = self.skipped_hosts(service, release).filter(|host| host.excluded.is_none());
        let late = Vec::from_iter(late.map(|host| &host.host));
        if !late.is_empty() {
            let change = if self.deploy.is_restart {
                "may not have restarted"
            } else {
                "does not serve this release"
            };
            warn(&format!(
                "{name} {change} yet on {}; see why: `deployinator status {name}`",
                join_truncated(&late, MAX_LISTED_HOSTS)
            ));
        }
    }

    /// Also applies to a rollout that had no host to change, because only excluded ones differ.
    pub(crate) fn warn_of_excluded_hosts(&self, service: &ServiceStatus) {
        let Some(release) = service.completed.as_ref().filter(|_| service.active.is_none()) else {
            return;
        };
        let name = &service.service;
        let excluded = self
            .skipped_hosts(service, release)
            .filter(|host| host.excluded.is_some() && host.current.is_some());
        let excluded = Vec::from_iter(excluded.map(|host| &host.host));
        let Some(host) = excluded.first() else { return };

        let hosts = join_truncated(&excluded, MAX_LISTED_HOSTS);
        let include = format!("`deployinator hosts include {host} --service {name}`");
        if self.deploy.is_restart {
            warn(&format!(
                "excluded hosts keep their process and secrets of {name}: {hosts}. To give one the current secrets: {include}"
            ));
        } else {
            warn(&format!(
                "excluded hosts keep their release of {name}, and serve it when they are up: {hosts}. To update one: {include}. `deployinator status --check` notices an old release only if it is quarantined"
            ));
        }
    }

    /// The hosts that lack the rollout's change. After a restart, their release does not show that.
    fn skipped_hosts<'a>(
        &'a self,
        service: &'a ServiceStatus,
        release: &'a Release,
    ) -> impl Iterator<Item = &'a HostStatus> {
        service.hosts.iter().filter(|host| {
            let was_away = host.excluded.is_some() || host.silent_ms.is_some();
            let is_skipped = !runs(host, &release.id) || (self.deploy.is_restart && was_away);
            is_skipped && host.parked.is_none() && !host.stands_by
        })
    }

    fn announce_live(&mut self, service: &ServiceStatus, release: &str) {
        let hosts = live_hosts(service, release);
        if self.details
            && !hosts.is_empty()
            && self.deploy.live_services.insert(service.service.clone())
        {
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

/// The services' names, or their application's if they are all of it; and a suffix with the commit.
fn names_and_commit<'a>(services: &[&'a ServiceStatus]) -> (Vec<&'a str>, String) {
    let first = services[0];
    let definition = first.completed.as_ref().and_then(|it| it.definition.as_ref());
    let is_whole =
        services.len() > 1 && definition.is_some_and(|it| it.services.len() == services.len());
    let names = match first.application_name() {
        Some(name) if is_whole => vec![name],
        _ => services.iter().map(|it| it.service.as_str()).collect(),
    };

    let commit = short_commit(first.git_rev())
        .filter(|_| services.iter().all(|it| it.git_rev == first.git_rev));
    (names, commit.map(|commit| format!(" (commit {commit})")).unwrap_or_default())
}

fn live_hosts<'a>(service: &'a ServiceStatus, release: &str) -> Vec<&'a String> {
    let is_live =
        |host: &&HostStatus| runs(host, release) && host.is_included() && host.silent_ms.is_none();
    service.hosts.iter().filter(is_live).map(|it| &it.host).collect()
}

fn runs(host: &HostStatus, release: &str) -> bool {
    host.current.as_ref().is_some_and(|current| current.id == release)
}
