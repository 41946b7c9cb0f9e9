//! Keeps services that name the same persistent folder from getting different data hosts.

use std::collections::BTreeSet;

use api::v1::StatusResponse;
use config::Definition;
use model::{Release, ServiceName};

pub(crate) const HINT: &str = "run both only on the host that has the data, or rename one folder";

pub(crate) fn check(
    fleet: &StatusResponse,
    name: &ServiceName,
    release: &Release,
) -> Result<(), String> {
    let new = fleet
        .service(name.as_str())
        .filter(|it| it.data_host.is_none() && release.needs_data_host(name));
    // The fleet itself refuses several hosts.
    let Some([own]) = new.map(|it| it.hosts.as_slice()) else { return Ok(()) };

    let definition = |name| Definition::of(release, name, &BTreeSet::new()).unwrap_or_default();
    for other in release.services().map(|it| &it.name) {
        let mut hosts = fleet.service(other.as_str()).into_iter().flat_map(|it| &it.hosts);
        if let Some(elsewhere) = hosts.find(|it| !it.stands_by && it.host != own.host)
            && let Some(folder) = definition(name).common_folder(&definition(other))
        {
            return Err(format!(
                "{name} on {} and {other} on {} both have the persistent folder {}",
                own.host,
                elsewhere.host,
                folder.display()
            ));
        }
    }
    Ok(())
}
