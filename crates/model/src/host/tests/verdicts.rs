//! Step outcomes for unhealthy services, replaced processes and expired deadlines.

use super::{
    process::{Behaviour, HEALTHY, running},
    *,
};
use crate::{
    Incarnation,
    fleet::{Cause, Failure, Report},
    host::{Denied, Exit, FaultKind, MigrationProgress, ObservedFault, Process},
};

const UNHEALTHY: Behaviour = Behaviour { healthy_after: None, ..HEALTHY };

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

fn run_to(setup: Setup, phase: PhaseKind) -> World {
    let mut world = serving(setup, Some("a"));
    world.change(Some("a"), Some("b"));
    let in_phase = |world: &World| world.host.sighting(world.now).phase == phase;
    assert!(world.run_until(secs(300), in_phase), "never reached {phase:?}");
    world
}

fn failure(world: &World) -> Option<&Failure> {
    world.reports.iter().find_map(|report| match report {
        Report::Failed { failure, .. } => Some(failure),
        _ => None,
    })
}

fn waits_for(world: &World) -> String {
    world.host.sighting(world.now).waits_for.unwrap_or_default()
}

#[test]
fn probe_failure_during_soak_fails_the_release() {
    for after_ms in [500, 3_500] {
        let mut world = run_to(PROBE_ONLY, PhaseKind::Soaking);
        world.run(Duration::from_millis(after_ms));
        world.set_behaviour("b", UNHEALTHY);
        assert!(world.run_until(secs(60), is_settled), "{}", waits_for(&world));
        let failure = failure(&world).expect("a failure should be reported");
        assert_eq!(
            (failure.phase, failure.cause),
            (PhaseKind::Soaking, Cause::Release),
            "{after_ms}"
        );
        assert_eq!(
            failure.reason,
            "the probe failed again after it had passed: connection refused"
        );
        assert_eq!(world.running(), Some("a"));
    }
}

#[test]
fn foreign_process_does_not_blame_the_release() {
    let exited = |id: &str, process_fence| Process::Exited {
        release: release(id).id,
        fence: process_fence,
        exit: Exit::Code(3),
        restarts: 0,
        note: None,
    };
    for (at, other) in [
        running(release("c").id, fence(5), 77, 0),
        running(release("b").id, fence(4), 77, 0),
        exited("c", fence(5)),
        exited("b", fence(4)),
    ]
    .into_iter()
    .enumerate()
    {
        let mut world = run_to(WITH_BALANCER, PhaseKind::Joining);
        world.process = other;
        world.keep_running = false;
        world.notify();
        assert!(
            world.run_until(secs(5), |world| failure(world).is_some()),
            "{at}: {}",
            waits_for(&world)
        );
        let failure = failure(&world).unwrap();
        assert_eq!(
            (failure.cause, failure.reason.as_str()),
            (Cause::Infrastructure, "the supervisor no longer runs it")
        );
    }
}

#[test]
fn exit_before_the_start_reply_fails_in_starting() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.verify_ms = 30;
    world.set_behaviour(
        "b",
        Behaviour { exits_after: Some((Duration::from_millis(5), 7)), ..UNHEALTHY },
    );
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(60), |world| failure(world).is_some()), "{}", waits_for(&world));
    let failed = failure(&world).unwrap();
    assert_eq!((failed.phase, failed.cause), (PhaseKind::Starting, Cause::Release));
    assert_eq!(failed.reason, "exited with code 7");
}

#[test]
fn failing_start_call_times_out() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let error = || {
        Denied::Fault(ObservedFault {
            kind: FaultKind::Transient,
            text: "ask the keeper: no".into(),
        })
    };
    world.injected_errors = (0..200).map(|_| ("start", error())).collect();
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(90), |world| failure(world).is_some()), "{}", waits_for(&world));
    let failed = failure(&world).unwrap();
    assert_eq!((failed.phase, failed.cause), (PhaseKind::Starting, Cause::Infrastructure));
    assert_eq!(failed.reason, "not started within 1m: ask the keeper: no");
}

/// A stuck host whose keeper has just lost its process.
fn stuck_without_its_process() -> World {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.behaviours = [("a".into(), UNHEALTHY), ("b".into(), UNHEALTHY)].into();
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(300), |world| world.report_count("stuck") == 1));
    world.run(secs(10));
    world.set_behaviour("a", HEALTHY);
    world.process = Process::Stopped;
    world.clear_history();
    world.notify();
    world
}

#[test]
fn stuck_host_restarts_a_lost_process() {
    let mut world = stuck_without_its_process();
    assert!(world.run_until(secs(30), is_settled), "{}", waits_for(&world));
    assert_eq!(
        (world.actions.clone(), world.running()),
        (vec!["start a".into(), "join".into()], Some("a"))
    );
}

