//! Lists the releases and data that a state of the fleet needs.

use std::fmt;

use api::v1::{ServiceStatus, StatusResponse};
use model::{
    ReleaseId, Revision, ServiceName,
    fleet::{Fleet, MigrationState},
};
use provision::backup;

use crate::{
    commands::{Context, data::location::Location, shared::lookup},
    failure::Failure,
};

/// One file of a backup.
pub(super) struct Part {
    pub(super) file: String,
    pub(super) source: Source,
    pub(super) basis: Basis,
}

pub(super) enum Source {
    Release(ServiceName, ReleaseId),
    Data(Box<Location>),
}

/// A saved part fits every state with the same basis.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Basis {
    releases: Vec<ReleaseId>,
    /// The last migration and contract of every service, because its database may be in the folders
    /// of another.
    databases: Vec<(Option<Revision>, usize, u32)>,
}

impl Basis {
    fn of(state: &Fleet, services: &[String]) -> Self {
        let mut basis = Self::default();
        for (name, service) in state.listed_services() {
            if services.contains(&name.to_string()) {
                basis.releases.extend(service.last_completed().map(|it| it.id.clone()));
            }
            let last = service.migrations().values().map(|it| it.ended).max();
            let per_host = service.migrations().values().flat_map(|it| it.hosts.values());
            let on_hosts = per_host.filter(|it| **it == MigrationState::Succeeded).count();
            basis.databases.push((last, on_hosts, service.database().contracted));
        }
        basis
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Source::Release(service, id) => write!(f, "the release {id} of {service}"),
            Source::Data(it) => write!(f, "the data of {} on {}", it.services(), it.host),
        }
    }
}

/// The releases come first, because they stop nothing.
pub(super) async fn list(
    context: &Context,
    state: &Fleet,
    status: &StatusResponse,
) -> Result<Vec<Part>, Failure> {
    let mut parts: Vec<Part> = Vec::new();
    for (name, service) in state.listed_services() {
        for release in service.wanted_releases().into_iter().filter(|it| it.is_uploaded()) {
            let file = backup::release_file(&release.id);
            // A push may have halted because no host could get its files.
            let is_needed = service.last_completed().is_some_and(|it| it.id == release.id)
                || state.hosts_declaring(name).any(|(_, it)| it.staged.contains(&release.id));
            if is_needed && parts.iter().all(|it| it.file != file) {
                let source = Source::Release(name.clone(), release.id.clone());
                parts.push(Part { file, source, basis: Basis::default() });
            }
        }
    }

    for service in &status.services {
        let found = locations(context, service).await.map_err(|failure| Failure {
            text: format!("the data of {} cannot be saved: {}", service.service, failure.text),
            ..failure
        })?;
        for location in found {
            let file = format!("data-{}@{}.tar", location.service_names()[0], location.host);
            if parts.iter().all(|it| it.file != file) {
                let basis = Basis::of(state, location.service_names());
                parts.push(Part { file, source: Source::Data(location.into()), basis });
            }
        }
    }
    Ok(parts)
}

async fn locations(context: &Context, service: &ServiceStatus) -> Result<Vec<Location>, Failure> {
    if service.has_folders() && service.hosts.iter().all(|it| it.stands_by) {
        let next = format!(
            "see how to bring it back: `deployinator status {0}`. Or give it up: `deployinator remove {0}`",
            service.service
        );
        return Err(Failure::rejected("no host has it", &next));
    }

    let mut found = Vec::new();
    for host in service.hosts.iter().filter(|it| !it.stands_by) {
        // A halted push may have added the first folder.
        let release = host.current.as_ref().or(service.completed.as_ref());
        if !release.is_some_and(|it| it.has_folders(&service.service)) {
            continue;
        }
        let name = host.host.parse().map_err(|error| lookup::invalid_id(&error))?;
        if host.silent_ms.is_some() {
            let next = format!(
                "start it; {}. Until then, save other services with `deployinator data save SERVICE --to FILE`",
                provision::lost_host_hint(&name)
            );
            return Err(Failure::unavailable(format!("{name} is unreachable"), &next));
        }
        let location = Location::find(context, service, Some(&name)).await?;
        if location.listing.refuses_save {
            let next = "correct that on the host. If the service requires signatures, a save needs run = true";
            return Err(Failure::rejected(location.listing.obstacle, next));
        }
        let has_run = host.current.is_some() || service.data_host.is_some();
        if has_run || location.listing.folders.iter().any(|it| it.has_data) {
            found.push(location);
        }
    }
    Ok(found)
}
