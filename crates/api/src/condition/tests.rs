//! The condition of a service, for each combination of hosts.

use super::*;
use crate::v1;

/// A host in a named state. `excluded-` and `silent-` may precede the name.
fn host(state: &str) -> HostStatus {
    let change = |phase: HostPhase| Some(v1::Change { phase: phase.into(), ..Default::default() });
    let out = HostStatus {
        current: Some(v1::Release::default()),
        availability: Availability::Out.into(),
        ..Default::default()
    };
    let serving = HostStatus { availability: Availability::In.into(), ..out.clone() };
    let drained_by = |name| HostStatus {
        parked: Some(Operator::new(name, "").into()),
        change: change(HostPhase::Parked),
        ..out.clone()
    };
    let health = |crash_loop, passed: Option<bool>, standing: &str| {
        Some(Health {
            instances: vec![v1::Instance { pid: Some(7), ..Default::default() }],
            probe: passed.map(|passed| v1::Probe { passed, ..Default::default() }),
            standing: Some(standing.into()),
            crash_loop,
            ..Default::default()
        })
    };
    match state {
        _ if let Some(rest) = state.strip_prefix("excluded-") => {
            HostStatus { excluded: Some(v1::Operator::default()), ..host(rest) }
        }
        _ if let Some(rest) = state.strip_prefix("silent-") => {
            HostStatus { silent_ms: Some(9_000), ..host(rest) }
        }
        _ if let Some(standing) = state.strip_prefix("healthy-") => {
            HostStatus { health: health(false, Some(true), standing), ..out }
        }
        "in" => serving,
        "out" => out,
        "sick" => HostStatus { health: health(false, Some(false), "unhealthy (500)"), ..out },
        "looping" => HostStatus { health: health(true, None, "in service"), ..serving },
        "recovering" => HostStatus { health: health(true, Some(true), "in service"), ..serving },
        "rising" => HostStatus { health: health(true, Some(true), "unhealthy (500)"), ..serving },
        "partly" => {
            HostStatus { health: Some(Health { serving: Some(2), ..Default::default() }), ..out }
        }
        "changing" => HostStatus { change: change(HostPhase::Probing), ..out },
        "stuck" => HostStatus { change: change(HostPhase::Stuck), ..out },
        "drained" => HostStatus { parked: Some(v1::Operator::default()), ..out },
        "saving" => drained_by(Operator::DATA_TRANSFER),
        "interrupted" => drained_by(Operator::LOST_TRANSFER),
        "new" => HostStatus { current: None, ..out },
        "standby" => HostStatus { stands_by: true, ..host("new") },
        "drained-standby" => HostStatus { stands_by: true, ..host("drained") },
        _ => panic!("unknown state {state}"),
    }
}

/// The deployed service `web`, on the hosts h1, h2 and so on.
pub(crate) fn service(hosts: &str) -> ServiceStatus {
    let named = |(number, state)| HostStatus { host: format!("h{number}"), ..host(state) };
    ServiceStatus {
        service: "web".into(),
        hosts: (1..).zip(hosts.split_whitespace()).map(named).collect(),
        completed: Some(v1::Release::default()),
        ..Default::default()
    }
}

fn check(cases: &[(&str, &str)]) {
    for (hosts, expected) in cases {
        assert_eq!(service(hosts).capacity().to_string(), *expected, "{hosts}");
    }
}

#[test]
fn host_awaiting_secrets_grant_degrades_service() {
    let grant =
        v1::Remedy { call: "GrantSecrets".into(), host: Some("h2".into()), ..Default::default() };
    let holds = vec![Hold { remedies: vec![grant], ..Default::default() }];
    let service = ServiceStatus { holds, ..service("in new") };
    assert_eq!(service.capacity().to_string(), "DEGRADED, 1 of 2 in service");
}

#[test]
fn capacity_counts_only_hosts_expected_to_serve() {
    check(&[
        ("in changing drained new", "OK, 1 of 2 in service"),
        ("changing", "OK, 0 of 1 in service"),
        ("drained", "OK, 0 of 0 in service"),
        ("saving", "OK, 0 of 0 in service"),
        ("silent-saving", "DOWN, 0 of 1 in service"),
        ("interrupted", "DOWN, 0 of 1 in service"),
        ("in interrupted", "OK, 1 of 1 in service"),
        ("new new", "DOWN, 0 of 2 in service"),
        ("", "DOWN, 0 of 0 in service"),
        ("partly out", "DEGRADED, 0 of 2 in service (2 instances still serve)"),
        ("silent-partly", "DOWN, 0 of 1 in service"),
        ("in out", "DEGRADED, 1 of 2 in service"),
        ("in silent-in", "DEGRADED, 1 of 2 in service"),
        ("out looping stuck", "DOWN, 0 of 3 in service"),
    ]);
}

#[test]
fn exclusion_hides_neither_an_outage_nor_a_serving_host() {
    check(&[
        ("excluded-silent-in standby", "DOWN, 0 of 0 in service"),
        ("excluded-silent-in drained-standby", "DOWN, 0 of 0 in service"),
        ("excluded-out", "DOWN, 0 of 0 in service"),
        ("excluded-silent-saving", "DOWN, 0 of 0 in service"),
        ("standby standby", "DOWN, 0 of 0 in service"),
        ("excluded-in standby", "OK, 0 of 0 in service (1 other host still serves)"),
        ("excluded-in out", "DEGRADED, 0 of 1 in service (1 other host still serves)"),
        ("excluded-partly", "DEGRADED, 0 of 0 in service (2 instances still serve)"),
        ("excluded-silent-in in", "OK, 1 of 1 in service"),
        ("excluded-silent-in drained", "OK, 0 of 0 in service"),
        ("excluded-silent-in changing", "OK, 0 of 1 in service"),
        ("excluded-drained", "OK, 0 of 0 in service"),
    ]);
}

#[test]
fn stopped_or_undeployed_service_is_not_down() {
    let unserved = service("excluded-silent-in standby");
    let stopped = ServiceStatus { stopped: Some(v1::Operator::default()), ..unserved };
    assert_eq!(stopped.capacity().condition, Condition::Stopped);
    let undeployed = ServiceStatus { completed: None, ..service("new excluded-new") };
    assert_eq!(undeployed.capacity().condition, Condition::Ok);
}

#[test]
fn crash_loop_only_degrades_once_probe_and_balancer_pass() {
    check(&[
        ("recovering", "DEGRADED, 1 of 1 in service (1 recovering from crashes)"),
        ("recovering looping", "DEGRADED, 1 of 2 in service (1 recovering from crashes)"),
        ("rising", "DOWN, 0 of 1 in service"),
        ("silent-recovering", "DOWN, 0 of 1 in service"),
    ]);
}

#[test]
fn release_is_not_suspected_while_the_probe_passes() {
    for state in ["recovering", "rising", "healthy-absent", "healthy-unhealthy", "healthy-"] {
        assert!(!host(state).is_failing(), "{state}");
    }
    for state in ["out", "sick", "looping"] {
        assert!(host(state).is_failing(), "{state}");
    }
}
