//! If the host cannot run its checks, the step times out without blaming the release.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::{
    fleet::{Cause, Failure, Report},
    host::Process,
};

const NEVER_HEALTHY: Behaviour = Behaviour { healthy_after: None, ..HEALTHY };

fn run_to(phase: PhaseKind, behaviour: Behaviour) -> World {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", behaviour);
    world.change(Some("a"), Some("b"));
    let in_phase = |world: &World| world.host.sighting(world.now).phase == phase;
    assert!(world.run_until(secs(300), in_phase), "never reached {phase:?}");
    world
}

fn reported_failure(world: &World) -> Option<&Failure> {
    world.reports.iter().find_map(|report| match report {
        Report::Failed { failure, .. } => Some(failure),
        _ => None,
    })
}

fn assert_infrastructure_failure(world: &mut World, within: Duration, expected_text: &str) {
    let has_failed = |world: &World| reported_failure(world).is_some();
    let waits_for = |world: &World| world.host.sighting(world.now).waits_for;
    assert!(world.run_until(within, has_failed), "still waiting for {:?}", waits_for(world));
    let failure = reported_failure(world).unwrap();
    assert_eq!(failure.cause, Cause::Infrastructure, "{}", failure.reason);
    assert!(failure.reason.contains(expected_text), "{}", failure.reason);
}

#[test]
fn unrunnable_probe_times_out_the_soak() {
    let mut world = run_to(PhaseKind::Soaking, HEALTHY);
    world.keeper_is_unresponsive = true;
    let from = world.now;
    assert_infrastructure_failure(
        &mut world,
        secs(70),
        "the probe could not be made for 1m: observe through the keeper",
    );
    assert!(world.now.since(from) >= secs(55), "timed out early");
}

#[test]
fn briefly_unrunnable_probe_does_not_fail_the_soak() {
    let mut world = run_to(PhaseKind::Soaking, HEALTHY);
    for _ in 0..4 {
        world.keeper_is_unresponsive = true;
        world.run(secs(40));
        world.keeper_is_unresponsive = false;
        if world.run_until(secs(10), |world| world.report_count("changed") == 1) {
            return;
        }
    }
    panic!("{:?}", world.report_names());
}

#[test]
fn failed_probe_after_the_deadline_blames_the_release() {
    let mut world = run_to(PhaseKind::Probing, NEVER_HEALTHY);
    world.run(secs(58));
    world.keeper_is_unresponsive = true;
    // The deadline passes, but the outcome needs one more probe.
    world.run(secs(5));
    assert_eq!(reported_failure(&world), None, "the current health is unknown");
    world.keeper_is_unresponsive = false;
    assert!(
        world.run_until(secs(10), |world| reported_failure(world).is_some()),
        "{:?}",
        world.report_names()
    );
    let failure = reported_failure(&world).unwrap();
    assert_eq!(failure.cause, Cause::Release, "{}", failure.reason);
    assert!(failure.reason.ends_with("connection refused"), "{}", failure.reason);
}

#[test]
fn stale_probe_failures_do_not_blame_the_release() {
    let mut world = run_to(PhaseKind::Probing, NEVER_HEALTHY);
    world.run(secs(30));
    world.keeper_is_unresponsive = true;
    let before = world.effects;
    assert_infrastructure_failure(&mut world, secs(70), "the probe could not be made for 1m");
    assert!(
        world.effects - before < 100,
        "{} effects: retries must back off",
        world.effects - before
    );
}

#[test]
fn passed_probe_after_the_deadline_is_accepted() {
    let mut world =
        run_to(PhaseKind::Probing, Behaviour { healthy_after: Some(secs(59)), ..HEALTHY });
    world.run(secs(50));
    world.keeper_is_unresponsive = true;
    world.run(secs(15));
    world.keeper_is_unresponsive = false;
    assert!(
        world.run_until(secs(60), |world| world.report_count("changed") == 1),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn failing_observe_call_times_out() {
    for phase in [PhaseKind::Probing, PhaseKind::Joining, PhaseKind::Soaking] {
        let slow =
            Behaviour { healthy_after: Some(secs(5)), in_service_after: Some(secs(5)), ..HEALTHY };
        let mut world = run_to(phase, slow);
        world.supervisor_is_down = true;
        // The notification may be stale, and the query to confirm it fails.
        world.process = Process::Stopped;
        world.notify();
        assert_infrastructure_failure(
            &mut world,
            secs(70),
            "the supervisor did not say what runs for 1m: connect to",
        );
    }
}

#[test]
fn failing_stop_call_times_out() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.supervisor_is_down = true;
    world.change(Some("a"), Some("b"));
    let grace = Policy::default().stop_grace;
    assert_infrastructure_failure(
        &mut world,
        grace + secs(90),
        "connect to the keeper of web: too many open files",
    );
    assert!(
        world.run_until(secs(600), |world| world.report_count("stuck") == 1),
        "{:?}",
        world.report_names()
    );
    // Once the keeper responds again, the host completes the rollback by itself.
    world.supervisor_is_down = false;
    assert!(
        world.run_until(secs(120), |world| world.report_count("reverted") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!(world.running(), Some("a"));
}
