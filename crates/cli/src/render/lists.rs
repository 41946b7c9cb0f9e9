//! Text output for hosts, migrations, quarantines and the cluster.

use std::fmt::Write as _;

use api::{
    Dated,
    v1::{
        ClusterShowResponse, HostPhase, HostStatus, Migration, MigrationState, MigrationWord, ServiceStatus,
        StatusResponse,
    },
    word,
};
use model::RolloutId;

use super::{
    hosts::availability,
    ids::short,
    paint::{Paint, columns},
    system,
    table::Table,
    text::{seconds, tail},
};

/// The banner and advice that precede a stale response. Empty if the response is current.
pub(super) fn stale(answer: &impl Dated, paint: Paint) -> String {
    let mut text = marked(answer, paint);
    if let Some(stale) = answer.why_stale() {
        let _ =
            writeln!(text, "  {} {}", paint.faint("next:"), api::refusal::without_majority(&stale.missing));
    }
    text
}

/// The banner for a stale response, without advice.
pub(super) fn marked(answer: &impl Dated, paint: Paint) -> String {
    let Some(stale) = answer.why_stale() else { return String::new() };
    let who = answer.answered_by();
    let who = if who.is_empty() { String::new() } else { format!(" (last known state of {who})") };
    let mut text = format!("{}\n", paint.bad(&format!("STALE{who}: {}", stale.reason)));
    if !stale.missing.is_empty() {
        let _ = writeln!(text, "  missing: {}", stale.missing.join(", "));
    }
    text
}

pub(super) fn hosts(
    cluster: &ClusterShowResponse,
    status: &StatusResponse,
    paint: Paint,
    width: Option<usize>,
) -> String {
    let wide = hosts_table(cluster, status, paint, true);
    let fits = width.is_none_or(|width| wide.lines().all(|line| columns(line) <= width));
    stale(cluster, paint) + &if fits { wide } else { hosts_table(cluster, status, paint, false) }
}

