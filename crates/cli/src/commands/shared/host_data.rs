//! Lists a host's persistent folders, and warns before the fleet loses them.

use std::time::Duration;

use api::{
    Client, Exit,
    v1::{
        DataTarget, HostStatus, ListDataRequest, ListDataResponse, Removal, ServiceStatus,
        StatusResponse,
    },
};
use model::fleet::since;
use provision::join;
use tokio::time::timeout;

use super::{
    lookup,
    run_hosts::{self, Hosts},
};
use crate::{commands::Context, failure::Failure, render::warn};

/// A host that is being removed is often dead.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a connection to the host, and its folders.
pub(crate) async fn list(
    context: &Context,
    service: &ServiceStatus,
    host: &str,
) -> Result<(Client, ListDataResponse), Failure> {
    let name = service.service.parse().map_err(|error| lookup::invalid_id(&error))?;
    let client = Hosts::new(&context.client, &name).await?.client(host).await?;
    let target = Some(DataTarget { service: name.to_string(), host: host.to_owned() });
    let listing = client.list_data(ListDataRequest { target, ..Default::default() }).await;
    Ok((client, listing.map_err(run_hosts::failure)?))
}

/// Names the data that only departing hosts have. `leaves` takes a service and a host.
pub(crate) async fn warn_of_only_copies(
    context: &Context,
    status: &StatusResponse,
    leaves: impl Fn(&str, &str) -> bool,
) {
    warn_of_removed_services(status, &leaves);
    if status.fleet_level < since::DATA_HOSTS {
        return;
    }
    for service in &status.services {
        let (leaving, staying): (Vec<_>, Vec<_>) =
            service.hosts.iter().partition(|it| leaves(&service.service, &it.host));
        let heir = staying.iter().find(|it| it.silent_ms.is_none()).map(|it| it.host.as_str());
        let is_defined = service.completed.as_ref().is_some_and(|it| it.definition.is_some());
        if service.data_host.is_none() && !is_defined {
            continue;
        }

        for host in leaving {
            let mut listing = ListDataResponse::default();
            if host.silent_ms.is_none() {
                match timeout(LIST_TIMEOUT, list(context, service, &host.host)).await {
                    Ok(Ok((_, listed))) => listing = listed,
                    Ok(Err(failure)) if failure.exit == Exit::Rejected => (),
                    _ => warn(&format!(
                        "{} did not list its folders, so it may have data of {} that no other host has",
                        host.host, service.service
                    )),
                }
            }
            if let Some(text) = warning(service, host, &listing, heir) {
                warn(&text);
            }
            warn_of_unused(&service.service, &host.host, &listing);
        }
    }
}

/// Fails if a service would stay in the fleet without its data, which could still be moved.
pub(crate) fn check_moved(
    status: &StatusResponse,
    leaves: impl Fn(&str, &str) -> bool,
) -> Result<(), Failure> {
    for service in status.services.iter().filter(|it| it.data_host.is_some()) {
        let name = &service.service;
        let mut running = service.hosts.iter().filter(|it| !it.stands_by && it.silent_ms.is_none());
        if let Some(HostStatus { host, .. }) = running.find(|it| leaves(name, &it.host))
            && let Some(heir) = service.hosts.iter().find(|it| !leaves(name, &it.host))
        {
            let text = format!("{name} would be down, because {host} has its data");
            let next = format!(
                "move it first: `deployinator data move {name} --to {}`. Or give it up: `deployinator remove {name} --host {host}`",
                heir.host
            );
            return Err(Failure::rejected(text, &next));
        }
    }
    Ok(())
}

pub(crate) fn warn_of_unused(service: &str, host: &str, listing: &ListDataResponse) {
    if !listing.unused.is_empty() {
        warn(&format!(
            "only {host} has this data from earlier releases of {service}: {}. No save or move includes it, so copy what you need",
            join(&listing.unused)
        ));
    }
}

