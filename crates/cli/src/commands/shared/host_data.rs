//! Lists a host's persistent folders, and warns before the fleet loses them.

use std::time::Duration;

use api::{
    Client,
    v1::{DataTarget, ListDataRequest, ListDataResponse, ServiceStatus, StatusResponse},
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

/// Whether the service's completed release names persistent folders for it.
pub(crate) fn has_folders(service: &ServiceStatus) -> bool {
    let definition = service.completed.as_ref().and_then(|it| it.definition.as_ref());
    let own = definition.and_then(|all| {
        all.services.iter().find(|it| it.service == service.service).or(all.fallback.as_ref())
    });
    own.iter().flat_map(|it| &it.settings).any(|it| it.key == "persistent" && it.value != "[]")
}

/// Returns a connection to the host, and its folders.
pub(crate) async fn list(
    context: &Context,
    service: &ServiceStatus,
    host: &str,
) -> Result<(Client, ListDataResponse), Failure> {
    let name = service.service.parse().map_err(|error| lookup::invalid_id(&error))?;
    let client = Hosts::new(&context.client, &name).await?.client(host).await?;
    let target = Some(DataTarget { service: name.to_string(), host: host.to_owned() });
    let listing = client.list_data(ListDataRequest { target, measure: false }).await;
    Ok((client, listing.map_err(run_hosts::failure)?))
}

/// Names the data that only departing hosts have. `leaves` takes a service and a host.
pub(crate) async fn warn_of_only_copies(
    context: &Context,
    status: &StatusResponse,
    leaves: impl Fn(&str, &str) -> bool,
) {
    if status.fleet_level < since::DATA_HOSTS {
        return;
    }
    for service in &status.services {
        let (leaving, staying): (Vec<_>, Vec<_>) =
            service.hosts.iter().partition(|it| leaves(&service.service, &it.host));
        let heir = staying.iter().find(|it| it.silent_ms.is_none()).map(|it| it.host.as_str());
        if service.data_host.is_none() && !has_folders(service) {
            continue;
        }
        for host in leaving.iter().filter(|it| !it.stands_by) {
            let listed = timeout(LIST_TIMEOUT, list(context, service, &host.host)).await;
            let listing = listed.ok().and_then(Result::ok).map(|(_, listing)| listing);
            if let Some(text) = warning(service, &host.host, listing, heir) {
                warn(&text);
            }
        }
    }
}

fn warning(
    service: &ServiceStatus,
    host: &str,
    listing: Option<ListDataResponse>,
    heir: Option<&str>,
) -> Option<String> {
    let name = &service.service;
    let to = heir.unwrap_or("HOST");
    let Some(listing) = listing else {
        return Some(format!(
            "only {host} has its persistent folders of {name}, and this machine cannot list them. Once it is \
             removed, restore a backup: `deployinator data restore {name} --host {to} --from FILE`"
        ));
    };
    let has_one_host = service.data_host.is_some();
    let folders = listing.folders.iter().filter(|it| it.has_data || has_one_host);
    let paths = join(folders.map(|it| &it.path));

    let file = format!("{name}-{host}.tar");
    let save = format!("Save it first: `deployinator data save {name} --host {host} --to {file}`");
    let advice = match heir {
        None => save,
        Some(_) if has_one_host => format!(
            "Without it, {name} starts nowhere. Move it first: `deployinator data move {name} --to {to}`"
        ),
        Some(_) => format!(
            "{save}. To replace the folders of {to} with it: `deployinator data restore {name} --host {to} --from {file}`"
        ),
    };
    (!paths.is_empty()).then(|| format!("only {host} has this data of {name}: {paths}. {advice}"))
}
