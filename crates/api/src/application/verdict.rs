//! What is wrong with a fleet. `status`, the page and its title all show this.

use std::{collections::BTreeSet, fmt};

use model::advice::Rollback;

use super::Application;
use crate::{
    format::{join_truncated, short},
    v1::{
        Availability, HostPhase, HostStatus, JobStatus, Quarantine, Release, ServiceStatus,
        StatusResponse,
    },
    view::State,
};

const MAX_LISTED_NAMES: usize = 3;
const FAILED_PUSH: &str = "a failed push of";

/// One kind of problem, with the hosts, services or applications that have it.
#[derive(Debug, PartialEq, Eq)]
pub struct Problem {
    label: &'static str,
    names: BTreeSet<String>,
}

impl Problem {
    /// The problem as a title.
    #[must_use]
    pub fn headline(&self) -> String {
        match self.label {
            FAILED_PUSH => format!("the last push of {} failed", self.names()),
            _ => self.to_string(),
        }
    }

    fn names(&self) -> String {
        join_truncated(&Vec::from_iter(&self.names), MAX_LISTED_NAMES)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.label, self.names())
    }
}

/// A state that may be intended, so `status --check` accepts it.
#[derive(Debug, PartialEq, Eq)]
pub struct Oddity {
    pub text: String,
    /// The command that ends it.
    pub command: String,
}

impl fmt::Display for Oddity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: `{}`", self.text, self.command)
    }
}

impl StatusResponse {
    /// The fleet's problems, worst first.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let applications = self.applications();
        let name = |it: &ServiceStatus| it.service.clone();
        let failed = self.with_system().filter(|it| it.has_failed_push());
        let split = applications.iter().filter(|it| it.lagging_service().is_some());
        let alarming = self.notices.iter().filter(|it| it.is_alarming());
        let all = [
            ("cannot reach", self.unreachable_hosts().into_iter().map(str::to_owned).collect()),
            (
                "problems in",
                self.with_system().filter(|it| self.has_problem(it)).map(name).collect(),
            ),
            ("problems on", alarming.flat_map(|it| it.hosts.clone()).collect()),
            (
                FAILED_PUSH,
                failed.map(|it| it.application_name().unwrap_or(&it.service).to_owned()).collect(),
            ),
            ("different pushes in", split.map(Application::title).collect()),
            ("another release on excluded", self.hosts_where(HostStatus::is_left_behind)),
            (
                "a manifest has dropped",
                applications.iter().flat_map(Application::leftovers).map(name).collect(),
            ),
        ];
        let problems = all.into_iter().map(|(label, names)| Problem { label, names });
        problems.filter(|it| !it.names.is_empty()).collect()
    }

    /// The split applications, and the running services that their manifests have dropped.
    #[must_use]
    pub fn oddities(&self) -> Vec<Oddity> {
        let mut all = Vec::new();
        for application in self.applications() {
            all.extend(application.split(self));
            all.extend(application.leftovers().map(|ServiceStatus { service, .. }| Oddity {
                text: format!("{service} still runs, but {} no longer defines it. If it is obsolete, remove it and keep its data", application.title()),
                command: format!("deployinator remove {service}"),
            }));
        }
        all
    }

    #[must_use]
    pub fn has_problem(&self, service: &ServiceStatus) -> bool {
        self.state_of(service) <= State::RollingBack
            || service.jobs.iter().any(JobStatus::has_problem)
            || service
                .channel
                .as_ref()
                .is_some_and(|it| it.trouble.is_some() || it.refused.is_some())
    }

    #[must_use]
    pub fn hosts_where(&self, test: fn(&HostStatus, &ServiceStatus) -> bool) -> BTreeSet<String> {
        let hosts =
            self.with_system().flat_map(|it| it.hosts.iter().filter(move |host| test(host, it)));
        hosts.map(|it| it.host.clone()).collect()
    }
}

impl<'a> Application<'a> {
    /// Whether a partner has gone on to a release that does not define the service.
    #[must_use]
    pub fn has_dropped(&self, service: &ServiceStatus) -> bool {
        let mut partners = self.services.iter().filter(|it| it.definitions().next().is_some());
        partners.any(|other| {
            let has_gone_on = other.last_good_push > service.last_good_push
                || other.rolled_back.iter().any(|id| id == service.release_id());
            has_gone_on && other.position_of(&service.service).is_none()
        })
    }

