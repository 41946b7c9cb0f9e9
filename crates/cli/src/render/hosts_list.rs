//! The text output of `hosts list`.

use std::fmt::Write as _;

use api::v1::{ClusterShowResponse, HostPhase, HostStatus, ServiceStatus, StatusResponse};

use super::{
    hosts::availability,
    ids::short,
    paint::{Paint, columns},
    stale, system,
    table::Table,
    text::seconds,
};

pub(super) fn hosts(
    cluster: &ClusterShowResponse,
    status: &StatusResponse,
    paint: Paint,
    width: Option<usize>,
) -> String {
    let wide = hosts_table(cluster, status, paint, true);
    let fits = width.is_none_or(|width| wide.lines().all(|line| columns(line) <= width));
    stale::banner(cluster, paint)
        + &if fits { wide } else { hosts_table(cluster, status, paint, false) }
}

/// A narrow table has each service on a line below its host.
fn hosts_table(
    cluster: &ClusterShowResponse,
    status: &StatusResponse,
    paint: Paint,
    wide: bool,
) -> String {
    let mut table = Table::new([
        "host",
        "address",
        "zone",
        "role",
        "reachable",
        "level",
        if wide { "services" } else { "" },
    ]);
    // Highlight hosts below the highest level, because they hold back the fleet level.
    let newest = cluster.hosts.iter().map(|host| host.level).max().unwrap_or_default();
    for host in &cluster.hosts {
        let reachable = match host.quiet_ms {
            Some(quiet) if cluster.silent.contains(&host.host) => {
                paint.bad(&format!("unreachable for {}", seconds(quiet)))
            }
            Some(_) => paint.good("yes"),
            None if cluster.stale => "unknown".to_owned(),
            None => paint.bad("not since the election"),
        };
        let services: Vec<String> = status
            .with_system()
            .filter_map(|service| on_host(service, &host.host, paint))
            .collect();
        let level = if host.level < newest {
            paint.bad(&host.level.to_string())
        } else {
            host.level.to_string()
        };
        table.row([
            host.host.clone(),
            host.address.clone(),
            host.zone.clone().unwrap_or_else(|| "-".into()),
            cluster.role_of(&host.host).to_owned(),
            reachable,
            level,
            match (wide, services.is_empty()) {
                (false, _) => String::new(),
                (true, true) => "-".into(),
                (true, false) => services.join("; "),
            },
        ]);
        services.iter().filter(|_| !wide).for_each(|service| table.note(service));
    }
    table.text(paint)
}

fn on_host(service: &ServiceStatus, host: &str, paint: Paint) -> Option<String> {
    Some(format!("{} {}", service.service, service_summary(service.host(host)?, paint)))
}

/// Summarizes a service on a host: availability, release, and any change, exclusion or drain.
fn service_summary(host: &HostStatus, paint: Paint) -> String {
    let no_release = if host.system.is_some() { system::ORIGINAL } else { "(not deployed)" };
    let release =
        host.current.as_ref().map_or_else(|| no_release.to_owned(), |release| short(&release.id));
    let mut text = format!("{} {release}", availability(host, paint));
    let is_parked = host.phase() == Some(HostPhase::Parked);
    if host.change.is_some() && !is_parked {
        let _ = write!(text, ", {}", paint.busy(&system::step(host)));
    }
    if let Some(by) = &host.excluded {
        let _ = write!(text, ", {}", paint.busy(&format!("excluded by {}", super::text::by(by))));
    }
    if let Some(by) = &host.parked {
        let drained = if is_parked { "drained" } else { "drain requested" };
        let _ = write!(text, ", {}", paint.busy(&format!("{drained} by {}", super::text::by(by))));
    }
    text
}

/// A plain-text summary of a service on a host, for confirmation prompts.
pub(crate) fn host_summary(service: &ServiceStatus, host: &HostStatus) -> String {
    let silent = host
        .silent_ms
        .map(|silent| format!(", unreachable for {}", seconds(silent)))
        .unwrap_or_default();
    format!(
        "{} for {}: {}{silent}",
        host.host,
        service.service,
        service_summary(host, Paint { colored: false })
    )
}