/// `matches` takes a service and a host.
pub(crate) fn warn_of_removed_services(
    status: &StatusResponse,
    matches: impl Fn(&str, &str) -> bool,
) {
    for Removal { service, host, kept, .. } in &status.removals {
        let kept: Vec<_> = kept.iter().filter(|it| !it.contains(" (used by ")).collect();
        if !kept.is_empty() && matches(service, host) {
            warn(&format!(
                "only {host} has this data of the removed service {service}: {}. No save or move includes it, so copy what you need",
                join(kept)
            ));
        }
    }
}

/// `listing` has no folders if the host could not list them.
fn warning(
    service: &ServiceStatus,
    status: &HostStatus,
    listing: &ListDataResponse,
    heir: Option<&str>,
) -> Option<String> {
    let name = &service.service;
    let host = &status.host;
    // A reinstalled data host stands by, but may have kept its folders.
    let is_data_host = service.data_host.as_ref() == Some(host);
    let folders = listing.folders.iter().filter(|it| it.has_data || is_data_host);
    let mut paths = join(folders.map(|it| &it.path));
    if status.stands_by && !is_data_host {
        return (!paths.is_empty()).then(|| format!(
            "{host} has an earlier copy of the data of {name}: {paths}. If a backup has replaced it, not a move, it may have writes that no other host has"
        ));
    }
    if listing.folders.is_empty() && service.has_folders() {
        paths.push_str("its persistent folders");
    }

    let to = heir.unwrap_or("HOST");
    let restore = |file: &str| {
        format!(
            "To replace the folders of {to} with it: `deployinator data restore {name} --host {to} --from {file}`"
        )
    };
    let file = format!("{name}-{host}.tar");
    let save = format!("Save it first: `deployinator data save {name} --host {host} --to {file}`");
    let advice = if status.silent_ms.is_some() {
        format!(
            "If you cannot bring {host} back, power it off, remove it, and find a backup. {}",
            restore("FILE")
        )
    } else if heir.is_none() {
        save
    } else if is_data_host && !status.stands_by {
        format!(
            "Without it, {name} starts nowhere. Move it first: `deployinator data move {name} --to {to}`"
        )
    } else {
        format!("{save}. {}", restore(&file))
    };
    (!paths.is_empty()).then(|| format!("only {host} has this data of {name}: {paths}. {advice}"))
}

#[cfg(test)]
mod tests {
    use api::v1;

    use super::*;

    #[test]
    fn data_host_leaves_only_with_its_service() {
        let host = |name: &str| HostStatus {
            host: name.into(),
            stands_by: name == "h2",
            ..Default::default()
        };
        let web = ServiceStatus {
            data_host: Some("h1".into()),
            hosts: vec![host("h1"), host("h2")],
            ..Default::default()
        };
        let status = StatusResponse { services: vec![web], ..Default::default() };

        assert!(check_moved(&status, |_, host| host == "h1").is_err());
        assert!(check_moved(&status, |_, host| host == "h2").is_ok());
        assert!(check_moved(&status, |_, _| true).is_ok());
    }

    #[test]
    fn only_a_silent_host_is_replaced_with_a_backup() {
        let settings = vec![v1::Setting { key: "persistent".into(), value: r#"["a"]"#.into() }];
        let web = v1::ServiceDefinition { service: "web".into(), settings, ..Default::default() };
        let release = v1::Release {
            id: "dir-1".into(),
            source: "/releases/1".into(),
            definition: Some(v1::Definition { services: vec![web], ..Default::default() }),
            ..Default::default()
        };
        let service = ServiceStatus {
            service: "web".into(),
            data_host: Some("h1".into()),
            completed: Some(release),
            ..Default::default()
        };

        for (silent_ms, stands_by, advice) in [
            (None, false, "data move web"),
            (None, true, "data save web"),
            (Some(1), false, "power it off"),
        ] {
            let host = HostStatus { host: "h1".into(), silent_ms, stands_by, ..Default::default() };
            let text = warning(&service, &host, &ListDataResponse::default(), Some("h2")).unwrap();
            assert!(text.contains(advice), "{text}");
            assert_eq!(text.contains("backup"), silent_ms.is_some(), "{text}");
        }
    }
}