/// A narrow table has each service on a line below its host.
fn hosts_table(cluster: &ClusterShowResponse, status: &StatusResponse, paint: Paint, wide: bool) -> String {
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
        let heard = match host.quiet_ms {
            Some(quiet) if cluster.silent.contains(&host.host) => {
                paint.bad(&format!("silent for {}", seconds(quiet)))
            }
            Some(_) => paint.good("yes"),
            None if cluster.stale => "unknown".to_owned(),
            None => paint.bad("not since the election"),
        };
        let services: Vec<String> =
            status.with_system().filter_map(|service| on_host(service, &host.host, paint)).collect();
        let level =
            if host.level < newest { paint.bad(&host.level.to_string()) } else { host.level.to_string() };
        table.row([
            host.host.clone(),
            host.address.clone(),
            host.zone.clone().unwrap_or_else(|| "-".into()),
            cluster.role_of(&host.host).to_owned(),
            heard,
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
    Some(format!("{} {}", service.service, stands(service.host(host)?, paint)))
}

/// Summarizes a service on a host: availability, release, and any change, exclusion or drain.
fn stands(host: &HostStatus, paint: Paint) -> String {
    let none = if host.system.is_some() { system::ORIGINAL } else { "(not deployed)" };
    let release = host.current.as_ref().map_or_else(|| none.to_owned(), |release| short(&release.id));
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
pub(crate) fn host_sentence(service: &ServiceStatus, host: &HostStatus) -> String {
    let silent = host.silent_ms.map(|silent| format!(", silent for {}", seconds(silent))).unwrap_or_default();
    format!("{} for {}: {}{silent}", host.host, service.service, stands(host, Paint { colored: false }))
}

pub(crate) fn migration_line(known: &Migration) -> String {
    let of = known.host.as_ref().map(|host| format!(" on {host}")).unwrap_or_default();
    format!("migration of {}{of}: {}", known.release, program_state(known.state.as_ref()))
}

/// The state of a migration or contract.
pub(super) fn program_state(state: Option<&MigrationState>) -> String {
    let state = state.cloned().unwrap_or_default();
    let (host, reason) = (state.host.as_deref().unwrap_or_default(), &state.reason);
    match state.word() {
        MigrationWord::Running if state.started => format!("running on {host}"),
        MigrationWord::Running => format!("assigned to {host}, not started yet"),
        MigrationWord::Failed => format!("failed: {reason}"),
        MigrationWord::Unknown => format!("result unknown on {host}: {reason}"),
        _ => word::<MigrationWord>(state.word),
    }
}

pub(super) fn migrations(status: &StatusResponse, none: &str, paint: Paint) -> String {
    let mut text = stale(status, paint);
    let mut any = false;
    for service in &status.services {
        for known in &service.migrations {
            any = true;
            let line = migration_line(known);
            let line = match known.word() {
                MigrationWord::Failed | MigrationWord::Unknown => paint.bad(&line),
                MigrationWord::Running => paint.busy(&line),
                _ => line,
            };
            let _ = writeln!(text, "{}  {line}", paint.strong(&service.service));
            let lines = known.state.as_ref().map(|state| &*state.tail).unwrap_or_default();
            text.push_str(tail(lines, paint).trim_start_matches('\n'));
            if !lines.is_empty() {
                text.push('\n');
            }
            if known.word() == MigrationWord::Unknown {
                let _ = writeln!(
                    text,
                    "  next: find out the result, then record it: \
                     `deployinator migration resolve {} succeeded|failed|retry --service {} --reason WHY`",
                    known.release, service.service
                );
            }
        }
        for entry in service.database.iter().flat_map(super::database::programs) {
            any = true;
            let _ = writeln!(text, "{}  {entry}", paint.strong(&service.service));
        }
    }
    if !any {
        text.push_str(none);
    }
    text
}

pub(super) fn quarantine(status: &StatusResponse, paint: Paint) -> String {
    let mut text = stale(status, paint);
    let mut table = Table::new(["service", "release", "rollout", "reason"]);
    for service in status.with_system() {
        for kept in &service.quarantine {
            let rollout =
                kept.rollout.map_or_else(|| "-".to_owned(), |rollout| RolloutId(rollout).to_string());
            table.row([service.service.clone(), short(&kept.release), rollout, kept.reason.clone()]);
        }
    }
    if table.is_empty() {
        text.push_str("no release is quarantined");
        return text;
    }
    text.push_str(&table.text(paint));
    text.push_str(
        "\n  next: push a fixed release, or allow one again: \
         `deployinator quarantine lift RELEASE --service SERVICE --reason WHY`",
    );
    text
}

pub(super) fn cluster(cluster: &ClusterShowResponse, paint: Paint) -> String {
    let mut text = stale(cluster, paint);
    let leader = cluster.leader.as_deref().unwrap_or("no leader");
    let voters = cluster.voters.len();
    let _ = writeln!(
        text,
        "cluster {}  leader {leader}  revision {}  level {}",
        paint.strong(super::ids::without_long_uuid(&cluster.cluster)),
        cluster.revision,
        cluster.fleet_level
    );
    let _ = writeln!(text, "{voters} voters (quorum {}), {} hosts", voters / 2 + 1, cluster.hosts.len());
    if let Some(why) = &cluster.level_held {
        let _ = writeln!(text, "{} {why}", paint.busy("notice:"));
    }
    let mut table = Table::new(["host", "role", "address", "node", ""]);
    for member in cluster.voters.iter().chain(&cluster.learners) {
        let silent = if cluster.stale && cluster.missing.contains(&member.host) {
            paint.bad("unreachable")
        } else if cluster.silent.contains(&member.host) {
            paint.bad("silent")
        } else {
            String::new()
        };
        let role = cluster.role_of(&member.host).to_owned();
        table.row([
            member.host.clone(),
            role,
            member.address.clone(),
            super::ids::without_long_uuid(&member.node).to_owned(),
            silent,
        ]);
    }
    text.push_str(&table.text(paint));
    let followers = cluster.silent.iter().filter(|host| cluster.role_of(host) == "follower");
    let silent: Vec<&str> = followers.map(String::as_str).collect();
    if !silent.is_empty() && !cluster.stale {
        let _ = write!(text, "\n{}", paint.bad(&format!("silent followers: {}", silent.join(", "))));
    }
    text
}
