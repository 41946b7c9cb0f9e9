//! The reported health of a service, during and between changes.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::host::{FaultKind, Health, Instance, Probe, Process, Symptom};

fn health(world: &World) -> Health {
    world.host.sighting(world.now).health
}

fn probe(world: &World) -> Probe {
    health(world).probe.expect("a probe should have run")
}

#[test]
fn health_reports_each_signal_separately() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let reported = health(&world);
    assert_eq!(reported.instances, [Instance { pid: Some(world.pid), restarts: 0, ended: None }]);
    assert_eq!(
        (reported.ready, reported.instances_wanted),
        (None, None),
        "readiness is not configured"
    );
    assert_eq!(reported.target_health.as_deref(), Some("in service"));
    assert!(probe(&world).passed && probe(&world).ago <= secs(2), "{reported:?}");

    // The new release is up immediately, healthy after 5 s, and in service 4 s later.
    let slow =
        Behaviour { healthy_after: Some(secs(5)), in_service_after: Some(secs(4)), ..HEALTHY };
    world.set_behaviour("b", slow);
    world.change(Some("a"), Some("b"));
    let started = |world: &World| world.running() == Some("b");
    assert!(world.run_until(secs(60), started));
    let was_probed = |world: &World| health(world).probe.is_some();
    assert!(world.run_until(secs(1), was_probed), "the new process was not probed");
    let reported = health(&world);
    assert_eq!((reported.up(), probe(&world).passed), (1, false), "{reported:?}");
    assert_eq!(probe(&world).reason, "connection refused");
    assert!(world.run_until(secs(6), |world| probe(world).passed));
    assert_eq!(probe(&world).reason, "");
    assert!(
        world.run_until(secs(2), |world| health(world).target_health.as_deref() == Some("initial"))
    );
    assert!(
        world.run_until(secs(10), |world| health(world).target_health.as_deref()
            == Some("in service"))
    );
}

#[test]
fn unhealthy_service_reports_out_then_recovers() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let before = world.process.clone();
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    let is_out = |world: &World| world.host.sighting(world.now).availability == Availability::Out;
    assert!(
        world.run_until(secs(10), is_out),
        "the outage was not detected: {:?}",
        world.host.sighting(world.now)
    );
    assert_eq!(world.process, before, "the process is not restarted");
    assert_eq!((health(&world).up(), probe(&world).passed), (1, false));
    assert_eq!(world.report_names(), ["out"]);
    let status_error = world.host.sighting(world.now).problem.unwrap_or_default();
    assert!(status_error.contains("connection refused"), "{status_error}");
    world.set_behaviour("a", HEALTHY);
    assert!(world.run_until(secs(30), |world| !is_out(world)));
    assert_eq!(world.report_names(), ["out", "in"]);
}

#[test]
fn exited_process_reports_its_exit_status() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.exit_now();
    let ended = |world: &World| health(world).up() == 0;
    assert!(world.run_until(secs(1), ended));
    let reported = health(&world);
    assert_eq!(reported.instances[0].ended.as_deref(), Some("exited with code 1"));
    assert_eq!(reported.probe, None, "the last probe was of another process");
    let restarted = Instance { pid: Some(world.pid + 1), restarts: 1, ended: None };
    assert!(world.run_until(secs(5), |world| health(world).instances == [restarted.clone()]));
}

#[test]
fn health_includes_readiness_and_all_instances() {
    let mut world =
        serving(Setup { notifies_ready: true, instances: 3, ..WITH_BALANCER }, Some("a"));
    let first = world.process.clone();
    let mut second = world.process.clone();
    if let Process::Running { pid, ready, status, .. } = &mut second {
        *pid = 77;
        *ready = false;
        *status = Some("warming up".to_owned());
    }
    world.instances = vec![first, second.clone()];
    if let Process::Running { ready, status, .. } = &mut world.process {
        *ready = false;
        *status = Some("warming up".to_owned());
    }
    world.notify();
    world.run(secs(1));
    let reported = health(&world);
    assert_eq!((reported.ready, reported.status.as_deref()), (Some(false), Some("warming up")));
    assert_eq!(
        (reported.up(), reported.instances.len(), reported.instances_wanted),
        (2, 2, Some(3))
    );
    assert_eq!(reported.instances[1].pid, Some(77));
}

#[test]
fn hang_takes_30_seconds_or_the_start_deadline() {
    for (is_known_healthy, limit) in [(true, 30), (false, 60)] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
        if !is_known_healthy {
            world.crash();
        }
        world.run(secs(limit - 1));
        assert_eq!(health(&world).symptom, None);
        world.run(secs(5));
        assert_eq!(health(&world).symptom, Some(Symptom::Hang));

        world.set_behaviour("a", HEALTHY);
        world.run(secs(3));
        assert_eq!(health(&world).symptom, None);
    }
}

#[test]
fn target_health_is_stale_while_the_balancer_fails() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.api_down_until = world.now + secs(60);
    world.run(secs(9));
    assert!(!health(&world).is_target_health_stale);
    world.run(secs(30));
    assert!(health(&world).is_target_health_stale);
    world.run(secs(90));
    assert!(!health(&world).is_target_health_stale);
}

#[test]
fn lasting_refusal_is_reported_and_changes_nothing() {
    for (kind, expected) in [
        (FaultKind::Transient, None),
        (FaultKind::Permanent, Some(false)),
        (FaultKind::MissingGroup, Some(true)),
    ] {
        let is_group_missing =
            |world: &World| health(world).refusal.map(|refusal| refusal.is_group_missing);
        let mut world = serving(WITH_BALANCER, Some("a"));
        let process = world.process.clone();
        world.api_fault = kind;
        world.api_down_until = world.now + secs(300);
        world.run(secs(19));
        assert_eq!(is_group_missing(&world), None, "{kind:?}");
        world.run(secs(40));
        assert_eq!(is_group_missing(&world), expected, "{kind:?}");

        world.api_fault = FaultKind::Throttled;
        world.run(secs(60));
        assert_eq!(is_group_missing(&world), expected, "{kind:?}, then throttled");
        world.run(secs(200));
        assert_eq!(is_group_missing(&world), None, "{kind:?}, then answered");
        assert_eq!(world.process, process);
        assert!(world.report_names().is_empty(), "{:?}", world.report_names());
    }
}

#[test]
fn one_refusal_before_an_outage_does_not_last() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.api_fault = FaultKind::MissingGroup;
    world.api_down_until = world.now + secs(300);
    world.run(secs(15));
    world.api_fault = FaultKind::Transient;
    world.run(secs(120));
    assert_eq!(health(&world).refusal, None);
}
