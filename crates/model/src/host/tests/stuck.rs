//! Hosts whose rollback failed. They wait only for an operator, or for the old release to recover.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::host::{Denied, FaultKind, ObservedFault, Phase, Process};

/// The error that leaves these hosts stuck.
const STUCK_REASON: &str = "run a: no such file";

/// A host that failed to start `a` in a rollback, and keeps retrying.
fn stuck(setup: Setup, a: Behaviour) -> World {
    stuck_with_errors(setup, a, vec![])
}

/// Like `stuck`, but the next attempts also fail, with the given errors.
fn stuck_with_errors(setup: Setup, a: Behaviour, again: Vec<Denied>) -> World {
    let mut world = serving(setup, Some("a"));
    world.set_behaviour("a", a);
    world.set_behaviour(
        "b",
        Behaviour { exits: Some((Duration::from_millis(100), 7)), healthy: None, ..HEALTHY },
    );
    world.change(Some("a"), Some("b"));
    let started = |world: &World| world.acts.iter().any(|act| act == "start b");
    assert!(world.run_until(secs(60), started), "{:?}", world.acts);
    let first = Denied::Exec { text: STUCK_REASON.into() };
    world.injected_errors = [first].into_iter().chain(again).map(|error| ("start", error)).collect();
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

fn step(world: &World) -> Option<crate::host::Step> {
    world.host.ledger().change.as_ref().and_then(|change| change.phase.step())
}

fn waits_for(world: &World) -> String {
    world.host.sighting(world.now).waits_for.unwrap_or_default()
}

fn assert_reverts(world: &mut World, case: &str) {
    let back = |world: &World| world.report_count("reverted") == 1;
    assert!(world.run_until(secs(60), back), "{case}: {}", waits_for(world));
    assert_eq!(world.running(), Some("a"), "{case}");
}

#[test]
fn stuck_host_waits_for_health_without_a_deadline() {
    let late = Behaviour { in_service: Some(secs(400)), ..HEALTHY };
    let slow = Behaviour { healthy: Some(secs(400)), ..HEALTHY };
    for (case, a, waits) in [
        ("the probe", slow, "the probe to pass"),
        ("the balancer", late, "the balancer to report it in service"),
    ] {
        let mut world = stuck(WITH_BALANCER, a);
        world.run(secs(300));
        assert_eq!((stuck_reason(&world), waits_for(&world).as_str()), (Some(STUCK_REASON), waits), "{case}");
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
    assert_eq!((stuck_reason(&world), waits_for(&world).as_str()), (Some(STUCK_REASON), "the probe to pass"));
    assert!(world.host.sighting(world.now).since >= secs(290));
    world.keeper_is_unresponsive = false;
    assert_reverts(&mut world, "the probe is made again");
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
    world.set_behaviour("b", Behaviour { in_service: None, ..HEALTHY });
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
    assert_eq!(step(&world), Some(crate::host::Step::Stopping));
    let since = world.host.sighting(world.now).since;
    assert!(since >= secs(500), "the wait was restarted: {since:?}");
    world.supervisor_is_down = false;
    assert!(world.run_until(secs(60), |world| world.running().is_none()), "{}", waits_for(&world));
}

#[test]
fn lost_process_restarts_and_keeps_the_stuck_reason() {
    let mut world = stuck_with_errors(WITH_BALANCER, HEALTHY, vec![Denied::Fault(fault())]);
    world.clear_history();
    assert!(world.run_until(secs(30), |world| world.acts == ["start a"]), "{:?}", world.acts);
    world.process = Process::Stopped;
    world.notify();
    assert!(world.run_until(secs(30), |world| world.acts == ["start a", "start a"]), "{:?}", world.acts);
    assert_eq!(stuck_reason(&world), Some(STUCK_REASON));
    assert_reverts(&mut world, "started twice");
}

#[test]
fn exit_during_soak_returns_to_probing() {
    let mut world = stuck(WITH_BALANCER, HEALTHY);
    let is_soaking = |world: &World| step(world) == Some(crate::host::Step::Soaking);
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
fn stuck_host_keeps_soaking_through_freezes() {
    let mut world = stuck(NO_CHECKS, HEALTHY);
    let is_soaking = |world: &World| step(world) == Some(crate::host::Step::Soaking);
    assert!(world.run_until(secs(30), is_soaking), "{}", waits_for(&world));
    for _ in 0..30 {
        world.freeze(secs(10), secs(0));
        world.run(Duration::from_millis(100));
    }
    assert!(
        is_soaking(&world) && stuck_reason(&world) == Some(STUCK_REASON),
        "{}: {:?}",
        waits_for(&world),
        stuck_reason(&world)
    );
    assert_reverts(&mut world, "frozen again and again");
}

#[test]
fn new_grant_during_a_join_deregisters_first() {
    // The registration was requested but has not taken effect, so the balancer still reports the target as absent.
    for waits in [0, 200] {
        let mut world = stuck(WITH_BALANCER, HEALTHY);
        let joins = |world: &World| world.acts.last().is_some_and(|act| act == "join");
        assert!(world.run_until(secs(60), joins), "{:?}", world.acts);
        world.run(Duration::from_millis(waits));
        world.registration = super::balancer::Registration::Absent;
        world.clear_history();
        world.grant(grant(9, Some("a"), Some("c")));
        let stops = |world: &World| world.acts.iter().any(|act| act == "stop");
        assert!(world.run_until(secs(60), stops), "{:?}", world.acts);
        assert_eq!(world.acts, ["leave", "stop"], "after {waits} ms");
    }
}

#[test]
fn lost_fallback_release_is_refetched() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour(
        "b",
        Behaviour { exits: Some((Duration::from_millis(100), 7)), healthy: None, ..HEALTHY },
    );
    world.change(Some("a"), Some("b"));
    world.assignment.stage.clear();
    world.assign();
    let started = |world: &World| world.acts.iter().any(|act| act == "start b");
    assert!(world.run_until(secs(60), started), "{:?}", world.acts);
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
    // After a reboot, with the fleet and the balancer unreachable (promise P8: the service outlives the agent).
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.partitioned = true;
    world.api_down_until = world.now + secs(600);
    world.staged.clear();
    world.reboot();
    let back = |world: &World| world.running() == Some("a");
    assert!(world.run_until(secs(60), back), "after a reboot: {}", waits_for(&world));
}