    fn is_settled(&self) -> bool {
        self.services.iter().all(|it| it.active.is_none())
    }

    fn running(&self) -> impl Iterator<Item = &'a ServiceStatus> {
        let all = self.services.iter().copied();
        all.filter(|it| it.completed.is_some() && it.stopped.is_none() && !it.hosts.is_empty())
    }

    fn leftovers(&self) -> impl Iterator<Item = &'a ServiceStatus> {
        self.running().filter(|it| self.is_settled() && self.has_dropped(it))
    }

    /// The service with the oldest release, if they differ, and all that run.
    fn lagging_service(&self) -> Option<(&'a ServiceStatus, Vec<&'a ServiceStatus>)> {
        let all: Vec<_> = self.running().filter(|it| !self.has_dropped(it)).collect();
        let first = *all.first()?;
        if !self.is_settled() || all.iter().all(|it| it.release_id() == first.release_id()) {
            return None;
        }

        let was_left = |service: &ServiceStatus| {
            let others = all.iter().filter(|it| it.release_id() != service.release_id());
            others.flat_map(|it| &it.rolled_back).any(|id| id == service.release_id())
        };
        let oldest = *all.iter().min_by_key(|it| (was_left(it), it.last_good_push))?;
        Some((oldest, all))
    }

    /// Says that its services run different pushes, with the rollback that reunites them.
    #[must_use]
    pub fn split(&self, status: &StatusResponse) -> Option<Oddity> {
        let (oldest, all) = self.lagging_service()?;
        let version = |service: &ServiceStatus| {
            let mut others = all.iter().filter(|it| it.release_id() != service.release_id());
            let is_built_twice = others.any(|it| it.version() == service.version());
            if is_built_twice { short(service.release_id()) } else { service.version() }
        };
        let versions: Vec<_> =
            all.iter().map(|it| format!("{} runs {}", it.service, version(it))).collect();
        let text = format!("{} is split: {}. To reunite it", self.title(), versions.join(", "));

        let can_go_back = |service: &&ServiceStatus| {
            oldest.position_of(&service.service).is_some()
                && service.quarantine.iter().all(|it| it.release != oldest.release_id())
        };
        if !all.iter().all(can_go_back) {
            return Some(Oddity { text, command: "deployinator push RELEASE --wait".into() });
        }

        let names = all.iter().map(|it| &it.service);
        let name =
            self.name.filter(|it| status.service(it).is_none() && all.len() == self.services.len());
        Some(Oddity {
            text: format!("{text}, push, or go back"),
            command: Rollback::of(names).named(name).to(short(oldest.release_id())).to_string(),
        })
    }
}

impl ServiceStatus {
    pub(super) fn release_id(&self) -> &str {
        self.completed.as_ref().map_or("", |it| &it.id)
    }

    /// The name of the push that it runs.
    #[must_use]
    pub fn version(&self) -> String {
        super::short_commit(self.git_rev()).unwrap_or_else(|| short(self.release_id()))
    }

    /// Whether a push has completed since the release was quarantined.
    #[must_use]
    pub fn is_outdated(&self, quarantine: &Quarantine) -> bool {
        // Agents before 0.8.0 do not set `outdated`.
        quarantine.outdated || quarantine.rollout.is_some_and(|id| id < self.last_good_push)
    }

    fn has_failed_push(&self) -> bool {
        self.quarantine.iter().any(|entry| entry.rollout.is_some() && !self.is_outdated(entry))
    }
}

impl HostStatus {
    /// A new release answers before it has soaked, and only then becomes the host's current one.
    #[must_use]
    pub fn answering(&self) -> Option<&Release> {
        match (&self.change, self.phase()) {
            (Some(change), Some(HostPhase::Joining | HostPhase::Soaking)) => change.to.as_ref(),
            _ => self.current.as_ref(),
        }
    }

    fn is_left_behind(&self, service: &ServiceStatus) -> bool {
        let releases = self.current.as_ref().zip(service.completed.as_ref());
        self.excluded.is_some()
            && self.availability() == Availability::In
            && releases.is_some_and(|(a, b)| a.id != b.id)
    }
}

impl JobStatus {
    #[must_use]
    pub fn has_problem(&self) -> bool {
        let last = self.last.as_ref();
        self.stalled
            || last.is_some_and(|it| it.is_failure() || self.last_killed_ms == Some(it.ended_ms))
    }
}