#[test]
fn stuck_host_restarts_a_process_lost_twice() {
    let mut world = stuck_without_its_process();
    assert!(world.run_until(secs(30), |world| world.actions == ["start a"]), "{:?}", world.actions);
    world.process = Process::Stopped;
    world.notify();
    assert!(world.run_until(secs(30), is_settled), "{}", waits_for(&world));
    assert_eq!(
        (world.actions.clone(), world.running()),
        (vec!["start a".into(), "start a".into(), "join".into()], Some("a"))
    );
}

#[test]
fn status_shows_why_the_rollback_failed() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let change_grant = ChangeGrant { fallback: false, ..grant(5, Some("a"), Some("b")) };
    world.set_behaviour(
        "b",
        Behaviour { exits_after: Some((Duration::from_millis(100), 7)), ..HEALTHY },
    );
    world.grant(change_grant);
    assert!(world.run_until(secs(60), |world| world.report_count("stuck") == 1));
    world.run(secs(5));
    let status_error = world.host.sighting(world.now).problem;
    assert_eq!(status_error.as_deref(), Some("rollback failed: exited with code 7"));
}

#[test]
fn status_shows_the_remaining_soak_time() {
    let mut world = run_to(WITH_BALANCER, PhaseKind::Soaking);
    assert_eq!(waits_for(&world), "the soak to end, up to 5s left");
    world.run(Duration::from_millis(700));
    assert_eq!(waits_for(&world), "the soak to end, up to 5s left", "4.3 s rounds up");
    world.run(Duration::from_millis(3_500));
    world.unhealthy_until = world.now + Duration::from_millis(1_700);
    world.run(Duration::from_millis(1_200));
    assert_eq!(waits_for(&world), "the balancer to report it in service");
    assert_eq!(world.report_count("changed"), 0);
}

#[test]
fn rebooted_host_is_out_until_healthy() {
    for setup in [WITH_BALANCER, PROBE_ONLY] {
        let mut world = serving(setup, Some("a"));
        world.set_behaviour(
            "a",
            Behaviour {
                healthy_after: Some(secs(30)),
                in_service_after: Some(secs(30)),
                ..HEALTHY
            },
        );
        world.run(secs(5));
        world.registration = super::balancer::Registration::Absent;
        world.reboot();
        let recovery_secs = if setup.has_balancer { 60 } else { 30 };
        world.run(secs(recovery_secs - 2));
        let sighting = world.host.sighting(world.now);
        assert_eq!(sighting.availability, Availability::Out, "{setup:?}");
        assert_eq!(sighting.waits_for.as_deref(), Some("its return to service"), "{setup:?}");
        world.run(secs(20));
        assert_eq!(world.host.sighting(world.now).availability, Availability::In, "{setup:?}");
    }
}

#[test]
fn stall_resets_health_readings() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.run(secs(12));
    assert!(world.host.wait.probe_passes > 0 && world.host.wait.health_query_ok);
    world.stall(secs(60), secs(0));
    world.feed(crate::host::Event::DeadlinePassed);
    let wait = &world.host.wait;
    assert_eq!(
        (wait.probe_passes, wait.probe_failures, wait.readings, wait.not_in_service),
        (0, 0, 0, 0)
    );
    assert!(!wait.health_query_ok && wait.read_at.is_none() && wait.probed_at.is_none());
}

#[test]
fn probe_sent_before_a_stall_is_ignored() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    assert!(world.run_until(secs(5), |world| world.host.calls.probe.is_in_flight()));
    world.set_behaviour("a", UNHEALTHY);
    world.stall(secs(60), secs(0));
    world.run(Duration::from_millis(500));
    assert_eq!(world.host.wait.probe_passes, 0);
    assert_ne!(world.host.wait.probed_at, None, "a new probe ran");
}

/// The balancer reports the host as unhealthy some time after a stall. That pauses the soak, but
/// does not fail it.
#[test]
fn soak_pauses_while_unhealthy_after_a_stall() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.assignment.policy.soak = secs(60);
    world.change(Some("a"), Some("b"));
    let is_soaking = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Soaking;
    assert!(world.run_until(secs(60), is_soaking));
    world.run(secs(1));
    world.stall(secs(10), secs(0));
    world.run(secs(3));
    world.unhealthy_until = world.now + secs(40);
    world.run(secs(77));
    assert_eq!(
        (world.report_count("changed"), world.report_count("failed")),
        (0, 0),
        "{:?}",
        world.report_names()
    );
    assert!(world.run_until(secs(30), is_settled), "{}", waits_for(&world));
    assert_eq!(world.running(), Some("b"));
}

