//! Targets that receive no requests regardless of health, because a listener was replaced or a zone
//! disabled.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::fleet::{Cause, Report};

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

/// A host changing from a to b, whose target becomes unused in `phase`.
fn unused_while(phase: PhaseKind) -> World {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { in_service_after: Some(secs(20)), ..HEALTHY });
    world.change(Some("a"), Some("b"));
    let in_phase = |world: &World| world.host.sighting(world.now).phase == phase;
    assert!(world.run_until(secs(60), in_phase), "never reached {phase:?}");
    world.unused_until = world.now + secs(3_600);
    world
}

#[test]
fn unused_target_waits_without_a_deadline() {
    for phase in [PhaseKind::Joining, PhaseKind::Soaking] {
        let mut world = unused_while(phase);
        world.run(secs(3_590));
        let sighting = world.host.sighting(world.now);
        assert_eq!(sighting.phase, phase, "{:?}", world.report_names());
        let expected_text = "the balancer says it gets no requests (no listener)";
        assert_eq!(sighting.problem.as_deref(), Some(expected_text), "{phase:?}");
        assert_eq!(
            sighting.waits_for.as_deref(),
            Some("the balancer to report it in service"),
            "{phase:?}"
        );
        // Once the target is used again, its health checks take 20 s. That time does not count
        // toward the soak either.
        assert!(
            world.run_until(secs(60), is_settled),
            "{phase:?}: {:?}",
            world.host.sighting(world.now)
        );
        assert_eq!((world.report_count("failed"), world.running()), (0, Some("b")), "{phase:?}");
        assert!(world.unused_until + secs(20) + Policy::default().soak <= world.now, "{phase:?}");
    }
}

#[test]
fn join_deadline_restarts_once_the_target_is_used() {
    for phase in [PhaseKind::Joining, PhaseKind::Soaking] {
        let mut world = unused_while(phase);
        world.run(secs(600));
        world.set_behaviour("b", Behaviour { in_service_after: None, ..HEALTHY });
        world.unused_until = world.now;
        let join = Policy::default().deadlines.join;
        let failed = |world: &World| world.report_count("failed") == 1;
        assert!(!world.run_until(join - secs(3), failed), "{phase:?}: {:?}", world.reports);
        assert!(
            world.run_until(secs(10), failed),
            "{phase:?}: {:?}",
            world.host.sighting(world.now)
        );
        let blamed = world.reports.iter().any(
            |report| matches!(report, Report::Failed { failure, .. } if failure.cause == Cause::Release),
        );
        assert!(blamed, "{phase:?}: {:?}", world.reports);
    }
}

#[test]
fn unused_target_can_be_reverted() {
    let mut world = unused_while(PhaseKind::Joining);
    world.run(secs(300));
    let change_grant = world.assignment.change.clone().unwrap();
    world.grant(ChangeGrant { revert: true, ..change_grant });
    assert!(world.run_until(secs(60), |world| world.running() == Some("a")), "{:?}", world.actions);
    world.unused_until = world.now + secs(300);
    assert!(world.run_until(secs(600), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(
        (world.report_count("reverted"), world.report_count("stuck")),
        (1, 0),
        "{:?}",
        world.report_names()
    );
}
