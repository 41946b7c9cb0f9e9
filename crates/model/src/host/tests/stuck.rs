//! Hosts whose rollback failed. They wait only for an operator, or for the old release to recover.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::host::{Denied, FaultKind, ObservedFault, Phase, Process};

/// The error that leaves these hosts stuck.
const STUCK_REASON: &str = "run a: no such file";

/// A host that failed to start `a` in a rollback, and keeps retrying.
fn stuck(setup: Setup, behaviour: Behaviour) -> World {
    stuck_with_errors(setup, behaviour, vec![])
}

/// Like `stuck`, but the next attempts also fail, with the given errors.
fn stuck_with_errors(setup: Setup, behaviour: Behaviour, later_errors: Vec<Denied>) -> World {
    let mut world = serving(setup, Some("a"));
    world.set_behaviour("a", behaviour);
    world.set_behaviour(
        "b",
        Behaviour {
            exits_after: Some((Duration::from_millis(100), 7)),
            healthy_after: None,
            ..HEALTHY
        },
    );
    world.change(Some("a"), Some("b"));
    let started = |world: &World| world.actions.iter().any(|action| action == "start b");
    assert!(world.run_until(secs(60), started), "{:?}", world.actions);
    let first = Denied::Exec { text: STUCK_REASON.into() };
    world.injected_errors =
        [first].into_iter().chain(later_errors).map(|error| ("start", error)).collect();
    assert!(
        world.run_until(secs(60), |world| world.report_count("stuck") == 1),
        "{:?}",
        world.report_names()
    );
    world
}

fn fault() -> ObservedFault {
    ObservedFault { kind: FaultKind::Transient, text: "ask the keeper: no".into() }
}

fn stuck_reason(world: &World) -> Option<&str> {
    match &world.host.ledger().change.as_ref()?.phase {
        Phase::Stuck { failure, .. } => Some(&failure.reason),
        _ => None,
    }
}

fn step(world: &World) -> Option<crate::host::ChangeStep> {
    world.host.ledger().change.as_ref().and_then(|change| change.phase.step())
}

fn waits_for(world: &World) -> String {
    world.host.sighting(world.now).waits_for.unwrap_or_default()
}

fn assert_reverts(world: &mut World, case: &str) {
    let has_reverted = |world: &World| world.report_count("reverted") == 1;
    assert!(world.run_until(secs(60), has_reverted), "{case}: {}", waits_for(world));
    assert_eq!(world.running(), Some("a"), "{case}");
}

#[test]
fn stuck_host_waits_for_health_without_a_deadline() {
    let late = Behaviour { in_service_after: Some(secs(400)), ..HEALTHY };
    let slow = Behaviour { healthy_after: Some(secs(400)), ..HEALTHY };
    for (case, behaviour, expected) in [
        ("the probe", slow, "the probe to pass"),
        ("the balancer", late, "the balancer to report it in service"),
    ] {
        let mut world = stuck(WITH_BALANCER, behaviour);
        world.run(secs(300));
        assert_eq!(
            (stuck_reason(&world), waits_for(&world).as_str()),
            (Some(STUCK_REASON), expected),
            "{case}"
        );
        let since = world.host.sighting(world.now).since;
        assert!(since >= secs(290), "{case}: the wait was restarted: {since:?}");
        world.run(secs(100));
        assert_reverts(&mut world, case);
    }
}

#[test]
fn stuck_host_waits_for_an_unrunnable_probe() {
    let mut world = stuck(WITH_BALANCER, HEALTHY);
    world.keeper_is_unresponsive = true;
    world.run(secs(300));
    assert_eq!(
        (stuck_reason(&world), waits_for(&world).as_str()),
        (Some(STUCK_REASON), "the probe to pass")
    );
    assert!(world.host.sighting(world.now).since >= secs(290));
    world.keeper_is_unresponsive = false;
    assert_reverts(&mut world, "the probe can run again");
}

#[test]
fn stuck_host_retries_the_start_with_backoff() {
    for (error, min_tries) in
        [(Denied::Fault(fault()), 40), (Denied::Exec { text: "run a: again".into() }, 8)]
    {
        let mut world = stuck_with_errors(WITH_BALANCER, HEALTHY, vec![error.clone(); 500]);
        world.run(secs(300));
        assert_eq!(stuck_reason(&world), Some(STUCK_REASON), "{error:?}");
        let tries = 500 - world.injected_errors.len();
        assert!(min_tries <= tries && tries < 100, "{error:?}: {tries} times");
        world.injected_errors.clear();
        assert_reverts(&mut world, "it can be started");
    }
}