#[test]
fn headless_soak_resumes_after_a_stall() {
    for setup in [PROBE_ONLY, NO_CHECKS] {
        let mut world = run_to(setup, PhaseKind::Soaking);
        world.run(secs(1));
        world.stall(secs(10), secs(0));
        assert!(world.run_until(secs(10), is_settled), "{setup:?}: {}", waits_for(&world));
        assert_eq!((world.report_count("failed"), world.running()), (0, Some("b")), "{setup:?}");
    }
}

/// Without a service to monitor, no other timer wakes the machine.
#[test]
fn idle_host_wakes_for_retries() {
    let mut world = serving(WITH_BALANCER, None);
    world.stage_faults = 1;
    world.assignment.stage = vec![release("x")];
    world.assign();
    assert!(
        world.run_until(secs(20), |world| world.report_count("staged x") == 1),
        "{:?}",
        world.report_names()
    );

    let mut world = serving(WITH_BALANCER, None);
    world.refuses_start = true;
    world.change(None, Some("b")).run(secs(1));
    world.refuses_start = false;
    assert!(
        world.run_until(secs(10), |world| !world.actions.is_empty()),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn change_collects_only_unneeded_releases() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    for id in ["old", "kept", "wanted"] {
        world.staged.insert(release(id).id);
    }
    world.assignment.keep = [release("kept").id].into();
    world.assignment.stage = vec![release("wanted")];
    world.migrate("c", 3);
    world.run(secs(2));
    world.end_migration(Exit::Code(0));
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled));
    world.run(secs(2));
    let ids = |ids: &[&str]| ids.iter().map(|id| release(id).id).collect::<BTreeSet<_>>();
    assert_eq!(
        world.staged,
        ids(&["b", "c", "kept", "wanted"]),
        "the previous release is kept only if the fleet lists it"
    );
    assert_eq!(world.host.sighting(world.now).staged, world.staged);
    world.assignment.stage.push(release("next"));
    world.assign();
    assert!(
        world.run_until(secs(5), |world| world.report_count("staged next") == 1),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn ledger_returns_the_newest_incarnation() {
    let fence_in =
        |incarnation| Fence { incarnation: Incarnation(incarnation), revision: Revision(1) };
    let mut ledger = Ledger::default();
    assert_eq!(ledger.newest_incarnation(), None);
    ledger.fence = Some(fence_in(2));
    assert_eq!(ledger.newest_incarnation(), Some(Incarnation(2)));
    ledger.migration = Some(crate::host::MigrationEntry {
        fence: fence_in(4),
        release: release("b"),
        state: MigrationProgress::Ended,
        elapsed: secs(0),
        stalls: crate::host::Stalls::default(),
    });
    assert_eq!(ledger.newest_incarnation(), Some(Incarnation(4)));
}

#[test]
fn two_unhealthy_readings_put_a_host_out() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.run(secs(5));
    world.unhealthy_until = world.now + secs(100);
    assert!(
        world.run_until(secs(13), |world| world.report_names() == ["out"]),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn only_a_lasting_outage_fails_the_soak() {
    // The outage is too short to be detected as a stall, and the balancer is slow to report the
    // recovery.
    for outage_ms in [1_000, 2_500, 4_500] {
        let mut world = run_to(WITH_BALANCER, PhaseKind::Soaking);
        world.run(secs(1));
        world.unhealthy_until = world.now + Duration::from_millis(outage_ms);
        let recovered_at = world.unhealthy_until;
        assert!(world.run_until(secs(60), is_settled), "{outage_ms} ms: {}", waits_for(&world));
        assert_eq!(
            (world.report_count("changed"), world.report_count("failed")),
            (1, 0),
            "{outage_ms} ms"
        );
        assert!(recovered_at + secs(2) <= world.now, "{outage_ms} ms: the outage counted as soak");
    }
    let mut world = run_to(WITH_BALANCER, PhaseKind::Soaking);
    world.unhealthy_until = world.now + secs(3_600);
    assert!(world.run_until(secs(10), |world| failure(world).is_some()), "{}", waits_for(&world));
    let failed = failure(&world).unwrap();
    assert_eq!(failed.cause, Cause::Release);
    assert!(
        failed.reason.starts_with("left service while soaking: the balancer says"),
        "{}",
        failed.reason
    );
}

#[test]
fn flapping_host_eventually_fails_the_soak() {
    let mut world = run_to(WITH_BALANCER, PhaseKind::Soaking);
    world.assignment.policy.soak = secs(60);
    world.assign();
    for round in 0.. {
        assert!(round < 40, "the soak did not end: {}", waits_for(&world));
        world.unhealthy_until = world.now + secs(4);
        if world.run_until(secs(5), |world| failure(world).is_some()) {
            break;
        }
    }
    assert_eq!(failure(&world).unwrap().cause, Cause::Release);
}
