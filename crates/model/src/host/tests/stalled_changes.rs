//! Stalls during a change: the whole host or only the agent stops running for a while.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::fleet::{Cause, MigrationEnd, Report};

/// Runs a change to `phase`, stalls the agent for `length`, and runs the change to its end.
fn run_with_stall(phase: PhaseKind, length: Duration, behaviour: Behaviour) -> World {
    let mut world = run_to(phase, behaviour);
    world.now = world.now + length;
    run_to_end(&mut world);
    world
}

/// A change that has just entered `phase`.
fn run_to(phase: PhaseKind, behaviour: Behaviour) -> World {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", behaviour);
    world.change(Some("a"), Some("b"));
    let in_phase = |world: &World| world.host.sighting(world.now).phase == phase;
    assert!(world.run_until(secs(300), in_phase), "never reached {phase:?}");
    world
}

pub(super) fn run_to_end(world: &mut World) {
    assert!(
        world.run_until(secs(900), |world| world.host.ledger().change.is_none()),
        "the change did not end"
    );
}

pub(super) fn assert_changed(world: &World, case: &str) {
    assert_eq!(
        world.actions,
        ["leave", "stop", "start b", "join"],
        "{case}: {:?}",
        world.report_names()
    );
    assert_eq!(world.report_count("changed"), 1, "{case}: {:?}", world.report_names());
}

/// The cause of the first reported failure.
pub(super) fn failure_cause(world: &World) -> Cause {
    let failure = world.reports.iter().find_map(|report| match report {
        Report::Failed { failure, .. } => Some(failure.cause),
        _ => None,
    });
    failure.expect("a failure should be reported")
}

#[test]
fn deadline_during_a_stall_does_not_fail_the_change() {
    let phases = [
        PhaseKind::Draining,
        PhaseKind::Stopping,
        PhaseKind::Starting,
        PhaseKind::Probing,
        PhaseKind::Joining,
        PhaseKind::Soaking,
    ];
    for phase in phases {
        for length in [1, 10, 59, 61, 400, 3_600] {
            assert_changed(
                &run_with_stall(phase, secs(length), HEALTHY),
                &format!("{phase:?} for {length} s"),
            );
        }
    }
}

#[test]
fn stall_renews_the_health_deadline() {
    // The service needs 50 s of its 60 s deadline to become healthy, and stalls after 40 s.
    let slow = Behaviour { healthy_after: Some(secs(50)), ..HEALTHY };
    for length in [10, 61, 3_600] {
        let mut world = run_to(PhaseKind::Probing, slow);
        world.run(secs(40));
        world.stall(secs(length), secs(0));
        let started = world.now;
        run_to_end(&mut world);
        assert_changed(&world, &format!("stalled for {length} s"));
        assert!(started + secs(10) <= world.now);
    }
}

#[test]
fn balancer_lag_after_a_stall_is_tolerated() {
    // In the `Joining` case, the stall comes 100 s into the join deadline of 120 s.
    let slow = Behaviour { in_service_after: Some(secs(110)), ..HEALTHY };
    for (phase, behaviour, delay_secs) in [
        (PhaseKind::Joining, slow, 100),
        (PhaseKind::Soaking, HEALTHY, 3),
        (PhaseKind::Soaking, HEALTHY, 0),
    ] {
        for length in [10, 3_600] {
            for unhealthy_secs in [10, 60, 110] {
                let mut world = run_to(phase, behaviour);
                world.run(secs(delay_secs));
                world.stall(secs(length), secs(unhealthy_secs));
                run_to_end(&mut world);
                let case =
                    format!("{phase:?} for {length} s, unhealthy for {unhealthy_secs} s more");
                assert_changed(&world, &case);
                let healthy_at = world.unhealthy_until;
                assert!(
                    healthy_at + secs(2) <= world.now,
                    "{case}: unhealthy time counted as soak"
                );
            }
        }
    }
}

