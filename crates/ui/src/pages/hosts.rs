//! The hosts of a service, unhealthy ones first. In a large fleet, hosts in the same state share a
//! row.

use std::collections::BTreeMap;

use api::{
    format::{seconds, short, shortened},
    v1::{Availability, Health, HostPhase, HostStatus, PartState, ServiceStatus},
};
use maud::{Markup, html};

use super::{
    Page,
    widgets::{self, Tone, badge, count, operator, percent},
};

const GROUP_ABOVE: usize = 12;
/// A group with more hosts than this is collapsed into one row.
const ROWS_PER_GROUP: usize = 5;
/// With more hosts than this, a meter has one segment per tone instead of one per host.
const MAX_SEGMENTS: usize = 24;

pub(super) fn render(page: &Page<'_>, service: &ServiceStatus) -> Markup {
    let mut groups: BTreeMap<_, Vec<&HostStatus>> = BTreeMap::new();
    for host in &service.hosts {
        let release = host.answering().map_or("", |it| &it.id);
        groups.entry((condition(host), host.part, release)).or_default().push(host);
    }
    let is_collapsed = |hosts: &[&HostStatus]| {
        page.limit(GROUP_ABOVE) < service.hosts.len() && hosts.len() > ROWS_PER_GROUP
    };
    html! {
        section.card #hosts {
            header { h2 { "Hosts" } span.aside { (capacity(service)) } (meter(service)) }
            table {
                thead { tr { th { "Host" } th { "State" } th { "Release" } th { "Details" } } }
                tbody {
                    @for (((_, label), part, release), hosts) in &groups {
                        @if is_collapsed(hosts) {
                            tr id={ "hosts-" (label.replace(' ', "-")) "-" (part) "-" (release) } { (group(page, hosts, service)) }
                        } @else {
                            @for host in hosts { (row(page, host, service)) }
                        }
                    }
                }
            }
            @if groups.values().any(|hosts| is_collapsed(hosts)) {
                p.more { a href="?all#hosts" { "Show a row for each host" } }
            }
        }
    }
}

pub(super) fn capacity(service: &ServiceStatus) -> String {
    let capacity = service.capacity();
    let label = if service.is_system() { "healthy" } else { "in service" };
    if capacity.expected == 0 {
        return match capacity.others_serving {
            0 => format!("No host is {label}"),
            others => format!("{} {label}", count(others, "host")),
        };
    }
    format!(
        "{} of {} {label}{}",
        capacity.serving,
        count(capacity.expected, "host"),
        capacity.suffix()
    )
}

/// A bar that shows the share of hosts in each condition.
pub(super) fn meter(service: &ServiceStatus) -> Markup {
    let mut tones: Vec<Tone> = service.hosts.iter().map(|host| condition(host).0).collect();
    tones.sort_by(|a, b| b.cmp(a));
    // One failed host among a thousand must stay visible.
    let min_width = tones.len() / MAX_SEGMENTS;
    let mut segments = Vec::new();
    let mut total = 0;
    for run in tones.chunk_by(|a, b| a == b && tones.len() > MAX_SEGMENTS) {
        let width = run.len().max(min_width) as u64;
        segments.push((run[0], total, width));
        total += width;
    }
    html! {
        svg.meter aria-hidden="true" {
            @for (tone, x, width) in segments {
                rect.(tone.class()) x=(percent(x, total)) width=(percent(width, total)) height="100%" rx="3" {}
            }
        }
    }
}

pub(super) fn condition(host: &HostStatus) -> (Tone, &'static str) {
    let changes_system =
        host.change.as_ref().is_some_and(|it| it.for_system || host.system.is_some());
    match (host.phase(), &host.system) {
        _ if host.excluded.is_some() => (Tone::Off, "excluded"),
        (None, _) if host.stands_by && host.current.is_none() => (Tone::Off, "standby"),
        (Some(HostPhase::Parked), _) => {
            (Tone::Off, if host.parked.is_some() { "drained" } else { "stopped" })
        }
        (Some(HostPhase::Stuck), _) => (Tone::Bad, "stuck"),
        // The host may be rebooting.
        _ if host.silent_ms.is_some() && changes_system => (Tone::Unknown, "unreachable"),
        _ if host.silent_ms.is_some() => (Tone::Bad, "unreachable"),
        (Some(HostPhase::Reverting | HostPhase::Aborting), _) => (Tone::Warn, "rolling back"),
        (Some(_), _) => (Tone::Busy, "changing"),
        (_, Some(system)) if system.damaged => (Tone::Bad, "damaged"),
        (_, Some(system)) if system.drifted => (Tone::Warn, "drifted"),
        _ if host.is_recovering() => (Tone::Warn, "recovering"),
        _ if host.is_crash_looping() => (Tone::Bad, "crash loop"),
        (_, None)
            if host.availability() != Availability::In
                && (host.current.is_some() || host.last_failure.is_some()) =>
        {
            (Tone::Bad, "out of service")
        }
        _ if host.stage_trouble.is_some() => (Tone::Warn, "not staged"),
        _ if host.part() == PartState::Failed => (Tone::Warn, "update failed"),
        (_, Some(_)) => (Tone::Good, "healthy"),
        _ if host.current.is_none() => (Tone::Pending, "no release"),
        _ => (Tone::Good, "in service"),
    }
}