#[test]
fn stuck_host_without_fallback_retries_the_stop() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { in_service_after: None, ..HEALTHY });
    world.grant(ChangeGrant { fallback: false, ..grant(5, Some("a"), Some("b")) });
    assert!(
        world.run_until(secs(300), |world| world.report_count("stuck") == 1),
        "{:?}",
        world.report_names()
    );
    let first = stuck_reason(&world).map(str::to_owned);
    world.supervisor_is_down = true;
    world.run(secs(600));
    assert_eq!((stuck_reason(&world).map(str::to_owned), world.running()), (first, Some("b")));
    assert_eq!(step(&world), Some(crate::host::ChangeStep::Stopping));
    let since = world.host.sighting(world.now).since;
    assert!(since >= secs(500), "the wait was restarted: {since:?}");
    world.supervisor_is_down = false;
    assert!(world.run_until(secs(60), |world| world.running().is_none()), "{}", waits_for(&world));
}

#[test]
fn lost_process_restarts_and_keeps_the_stuck_reason() {
    let mut world = stuck_with_errors(WITH_BALANCER, HEALTHY, vec![Denied::Fault(fault())]);
    world.clear_history();
    assert!(world.run_until(secs(30), |world| world.actions == ["start a"]), "{:?}", world.actions);
    world.process = Process::Stopped;
    world.notify();
    assert!(
        world.run_until(secs(30), |world| world.actions == ["start a", "start a"]),
        "{:?}",
        world.actions
    );
    assert_eq!(stuck_reason(&world), Some(STUCK_REASON));
    assert_reverts(&mut world, "started twice");
}

#[test]
fn exit_during_soak_returns_to_probing() {
    let mut world = stuck(WITH_BALANCER, HEALTHY);
    let is_soaking = |world: &World| step(world) == Some(crate::host::ChangeStep::Soaking);
    assert!(world.run_until(secs(30), is_soaking), "{}", waits_for(&world));
    world.run(secs(3));
    world.exit_now();
    let exited_at = world.now;
    assert!(world.run_until(secs(2), |world| !is_soaking(world)), "{}", waits_for(&world));
    assert_reverts(&mut world, "after one exit");
    assert!(
        exited_at + Policy::default().soak <= world.now,
        "it soaked for {:?}",
        world.now.since(exited_at)
    );
}

#[test]
fn stuck_host_keeps_soaking_through_stalls() {
    let mut world = stuck(NO_CHECKS, HEALTHY);
    let is_soaking = |world: &World| step(world) == Some(crate::host::ChangeStep::Soaking);
    assert!(world.run_until(secs(30), is_soaking), "{}", waits_for(&world));
    for _ in 0..30 {
        world.stall(secs(10), secs(0));
        world.run(Duration::from_millis(100));
    }
    assert!(
        is_soaking(&world) && stuck_reason(&world) == Some(STUCK_REASON),
        "{}: {:?}",
        waits_for(&world),
        stuck_reason(&world)
    );
    assert_reverts(&mut world, "stalled repeatedly");
}

#[test]
fn new_grant_during_a_join_deregisters_first() {
    // The registration was requested but has not taken effect, so the balancer still reports the
    // target as absent.
    for delay_ms in [0, 200] {
        let mut world = stuck(WITH_BALANCER, HEALTHY);
        let has_joined =
            |world: &World| world.actions.last().is_some_and(|action| action == "join");
        assert!(world.run_until(secs(60), has_joined), "{:?}", world.actions);
        world.run(Duration::from_millis(delay_ms));
        world.registration = super::balancer::Registration::Absent;
        world.clear_history();
        world.grant(grant(9, Some("a"), Some("c")));
        let has_stopped = |world: &World| world.actions.iter().any(|action| action == "stop");
        assert!(world.run_until(secs(60), has_stopped), "{:?}", world.actions);
        assert_eq!(world.actions, ["leave", "stop"], "after {delay_ms} ms");
    }
}

#[test]
fn lost_fallback_release_is_refetched() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour(
        "b",
        Behaviour {
            exits_after: Some((Duration::from_millis(100), 7)),
            healthy_after: None,
            ..HEALTHY
        },
    );
    world.change(Some("a"), Some("b"));
    world.assignment.stage.clear();
    world.assign();
    let started = |world: &World| world.actions.iter().any(|action| action == "start b");
    assert!(world.run_until(secs(60), started), "{:?}", world.actions);
    world.staged.remove(&release("a").id);
    assert!(
        world.run_until(secs(60), |world| world.report_count("failed") == 1),
        "{:?}",
        world.report_names()
    );
    world.assignment.stage = vec![release("c")];
    world.assign();
    world.run(Duration::from_millis(100));
    let first = world.host.required_releases().next().map(|release| release.id.as_str());
    assert_eq!(first, Some("a"), "the fallback is fetched first");
    assert_reverts(&mut world, "in the middle of a change");
    // After a reboot, with the fleet and the balancer unreachable (promise P8: the service outlives
    // the agent).
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.partitioned = true;
    world.api_down_until = world.now + secs(600);
    world.staged.clear();
    world.reboot();
    let has_reverted = |world: &World| world.running() == Some("a");
    assert!(world.run_until(secs(60), has_reverted), "after a reboot: {}", waits_for(&world));
}
