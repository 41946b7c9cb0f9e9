//! Warns of a scheduler that several hosts run, because each of them sends every periodic task.

use api::{Client, v1};
use model::{Release, ServiceName};
use provision::join;

/// The warnings for those of the pushed `services` that are schedulers in `release`.
pub(super) async fn warnings(
    client: &Client,
    services: &[ServiceName],
    release: Option<&v1::Release>,
) -> Vec<String> {
    let release = release.and_then(|release| Release::try_from(release.clone()).ok());
    let definition = release.and_then(|release| release.definition).unwrap_or_default();
    let mut schedulers = manifest::schedulers(&definition);
    schedulers.retain(|name| services.contains(name));
    if schedulers.is_empty() {
        return Vec::new();
    }
    // The push may have begun already, so it must not fail for a warning.
    let Ok(status) = client.status(None).await else { return Vec::new() };
    schedulers.iter().filter_map(|name| warning(&status, name)).collect()
}

fn warning(status: &v1::StatusResponse, name: &ServiceName) -> Option<String> {
    let hosts = status.service(name.as_str())?.hosts.iter().filter(|host| host.is_included());
    let mut hosts: Vec<_> = hosts.collect();
    // The first host keeps the scheduler, so it must be one that runs it.
    hosts.sort_by_key(|host| (host.silent_ms.is_some(), !host.serves()));
    let hosts: Vec<&String> = hosts.into_iter().map(|host| &host.host).collect();
    let others = hosts.get(1..).filter(|others| !others.is_empty())?;
    let advice = if status.dynamic_inventory {
        "Replace it with [job.NAME] tables, which run once in the fleet".to_owned()
    } else {
        let options: Vec<String> = others.iter().map(|host| format!("--host {host}")).collect();
        format!(
            "To keep it only on {}: `deployinator remove {name} {}`",
            hosts[0],
            options.join(" ")
        )
    };
    Some(format!(
        "{name} is a scheduler, and runs on {}, so each periodic task is sent {} times. {advice}",
        join(&hosts),
        hosts.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning_for(hosts: &[&str], dynamic_inventory: bool) -> Option<String> {
        let host = |name: &&str| v1::HostStatus {
            host: (*name).into(),
            stands_by: *name == "standby",
            silent_ms: (*name == "dead").then_some(60_000),
            ..Default::default()
        };
        let hosts = hosts.iter().map(host).collect();
        let services =
            vec![v1::ServiceStatus { service: "beat".into(), hosts, ..Default::default() }];
        let status = v1::StatusResponse { services, dynamic_inventory, ..Default::default() };
        warning(&status, &"beat".parse().unwrap())
    }

    #[test]
    fn scheduler_on_several_hosts_gets_the_command_that_leaves_one() {
        let text = warning_for(&["h1", "h2", "h3"], false).unwrap();
        assert!(text.ends_with("on h1: `deployinator remove beat --host h2 --host h3`"), "{text}");
        assert_eq!(warning_for(&["h1", "standby"], false), None);
        assert!(warning_for(&["dead", "h2"], false).unwrap().ends_with("beat --host dead`"));
    }

    #[test]
    fn hosts_that_come_and_go_need_jobs() {
        let text = warning_for(&["i-1", "i-2"], true).unwrap();
        assert!(text.contains("[job.NAME]") && !text.contains("remove"), "{text}");
    }
}