fn row(page: &Page<'_>, host: &HostStatus, service: &ServiceStatus) -> Markup {
    html! {
        tr id={ "host-" (host.host) } {
            th scope="row" title=(host.address) {
                (host.host) @if let Some(zone) = &host.zone { " " span.small.muted { (zone) } }
            }
            td { (badge(condition(host))) }
            td { (widgets::release(page, host.answering(), &service.service)) }
            td.wide.muted { (shortened(&notes(host).join(" · "))) }
        }
    }
}

fn group(page: &Page<'_>, hosts: &[&HostStatus], service: &ServiceStatus) -> Markup {
    let first = hosts[0];
    html! {
        th scope="row" { (count(hosts.len(), "host")) }
        td { (badge(condition(first))) }
        td { (widgets::release(page, first.answering(), &service.service)) }
        td.wide.muted {
            details {
                summary { (rollout_label(first).unwrap_or("names")) }
                p.names tabindex="0" { @for host in hosts { span { (host.host) } " " } }
            }
        }
    }
}

fn rollout_label(host: &HostStatus) -> Option<&'static str> {
    match host.part() {
        PartState::Pending => Some("not updated yet"),
        PartState::Changed => Some("updated"),
        PartState::Dropped => Some("left out of the rollout"),
        _ => None,
    }
}

fn notes(host: &HostStatus) -> Vec<String> {
    let mut notes: Vec<_> = rollout_label(host).map(str::to_owned).into_iter().collect();
    if let Some(change) = host.change.as_ref().filter(|it| it.phase() != HostPhase::Parked) {
        let phase = widgets::phase(change.phase(), change.for_system || host.system.is_some());
        notes.extend(change.for_system.then(|| "system change".to_owned()));
        notes.push(format!("{phase} for {}", seconds(change.since_ms)));
        notes.extend(
            (!host.waits_for.is_empty()).then(|| format!("waiting for {}", host.waits_for)),
        );
    }
    notes.extend(host.excluded.iter().map(|by| format!("excluded by {}", operator(by))));
    notes.extend(host.parked.iter().map(|by| format!("drain requested by {}", operator(by))));
    notes.extend(host.staging.iter().map(|it| match it.bytes {
        0 => "staging".to_owned(),
        bytes => format!("staging, {}%", it.bytes_done.saturating_mul(100) / bytes),
    }));
    notes.extend(host.stage_trouble.clone());
    if let Some(silent_ms) = host.silent_ms {
        notes.push(format!("unreachable for {}", seconds(silent_ms)));
    } else {
        let probe = host.health.as_ref().and_then(|it| it.probe.as_ref()).filter(|it| !it.passed);
        let problem = (!host.trouble.is_empty()).then(|| host.trouble.clone());
        notes.extend(problem.or_else(|| probe.map(|it| format!("probe: {}", it.reason))));
        notes.extend(host.health.iter().flat_map(health_notes));
        notes.extend(host.memory().map(|memory| format!("memory {memory}")));
    }
    notes
}

fn health_notes(health: &Health) -> Vec<String> {
    let mut notes = Vec::new();
    match &health.instances[..] {
        [] => (),
        [only] => notes.extend(only.pid.map(|pid| format!("pid {pid}"))),
        all => notes.push(format!("{} of {} instances up", health.up(), all.len())),
    }
    let restarts = health.restarts() as usize;
    notes.extend((restarts > 0).then(|| count(restarts, "restart")));
    notes.extend(
        health.other.iter().map(|it| format!("also runs {} ({})", short(&it.release), it.step)),
    );
    notes
}
