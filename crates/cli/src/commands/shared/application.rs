//! Chooses the services of a command: the named ones, else those of `./deployinator.toml`, else the
//! fleet's only one. In the folder of a named application, the services of other applications are
//! refused.

use std::path::Path;

use api::{
    Client, Exit,
    v1::{Release, ServiceStatus, StatusResponse},
};
use model::{ServiceName, definition::Definition, secrets::list};

use super::{argument, gates::in_progress, lookup, source::is_store_path};
use crate::{args::ServiceList, commands::Context, failure::Failure, render};

impl Context {
    /// Returns at least one service.
    pub(crate) async fn services(
        &self,
        named: impl IntoIterator<Item = ServiceName>,
    ) -> Result<Vec<ServiceName>, Failure> {
        self.services_where(named, |_| true).await
    }

    /// Like [`Self::services`], but leaves out the project's services to which the command does not
    /// apply. If it applies to none, this returns the first, so that the command can say why.
    pub(crate) async fn services_where(
        &self,
        named: impl IntoIterator<Item = ServiceName>,
        mut applies: impl FnMut(&ServiceStatus) -> bool,
    ) -> Result<Vec<ServiceName>, Failure> {
        let named = lookup::distinct(named.into_iter().collect())?;
        if !named.is_empty() {
            check_named(&self.client, &named).await?;
            return Ok(named);
        }
        let status = self.client.status(None).await?;
        let mut services = default_services(&status)?;
        check_owner(&status, &services)?;
        let first = services[0].clone();
        services.retain(|name| status.service(name.as_str()).is_some_and(&mut applies));
        Ok(if services.is_empty() { vec![first] } else { services })
    }

    /// Like [`Self::services_where`], but fails if more than one service qualifies.
    pub(crate) async fn service_where(
        &self,
        named: Option<ServiceName>,
        applies: impl FnMut(&ServiceStatus) -> bool,
    ) -> Result<ServiceName, Failure> {
        match &self.services_where(named, applies).await?[..] {
            [only] => Ok(only.clone()),
            several => {
                let text = format!("a service is required; this could apply to {}", list(several));
                Err(Failure::usage(text, "name one with --service"))
            }
        }
    }

    /// Like [`Self::service_where`], but services that share a database count as one.
    pub(crate) async fn database_service(
        &self,
        named: Option<ServiceName>,
        applies: impl Fn(&ServiceStatus) -> bool,
    ) -> Result<ServiceName, Failure> {
        let mut covered = Vec::new();
        self.service_where(named, |service| {
            let is_chosen = applies(service) && !covered.contains(&service.service);
            if is_chosen {
                covered
                    .extend(service.database.iter().flat_map(|database| database.partners.clone()));
            }
            is_chosen
        })
        .await
    }

    /// Like [`Self::services`], but prefers the services that were deployed together to those in
    /// `deployinator.toml`.
    pub(crate) async fn services_to_roll_back(
        &self,
        args: &ServiceList,
    ) -> Result<Vec<ServiceName>, Failure> {
        if let Some(status) = self.find_application(args.named.as_ref()).await? {
            let services = deployed(&status).unwrap_or_else(|| argument::names(&status, |_| true));
            check_owner(&status, &services)?;
            return Ok(with_earlier_release(services, &status));
        }
        let named = args.names();
        if !named.is_empty() {
            return self.services(named).await;
        }
        let status = self.client.status(None).await?;
        let defined = defined_in(Path::new(".")).unwrap_or_default();
        let application = project_name();
        let is_own = |name: &ServiceName| {
            application
                .as_deref()
                .is_none_or(|own| defined.contains(name) || owners(&status, name).contains(&own))
        };
        let services = match deployed(&status).filter(|group| group.iter().any(is_own)) {
            Some(group) => group,
            None => default_services(&status)?,
        };
        check_owner(&status, &services)?;
        Ok(with_earlier_release(services, &status))
    }
}

pub(crate) fn default_services(status: &StatusResponse) -> Result<Vec<ServiceName>, Failure> {
    let only = lookup::only_service(status);
    // Before 0.5.0, most commands ignored `deployinator.toml`. In a fleet with one service they
    // still do, unless the file sets `name`.
    if only.is_ok() && project_name().is_none() {
        return Ok(vec![only?]);
    }
    let defined = project_services()?;
    if defined.is_empty() { Ok(vec![only?]) } else { with_hosts(&defined, status) }
}

/// In a project's folder, drops the other services from the status.
pub(crate) fn keep_project(status: &mut StatusResponse) {
    if let Ok(own) = default_services(status) {
        status.services.retain(|it| own.iter().any(|name| name.as_str() == it.service));
    }
}

