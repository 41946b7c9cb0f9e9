//! Selects the services that a `deployinator.toml` defines, for commands that were given no names.

use std::path::Path;

use api::{
    Exit,
    v1::{Release, ServiceStatus, StatusResponse},
};
use model::ServiceName;

use super::source::is_store_path;
use crate::{failure::Failure, render};

/// The services that the manifest in `root` defines, in order.
pub(crate) fn defined_in(root: &Path) -> Result<Vec<ServiceName>, manifest::Error> {
    let manifest = manifest::read(root, root.parent().filter(|_| is_store_path(root)))?;
    let services = manifest.application()?.into_iter().flat_map(|application| &application.record.services);
    Ok(services.map(|service| service.name.clone()).collect())
}

pub(crate) fn defined_by(release: &Release) -> Vec<ServiceName> {
    let services = release.definition.iter().flat_map(|definition| &definition.services);
    services.filter_map(|defined| defined.service.parse().ok()).collect()
}

/// The `defined` services that have hosts. The fleet warns of the others.
pub(crate) fn with_hosts(
    defined: &[ServiceName],
    status: &StatusResponse,
) -> Result<Vec<ServiceName>, Failure> {
    let has_hosts =
        |name: &&ServiceName| status.service(name.as_str()).is_some_and(|it| !it.hosts.is_empty());
    let found: Vec<ServiceName> = defined.iter().filter(has_hosts).cloned().collect();
    let (Some(first), true) = (defined.first(), found.is_empty()) else { return Ok(found) };
    let defined: Vec<&str> = defined.iter().map(ServiceName::as_str).collect();
    let known: Vec<&str> = status.services.iter().map(|it| it.service.as_str()).collect();
    let text = format!(
        "{} defines {}, but the fleet has {}",
        manifest::FILE,
        defined.join(", "),
        if known.is_empty() { "no services yet".to_owned() } else { format!("only {}", known.join(", ")) }
    );
    let next = format!(
        "use the fleet's names in the file, or add the service to a host: `deployinator setup HOST --service {first}`"
    );
    Err(Failure::new(Exit::Rejected, text, Some(&next)))
}

/// The services that were deployed from one definition: those of the project in the current directory, or else the
/// whole fleet. `None` if there is no such group.
pub(crate) fn deployed(status: &StatusResponse) -> Option<Vec<ServiceName>> {
    let is_deployed =
        |it: &&ServiceStatus| !it.hosts.is_empty() && (it.completed.is_some() || it.active.is_some());
    let deployed: Vec<&ServiceStatus> = status.services.iter().filter(is_deployed).collect();
    let group_of = |service: &ServiceStatus| {
        let releases = service.active.iter().flat_map(|active| &active.target).chain(&service.completed);
        let mut group = releases
            .map(defined_by)
            .find(|group| group.iter().any(|name| name.as_str() == service.service))?;
        group.retain(|name| deployed.iter().any(|it| it.service == name.as_str()));
        Some(group)
    };
    let project = defined_in(Path::new(".")).unwrap_or_default();
    let groups: Vec<(&str, Vec<ServiceName>)> =
        deployed.iter().filter_map(|service| Some((service.service.as_str(), group_of(service)?))).collect();
    let has = |group: &[ServiceName], service: &str| group.iter().any(|name| name.as_str() == service);
    // A service that newer releases no longer define is left behind on an old one.
    let (dropped, current): (Vec<_>, Vec<_>) = groups.iter().partition(|(service, group)| {
        groups.iter().any(|(other, theirs)| has(group, other) && !has(theirs, service))
    });
    let mut current = current.into_iter().map(|(_, group)| group.clone());
    current.find(|group| {
        group.len() + dropped.len() == deployed.len() || group.iter().any(|name| project.contains(name))
    })
}

/// Leaves out the services that their first release has added, unless all are that new.
pub(crate) fn with_earlier_release(services: Vec<ServiceName>, status: &StatusResponse) -> Vec<ServiceName> {
    let targets =
        || services.iter().filter_map(|name| status.service(name.as_str())?.rollback_target.as_ref());
    // A service that has quarantined the others' target is not new, and must not be left behind.
    let mut quarantines =
        services.iter().filter_map(|name| status.service(name.as_str())).flat_map(|it| &it.quarantine);
    if quarantines.any(|it| targets().any(|target| target.id == it.release)) {
        return services;
    }
    let is_new = |name: &ServiceName| {
        status.service(name.as_str()).is_some_and(|it| it.rollback_target.is_none() && it.active.is_none())
    };
    let has_target =
        |name: &ServiceName| status.service(name.as_str()).is_some_and(|it| it.rollback_target.is_some());
    if !services.iter().any(has_target) {
        return services;
    }
    let (new, others): (Vec<_>, Vec<_>) = services.into_iter().partition(is_new);
    for name in new {
        render::warn(&format!(
            "{name} has no earlier release, so it keeps running this one. To stop it: `deployinator stop {name} --reason WHY`"
        ));
    }
    others
}
