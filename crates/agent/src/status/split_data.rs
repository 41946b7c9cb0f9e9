//! Keeps services that name the same persistent folder from getting different data hosts.

use std::collections::BTreeSet;

use api::v1::StatusResponse;
use config::Definition;
use model::{Release, ServiceName};

pub(crate) const HINT: &str = "run both only on the host that has the data: `deployinator remove SERVICE --host OTHER_HOST` keeps its folders there. If they must not share the data, rename one folder";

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
        let Some(status) = fleet.service(other.as_str()) else { continue };
        // The fleet gives a new partner the same data host, or refuses it.
        let gets_data_host = release.needs_data_host(other)
            && status.data_host.is_none()
            && status.host(&own.host).is_some()
            && status.hosts.iter().all(|host| host.current.is_none());
        let mut hosts = status.hosts.iter().filter(|_| !gets_data_host);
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

#[cfg(test)]
mod tests {
    use api::v1::{self, HostStatus, ServiceStatus};

    use super::*;

    #[test]
    fn partner_on_several_hosts_is_refused_only_if_it_runs_there() {
        let keys = serde_json::json!({ "data": "\"one-host\"", "persistent": "[\"storage\"]" });
        let service = |name| serde_json::json!({ "name": name, "line": 1, "keys": keys });
        let release: Release = serde_json::from_value(serde_json::json!({
            "id": "dir-1", "source": "/r", "migrates": false,
            "definition": { "services": [service("clock"), service("worker")] },
        }))
        .unwrap();
        let status = |name: &str, hosts: &[&str]| ServiceStatus {
            service: name.into(),
            hosts: Vec::from_iter(
                hosts.iter().map(|host| HostStatus { host: (*host).into(), ..Default::default() }),
            ),
            ..Default::default()
        };
        let services = vec![status("clock", &["h1"]), status("worker", &["h1", "h2"])];
        let mut fleet = StatusResponse { services, ..Default::default() };
        let clock = "clock".parse().unwrap();
        assert_eq!(check(&fleet, &clock, &release), Ok(()));

        fleet.services[1].hosts[1].current = Some(v1::Release::default());
        assert!(check(&fleet, &clock, &release).unwrap_err().contains("worker on h2"));
    }
}