/// The services that `./deployinator.toml` defines.
pub(crate) fn project_services() -> Result<Vec<ServiceName>, Failure> {
    defined_in(Path::new(".")).map_err(|error| {
        let text = format!("{}: {}", manifest::FILE, error.problem);
        Failure::rejected(text, "correct the file, or name the services with --service")
    })
}

/// The application name in `./deployinator.toml`. Parses leniently, so that a mistake elsewhere in
/// the file does not switch off [`check_owner`].
fn project_name() -> Option<String> {
    let text = ports::text::read_file(Path::new(manifest::FILE), ports::text::LIMIT_BYTES).ok()?;
    let (document, errors) = toml::de::DeTable::parse_recoverable(&text);
    let document = document.get_ref();
    // A file of this name may be meant for another tool.
    let is_ours = match errors.is_empty() {
        true => config::Application::is_defined_in(&text.parse().ok()?),
        false => document.contains_key("version"),
    };
    document.get("name")?.get_ref().as_str().filter(|_| is_ours).map(str::to_owned)
}

/// The application names of a service's releases, oldest first. They differ only during a rename.
pub(crate) fn owners<'a>(status: &'a StatusResponse, name: &ServiceName) -> Vec<&'a str> {
    let service = status.service(name.as_str());
    let targets = in_progress(service).flat_map(|rollout| &rollout.target);
    let releases = service.into_iter().flat_map(|service| &service.completed).chain(targets);
    let removals = status.removals.iter().filter(|removal| removal.service == name.as_str());
    let data_owners = removals.filter_map(|removal| removal.application.as_deref());
    data_owners
        .chain(releases.filter_map(|release| release.definition.as_ref()?.name.as_deref()))
        .collect()
}

/// The service's application and that of the current directory, if they differ.
pub(crate) fn other_owner(
    status: &StatusResponse,
    service: &ServiceName,
) -> Option<(String, String)> {
    let application = project_name()?;
    let owners = owners(status, service);
    let owner = owners.last().filter(|_| !owners.contains(&application.as_str()))?;
    Some(((*owner).to_owned(), application))
}

/// Refuses services that belong to another application than the one in the current directory.
pub(crate) fn check_owner(
    status: &StatusResponse,
    services: &[ServiceName],
) -> Result<(), Failure> {
    for service in services {
        let Some((owner, application)) = other_owner(status, service) else { continue };
        let text = format!(
            "{service} belongs to the application {owner}, but this folder has {application}"
        );
        let mut next =
            format!("if you mean {owner}, run this in its folder, or outside any project");
        if project_services().unwrap_or_default().contains(service) {
            next = format!(
                "{next}; {}",
                api::refusal::second_application_hint(service, &owner, &application)
            );
        }
        return Err(Failure::rejected(text, &next));
    }
    Ok(())
}

/// Like [`check_owner`], but fetches the status if it is needed.
pub(crate) async fn check_named(client: &Client, services: &[ServiceName]) -> Result<(), Failure> {
    if services.iter().all(ServiceName::is_system) || project_name().is_none() {
        return Ok(());
    }
    check_owner(&client.status(None).await?, services)
}

/// Runs a command for each service, and returns the first exit code that is not 0. A refusal for
/// one service does not skip the others, but it fails the command.
pub(crate) async fn for_each(
    services: &[ServiceName],
    mut command: impl AsyncFnMut(ServiceName) -> Result<u8, Failure>,
) -> Result<u8, Failure> {
    let mut code = 0;
    let mut failed: Option<Failure> = None;
    for (at, service) in services.iter().enumerate() {
        match command(service.clone()).await {
            Ok(exit_code) if code == 0 => code = exit_code,
            Ok(_) => (),
            Err(failure) => {
                let is_refusal =
                    failure.exit == Exit::Rejected && failure.kind != api::FailureKind::Declined;
                if let Some(earlier) = failed.replace(failure) {
                    render::warn(&earlier.text);
                }
                if !is_refusal {
                    warn_of_skipped(&services[at + 1..]);
                    break;
                }
            }
        }
    }
    failed.map_or(Ok(code), Err)
}

pub(crate) fn warn_of_skipped(services: &[ServiceName]) {
    if !services.is_empty() {
        render::warn(&format!("the command ended before it reached {}", list(services)));
    }
}

pub(crate) fn definition_in(root: &Path) -> Result<Option<Definition>, manifest::Error> {
    let manifest = manifest::read(root, root.parent().filter(|_| is_store_path(root)))?;
    Ok(manifest.application()?.map(|application| application.record.clone()))
}

