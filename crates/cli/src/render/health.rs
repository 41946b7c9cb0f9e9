//! A one-line summary of a service's health on a host, from weakest to strongest: up, ready,
//! healthy, in service.

use api::v1::{Health, HostStatus, Instance, Probe};

use super::{paint::Paint, text::seconds};

/// The balancer state of a host that receives requests.
const IN_SERVICE: &str = "in service";

/// Returns `None` if the health is unknown or nothing is deployed, and for a fully healthy host
/// unless `all` is set.
pub(super) fn line(host: &HostStatus, all: bool, paint: Paint) -> Option<String> {
    let health = host.health.as_ref().filter(|health| !health.instances.is_empty())?;
    let idle = health.up() == 0 && host.current.is_none() && host.change.is_none();
    if idle || (!all && is_fully_healthy(health)) {
        return None;
    }
    let mut parts = vec![describe_processes(health, paint)];
    parts.extend(health.beside.map(|port| paint.faint(&format!("at port {port}"))));
    parts.extend(describe_readiness(health, paint));
    if host.is_recovering() {
        parts.push(paint.busy("serves again; degraded until it stays up for a minute"));
    } else if health.crash_loop {
        parts.push(paint.bad("counts as failing until it stays up for a minute"));
    } else {
        parts.push(describe_probe(health.probe.as_ref(), paint));
        parts.extend(describe_target_health(health.standing.as_deref(), paint));
    }
    parts.extend(host.memory().map(|memory| paint.faint(&format!("memory {memory}"))));
    parts.extend(health.instances_wanted.map(|wanted| paint.busy(&describe_scaling(wanted))));
    Some(parts.join(&paint.faint(", ")))
}

fn is_fully_healthy(health: &Health) -> bool {
    is_healthy(health) && health.restarts() == 0
}

pub(super) fn is_healthy(health: &Health) -> bool {
    health.instances.iter().all(|instance| instance.pid.is_some())
        && !health.crash_loop
        && health.ready != Some(false)
        && health.probe.as_ref().is_none_or(|probe| probe.passed)
        && health.standing.as_deref().is_none_or(|target_health| target_health == IN_SERVICE)
        && health.instances_wanted.is_none()
}

fn describe_processes(health: &Health, paint: Paint) -> String {
    let restarts = health.restarts();
    let restarted = match restarts {
        0 => String::new(),
        1 => paint.busy(" restarted once"),
        _ => paint.busy(&format!(" restarted {restarts} times")),
    };
    if let [instance] = &health.instances[..] {
        let state = match (instance.pid, &instance.ended) {
            (Some(api::brief::UNKNOWN_PID), _) => paint.faint("up"),
            (Some(pid), _) => paint.faint(&format!("up, pid {pid}")),
            (None, Some(ended)) => paint.bad(&format!("down: {ended}")),
            (None, None) => paint.bad("down"),
        };
        return format!("{state}{restarted}");
    }
    let up = health.up();
    let all = health.instances.len();
    let down = health.instances.iter().enumerate().filter(|(_, instance)| instance.pid.is_none());
    let down: Vec<String> =
        down.map(|(number, instance)| describe_down(number, instance)).collect();
    let state = match down.is_empty() {
        true => paint.faint(&format!("{up} of {all} up")),
        false => paint.bad(&format!("{up} of {all} up: {}", down.join("; "))),
    };
    format!("{state}{restarted}")
}

fn describe_down(number: usize, instance: &Instance) -> String {
    match &instance.ended {
        Some(ended) => format!("instance {number} {ended}"),
        None => format!("instance {number} is not running"),
    }
}

fn describe_readiness(health: &Health, paint: Paint) -> Option<String> {
    // Replace backticks, so that a service's status text cannot be rendered as a suggested command.
    let detail = health
        .status
        .as_ref()
        .map(|status| format!(" ({})", status.replace('`', "'")))
        .unwrap_or_default();
    match health.ready {
        Some(true) => Some(paint.faint(&format!("ready{detail}"))),
        Some(false) => Some(paint.bad(&format!("not ready{detail}"))),
        None => None,
    }
}