#[test]
fn bad_release_still_fails_after_a_stall() {
    let never_healthy = Behaviour { healthy_after: None, ..HEALTHY };
    for length in [1, 61, 3_600] {
        let world = run_with_stall(PhaseKind::Probing, secs(length), never_healthy);
        assert_eq!(world.running(), Some("a"));
        assert_eq!(
            (world.report_count("failed"), failure_cause(&world)),
            (1, Cause::Release),
            "{:?}",
            world.report_names()
        );
    }
    for phase in [PhaseKind::Joining, PhaseKind::Soaking] {
        let mut world = run_to(phase, HEALTHY);
        world.stall(secs(60), secs(3_600));
        assert!(
            world.run_until(secs(150), |world| world.report_count("failed") == 1),
            "{:?}",
            world.report_names()
        );
        assert_eq!(failure_cause(&world), Cause::Release, "{phase:?}");
    }
    let mut world = run_to(PhaseKind::Soaking, HEALTHY);
    world.stall(secs(60), secs(0));
    world.set_behaviour("b", never_healthy);
    assert!(
        world.run_until(secs(90), |world| world.report_count("failed") == 1),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn soak_resumes_after_every_stall() {
    let mut world = run_to(PhaseKind::Soaking, HEALTHY);
    let mut awake = secs(0);
    let mut status = String::new();
    while world.host.ledger().change.is_some() {
        // The host runs for 1.5 s at a time and is unhealthy for the first 0.1 s. It polls the
        // balancer twice a second.
        assert!(awake < secs(15), "the soak did not end: {status}");
        world.stall(secs(30), Duration::from_millis(100));
        world.run(Duration::from_millis(1_500));
        awake += Duration::from_millis(1_500);
        status = world.host.sighting(world.now).waits_for.unwrap_or(status);
    }
    assert!(Policy::default().soak <= awake, "only time in service counts: {awake:?}");
    assert_changed(&world, "stalled again and again");
    assert!(status.contains("the soak to end"), "{status}");
    assert!(status.contains(" times meanwhile, for "), "{status}");
}

#[test]
fn repeated_stalls_time_out_as_infrastructure_failure() {
    // The host runs for 50 s of every 80 s, so it never reaches the 60 s deadline between two
    // stalls.
    let never_healthy = Behaviour { healthy_after: Some(secs(100_000)), ..HEALTHY };
    let mut world = run_to(PhaseKind::Probing, never_healthy);
    for round in 0.. {
        assert!(round < 20, "the wait did not end");
        world.stall(secs(30), secs(0));
        if world.run_until(secs(50), |world| world.report_count("failed") == 1) {
            break;
        }
    }
    assert_eq!(failure_cause(&world), Cause::Infrastructure);
}

#[test]
fn every_wait_ends_despite_constant_stalls() {
    // The host runs for 1 s of every 11 s, with and without agent restarts.
    let never_healthy = Behaviour { healthy_after: Some(secs(100_000)), ..HEALTHY };
    let never_in_service = Behaviour { in_service_after: Some(secs(100_000)), ..HEALTHY };
    let cases = [
        (PhaseKind::Draining, HEALTHY),
        (PhaseKind::Probing, never_healthy),
        (PhaseKind::Joining, never_in_service),
    ];
    for (phase, behaviour) in cases {
        for restarts in [false, true] {
            let mut world = run_to(phase, behaviour);
            world.drain = secs(100_000);
            let from = world.now;
            let mut round = 0_u32;
            while world.host.sighting(world.now).phase == phase {
                round += 1;
                assert!(
                    round < 60,
                    "{phase:?}: the wait did not end: {:?}",
                    world.host.sighting(world.now)
                );
                world.stall(secs(10), secs(5));
                world.run(secs(1));
                if restarts && round.is_multiple_of(3) {
                    world.crash();
                    world.run(Duration::from_millis(100));
                }
            }
            assert!(world.now.since(from) >= secs(60), "{phase:?}: timed out early");
            if phase != PhaseKind::Draining {
                assert_eq!(failure_cause(&world), Cause::Infrastructure, "{phase:?}");
            }
        }
    }
}

#[test]
fn starved_soak_is_an_infrastructure_failure() {
    // The balancer reports the host as unhealthy whenever it is not stalled.
    let mut world = run_to(PhaseKind::Soaking, HEALTHY);
    for round in 0.. {
        assert!(round < 100, "the soak did not end: {:?}", world.host.sighting(world.now));
        world.stall(secs(10), secs(5));
        if world.run_until(secs(1), |world| world.report_count("failed") == 1) {
            break;
        }
    }
    assert_eq!(failure_cause(&world), Cause::Infrastructure);
    assert_eq!(world.report_count("changed"), 0);
}

#[test]
fn stalled_time_does_not_count_as_soak() {
    let mut world = run_to(PhaseKind::Soaking, HEALTHY);
    let mut awake = secs(0);
    while world.report_count("changed") == 0 {
        assert!(awake < secs(60), "{:?}", world.host.sighting(world.now));
        world.stall(secs(8), secs(0));
        world.run(Duration::from_millis(700));
        awake += Duration::from_millis(700);
    }
    assert!(Policy::default().soak <= awake, "{awake:?}");
}

#[test]
fn stalled_time_does_not_count_as_settling() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.assignment.policy.settle = secs(30);
    world.assign();
    world.change(Some("a"), Some("b"));
    let is_settling = |world: &World| {
        let change = world.host.ledger().change.as_ref();
        change.is_some_and(|change| change.phase.step() == Some(crate::host::ChangeStep::Settling))
    };
    assert!(world.run_until(secs(60), is_settling), "never reached Settling");
    for _ in 0..10 {
        world.now = world.now + secs(9);
        world.run(secs(1));
    }
    assert_eq!(world.actions, ["leave"], "only 10 s of the 30 s settle time should have counted");
    run_to_end(&mut world);
    assert_changed(&world, "after it has settled");
}

#[test]
fn exit_in_grace_period_does_not_blame_the_release() {
    let slow = Behaviour { healthy_after: Some(secs(50)), ..HEALTHY };
    let slow_to_join = Behaviour { in_service_after: Some(secs(100)), ..HEALTHY };
    let has_failed = |world: &World| world.report_count("failed") == 1;
    for (phase, behaviour) in [
        (PhaseKind::Probing, slow),
        (PhaseKind::Joining, slow_to_join),
        (PhaseKind::Soaking, HEALTHY),
    ] {
        let mut world = run_to(phase, behaviour);
        world.stall(secs(30), secs(0));
        world.run(secs(1));
        world.exit_now();
        assert!(world.run_until(secs(5), has_failed), "{phase:?}: {:?}", world.report_names());
        assert_eq!(failure_cause(&world), Cause::Infrastructure, "{phase:?}");
    }
    // An exit after the grace period counts against the release.
    let mut world = run_to(PhaseKind::Joining, slow_to_join);
    world.stall(secs(30), secs(0));
    world.run(secs(70));
    world.exit_now();
    assert!(world.run_until(secs(5), has_failed), "{:?}", world.report_names());
    assert_eq!(failure_cause(&world), Cause::Release);
}

#[test]
fn grace_period_spans_steps() {
    // The host stalls while joining. The balancer reports it as in service, then as unhealthy.
    let mut world = run_to(PhaseKind::Joining, HEALTHY);
    world.stall(secs(60), secs(0));
    let is_soaking = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Soaking;
    assert!(world.run_until(secs(10), is_soaking), "{:?}", world.report_names());
    world.unhealthy_until = world.now + secs(20);
    run_to_end(&mut world);
    assert_changed(&world, "unhealthy in the next step");
}

#[test]
fn stall_adjustments_survive_an_agent_restart() {
    // The restarted agent does not count the stalled time as soaked.
    let mut world = run_to(PhaseKind::Soaking, HEALTHY);
    world.run(secs(2));
    world.stall(secs(600), secs(0));
    world.run(Duration::from_millis(200));
    world.crash();
    let started_at = world.now;
    run_to_end(&mut world);
    assert!(started_at + secs(2) <= world.now, "stalled time counted as soak");
    assert_changed(&world, "soaking");
    // The renewed probe deadline survives a restart, although 58 s of 60 s had elapsed before the
    // stall.
    let slow = Behaviour { healthy_after: Some(secs(75)), ..HEALTHY };
    let mut world = run_to(PhaseKind::Probing, slow);
    world.run(secs(58));
    world.stall(secs(30), secs(0));
    world.run(Duration::from_millis(200));
    world.crash();
    run_to_end(&mut world);
    assert_changed(&world, "probing");
}

#[test]
fn stall_extends_the_migration_deadline() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("b", 7);
    assert!(world.run_until(secs(10), |world| world.report_count("migration started") == 1));
    world.run(secs(60));
    world.stall(secs(3_600), secs(0));
    world.run(secs(60));
    assert_eq!(world.actions, ["migrate b"], "stalled time counted toward the deadline");
    assert!(
        !world.run_until(secs(470), |world| world.actions.contains(&"stop migration".to_owned()))
    );
    assert!(
        world.run_until(secs(20), |world| world.actions.contains(&"stop migration".to_owned()))
    );
}

#[test]
fn repeatedly_stalled_migration_ends_as_unknown() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("b", 7);
    assert!(world.run_until(secs(10), |world| world.report_count("migration started") == 1));
    for round in 0.. {
        assert!(round < 100, "the migration did not end");
        world.stall(secs(30), secs(0));
        if world.run_until(secs(2), |world| world.report_count("migration ended") == 1) {
            break;
        }
        if round % 3 == 0 {
            world.crash();
        }
    }
    assert!(world.actions.contains(&"stop migration".to_owned()), "{:?}", world.actions);
    let end = world.reports.iter().find_map(|report| match report {
        Report::MigrationEnded { end, .. } => Some(end.clone()),
        _ => None,
    });
    let Some(MigrationEnd::Unknown { reason }) = end else { panic!("{end:?}") };
    assert!(reason.contains("passed; the host was frozen 6 times meanwhile"), "{reason}");
}