/// The services that the manifest in `root` defines, in order.
pub(crate) fn defined_in(root: &Path) -> Result<Vec<ServiceName>, manifest::Error> {
    Ok(definition_in(root)?
        .unwrap_or_default()
        .services
        .into_iter()
        .map(|service| service.name)
        .collect())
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
    let known: Vec<&str> = status
        .services
        .iter()
        .filter(|it| !it.hosts.is_empty())
        .map(|it| it.service.as_str())
        .collect();
    let text = format!(
        "{} defines {}, but the fleet has {}",
        manifest::FILE,
        defined.join(", "),
        if known.is_empty() {
            "no services yet".to_owned()
        } else {
            format!("only {}", known.join(", "))
        }
    );
    let next = format!(
        "add the service to a host: `deployinator setup HOST --service {first}`. If the fleet already runs this application, use the fleet's names in the file"
    );
    Err(Failure::rejected(text, &next))
}

/// The services that were deployed from one definition: those of the project in the current
/// directory, or else the whole fleet. `None` if there is no such group.
pub(crate) fn deployed(status: &StatusResponse) -> Option<Vec<ServiceName>> {
    let is_deployed = |it: &&ServiceStatus| {
        !it.hosts.is_empty() && (it.completed.is_some() || it.active.is_some())
    };
    let deployed: Vec<&ServiceStatus> = status.services.iter().filter(is_deployed).collect();
    let group_of = |service: &ServiceStatus| {
        let releases =
            service.active.iter().flat_map(|active| &active.target).chain(&service.completed);
        let mut group = releases
            .map(defined_by)
            .find(|group| group.iter().any(|name| name.as_str() == service.service))?;
        group.retain(|name| deployed.iter().any(|it| it.service == name.as_str()));
        Some(group)
    };
    let project = defined_in(Path::new(".")).unwrap_or_default();
    let groups: Vec<(&str, Vec<ServiceName>)> = deployed
        .iter()
        .filter_map(|service| Some((service.service.as_str(), group_of(service)?)))
        .collect();
    let has =
        |group: &[ServiceName], service: &str| group.iter().any(|name| name.as_str() == service);
    // A service that newer releases no longer define still runs an old release, so its group is
    // outdated.
    let (dropped, current): (Vec<_>, Vec<_>) = groups.iter().partition(|(service, group)| {
        groups.iter().any(|(other, theirs)| has(group, other) && !has(theirs, service))
    });
    let mut current = current.into_iter().map(|(_, group)| group.clone());
    current.find(|group| {
        group.len() + dropped.len() == deployed.len()
            || group.iter().any(|name| project.contains(name))
    })
}

/// Leaves out the services that have no earlier release to roll back to, unless none has one.
pub(crate) fn with_earlier_release(
    services: Vec<ServiceName>,
    status: &StatusResponse,
) -> Vec<ServiceName> {
    let targets = || {
        services.iter().filter_map(|name| status.service(name.as_str())?.rollback_target.as_ref())
    };
    // A service also lacks a rollback target if it has quarantined the release that the other
    // services roll back to. Such a service is not new, and must not be left out.
    let mut quarantines = services
        .iter()
        .filter_map(|name| status.service(name.as_str()))
        .flat_map(|it| &it.quarantine);
    if quarantines.any(|it| targets().any(|target| target.id == it.release)) {
        return services;
    }
    let is_new = |name: &ServiceName| {
        status
            .service(name.as_str())
            .is_some_and(|it| it.rollback_target.is_none() && it.active.is_none())
    };
    let has_target = |name: &ServiceName| {
        status.service(name.as_str()).is_some_and(|it| it.rollback_target.is_some())
    };
    // A repeated command must choose the same services, although they have no target left.
    let can_go_back = services.iter().any(has_target);
    let has_gone_back = |name: &ServiceName| {
        !can_go_back && status.service(name.as_str()).is_some_and(|it| !it.rolled_back.is_empty())
    };
    if !can_go_back && !services.iter().any(has_gone_back) {
        return services;
    }
    let (new, others): (Vec<_>, Vec<_>) =
        services.into_iter().partition(|name| is_new(name) && !has_gone_back(name));
    let target =
        others.iter().find_map(|name| status.service(name.as_str())?.rollback_target.as_ref());
    // In a split application, a service may have gone back already.
    let is_there = |name: &ServiceName| {
        let completed = status.service(name.as_str()).and_then(|it| it.completed.as_ref());
        completed.zip(target).is_some_and(|(own, target)| own.id == target.id)
    };
    for name in new.iter().filter(|name| !is_there(name)) {
        render::warn(&format!(
            "{name} has no earlier release, so it keeps running this one. To stop it: `deployinator stop {name} --reason WHY`"
        ));
    }
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_rollback_leaves_out_the_same_new_service() {
        let web = ServiceStatus {
            service: "web".into(),
            rolled_back: vec!["two".into()],
            ..Default::default()
        };
        let worker = ServiceStatus { service: "worker".into(), ..Default::default() };
        let status = StatusResponse { services: vec![web, worker], ..Default::default() };
        let services: Vec<ServiceName> = ["web", "worker"].map(|it| it.parse().unwrap()).into();
        assert_eq!(with_earlier_release(services.clone(), &status), services[..1]);
    }
}