fn describe_probe(probe: Option<&Probe>, paint: Paint) -> String {
    match probe {
        None => paint.faint("not probed"),
        Some(probe) if probe.passed => {
            paint.faint(&format!("healthy {} ago", seconds(probe.ago_ms)))
        }
        Some(probe) => {
            paint.bad(&format!("unhealthy {} ago: {}", seconds(probe.ago_ms), probe.reason))
        }
    }
}

fn describe_target_health(target_health: Option<&str>, paint: Paint) -> Option<String> {
    target_health.map(|target_health| match target_health {
        IN_SERVICE => paint.faint(IN_SERVICE),
        other => paint.bad(&format!("balancer: {other}")),
    })
}

fn describe_scaling(wanted: u32) -> String {
    match wanted {
        1 => "1 instance after the next start".to_owned(),
        wanted => format!("{wanted} instances after the next start"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Health {
        Health {
            instances: vec![Instance { pid: Some(77), restarts: 0, ended: None }],
            probe: Some(Probe { passed: true, ago_ms: 400, reason: String::new() }),
            standing: Some("in service".into()),
            ..Health::default()
        }
    }

    fn host(health: Health) -> HostStatus {
        let current = Some(api::v1::Release { id: "abc".into(), ..Default::default() });
        HostStatus { host: "h1".into(), current, health: Some(health), ..Default::default() }
    }

    fn render(health: Health) -> String {
        line(&host(health), true, Paint { colored: false }).unwrap_or_default()
    }

    #[test]
    fn health_line_describes_each_state() {
        let one = |instance: Instance| Health { instances: vec![instance], ..good() };
        let failed =
            |reason: &str| Some(Probe { passed: false, ago_ms: 12_000, reason: reason.to_owned() });
        let ended = Some("exited with code 3".to_owned());
        let second = Instance { pid: None, restarts: 4, ended: ended.clone() };
        let third = Instance { pid: None, restarts: 0, ended: None };
        let first = good().instances[0].clone();
        for (health, expected) in [
            (good(), "up, pid 77, healthy 0.4 s ago, in service"),
            (
                Health { crash_loop: true, ..good() },
                "up, pid 77, counts as failing until it stays up for a minute",
            ),
            (Health { probe: None, standing: None, ..good() }, "up, pid 77, not probed"),
            (
                Health { ready: Some(true), status: Some("warm".into()), ..good() },
                "up, pid 77, ready (warm), healthy 0.4 s ago, in service",
            ),
            (
                Health {
                    ready: Some(false),
                    probe: failed("the service has not sent READY=1 yet"),
                    ..good()
                },
                "up, pid 77, not ready, unhealthy 12 s ago: the service has not sent READY=1 yet, in service",
            ),
            (
                Health {
                    probe: failed("GET / answered 503"),
                    standing: Some("initial".into()),
                    ..good()
                },
                "up, pid 77, unhealthy 12 s ago: GET / answered 503, balancer: initial",
            ),
            (
                Health { probe: None, ..one(Instance { pid: None, restarts: 1, ended }) },
                "down: exited with code 3 restarted once, not probed, in service",
            ),
            (
                Health { instances: vec![first.clone(), second, third], ..good() },
                "1 of 3 up: instance 1 exited with code 3; instance 2 is not running restarted 4 times, \
                 healthy 0.4 s ago, in service",
            ),
            (
                Health {
                    instances: vec![first.clone(), first],
                    instances_wanted: Some(3),
                    ..good()
                },
                "2 of 2 up, healthy 0.4 s ago, in service, 3 instances after the next start",
            ),
        ] {
            assert_eq!(render(health), expected);
        }
    }

    #[test]
    fn long_list_omits_healthy_entries() {
        let paint = Paint { colored: false };
        assert_eq!(line(&host(good()), false, paint), None);
        let wants = Health { instances_wanted: Some(2), ..good() };
        assert!(line(&host(wants), false, paint).is_some());
        let nothing = HostStatus { health: None, ..host(good()) };
        assert_eq!(line(&nothing, true, paint), None);
        let stopped =
            Health { instances: vec![Instance { pid: None, restarts: 0, ended: None }], ..good() };
        let idle = HostStatus { current: None, ..host(stopped) };
        assert_eq!(line(&idle, true, paint), None, "the host should run nothing");
    }
}
