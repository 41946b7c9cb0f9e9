//! Applications and their pushes, as people see them.
//!
//! The fleet stores only services and their rollouts. These views are derived from a status and
//! from histories, so they also work with older agents.

mod names;
mod push;
mod verdict;

use model::fleet::Provenance;

pub use self::{
    names::Names,
    push::{Push, PushStep},
    verdict::{Oddity, Problem},
};
use crate::v1::{Definition, Release, ServiceStatus, StatusResponse};

const COMMIT_DIGITS: usize = 7;

/// The services that are deployed together.
#[derive(Debug, Clone)]
pub struct Application<'a> {
    /// The `name` in its `deployinator.toml`.
    pub name: Option<&'a str>,
    /// In the order of that file. Never empty.
    pub services: Vec<&'a ServiceStatus>,
}

impl StatusResponse {
    /// Groups the services into applications, sorted by title. `@system` belongs to none.
    #[must_use]
    pub fn applications(&self) -> Vec<Application<'_>> {
        let mut applications: Vec<Application<'_>> = Vec::new();
        for service in &self.services {
            let name = service.application_name();
            match applications.iter_mut().find(|it| it.includes(service)) {
                Some(application) => application.services.push(service),
                None => applications.push(Application { name, services: vec![service] }),
            }
        }

        for application in &mut applications {
            application.services.sort_by_key(|it| it.position_of(&it.service));
        }
        applications.sort_by_cached_key(Application::title);
        applications
    }

    /// The application that a service belongs to.
    #[must_use]
    pub fn application_of(&self, service: &str) -> Option<Application<'_>> {
        self.applications().into_iter().find(|it| it.service_names().contains(&service))
    }

    /// The service, and those of its application or database that a rollback of it must move too.
    #[must_use]
    pub fn rollback_group<'a>(&'a self, service: &'a ServiceStatus) -> Vec<&'a str> {
        let name = service.service.as_str();
        let mut group = self.application_of(name).map_or(vec![name], |it| it.service_names());
        for partner in service.database.iter().flat_map(|it| &it.partners) {
            if !group.contains(&partner.as_str()) {
                group.push(partner);
            }
        }

        let moves = |other: &ServiceStatus| {
            other.release_id() == service.release_id()
                && other.rollback_target.is_some()
                && !other.hosts.is_empty()
        };
        group.retain(|it| *it == name || self.service(it).is_some_and(moves));
        group
    }
}

impl<'a> Application<'a> {
    /// Its name, or else the names of its services.
    #[must_use]
    pub fn title(&self) -> String {
        self.name.map_or_else(|| self.service_names().join(", "), str::to_owned)
    }

    #[must_use]
    pub fn service_names(&self) -> Vec<&'a str> {
        self.services.iter().map(|it| it.service.as_str()).collect()
    }

    #[must_use]
    pub fn domains(&self) -> Vec<&'a str> {
        self.services.iter().flat_map(|it| &it.domains).map(String::as_str).collect()
    }

    /// The commit for display, if all deployed services run the same one.
    #[must_use]
    pub fn commit(&self) -> Option<String> {
        let mut deployed = self.services.iter().filter(|it| it.completed.is_some());
        let first = deployed.next()?;
        first.commit().filter(|_| deployed.all(|it| it.git_rev == first.git_rev))
    }

    /// Without a name, services belong together if the release of each defines the other.
    fn includes(&self, service: &ServiceStatus) -> bool {
        let is_partner = |other: &&ServiceStatus| {
            other.position_of(&service.service).and(service.position_of(&other.service)).is_some()
        };
        self.name == service.application_name()
            && (self.name.is_some() || self.services.iter().any(is_partner))
    }
}

impl Release {
    #[must_use]
    pub fn application_name(&self) -> Option<&str> {
        self.definition.as_ref()?.name.as_deref()
    }
}

impl ServiceStatus {
    #[must_use]
    pub fn application_name(&self) -> Option<&str> {
        self.definitions().find_map(|it| it.name.as_deref())
    }

    /// The definitions of the queued, active and completed release, in that order.
    fn definitions(&self) -> impl Iterator<Item = &Definition> {
        let targets = self.next.iter().chain(&self.active).flat_map(|it| &it.target);
        targets.chain(&self.completed).flat_map(|it| &it.definition)
    }

    fn position_of(&self, service: &str) -> Option<usize> {
        self.definitions().next()?.services.iter().position(|it| it.service == service)
    }
}

/// `None` unless the commit identifies the release, which it does not with uncommitted changes.
#[must_use]
pub fn short_commit(git_rev: &str) -> Option<String> {
    if git_rev.is_empty() || git_rev.ends_with(Provenance::DIRTY) {
        return None;
    }
    let is_hash = Provenance::describe_revision(git_rev) != git_rev;
    Some(if is_hash { &git_rev[..COMMIT_DIGITS] } else { git_rev }.to_owned())
}
