//! Failed changes.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::{
    fleet::{Cause, Failure, Report},
    host::{Exit, FaultKind, Process},
};

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

fn failure(world: &World) -> Failure {
    let failed = world.reports.iter().find_map(|report| match report {
        Report::Failed { failure, .. } => Some(failure.clone()),
        _ => None,
    });
    failed.expect("a failure should be reported")
}

fn run_failing_change(behaviour: Behaviour) -> World {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", behaviour);
    assert!(
        world.change(Some("a"), Some("b")).run_until(secs(600), is_settled),
        "{:?}",
        world.host.sighting(world.now)
    );
    assert_eq!(world.report_count("failed"), 1);
    assert_eq!(world.report_names().last().map(String::as_str), Some("reverted"));
    assert_eq!(world.running(), Some("a"));
    assert_eq!(world.host.ledger().serving, Some(release("a")));
    world
}

#[test]
fn release_that_exits_at_start_fails_at_once() {
    let world = run_failing_change(Behaviour {
        exits_after: Some((Duration::from_millis(100), 3)),
        ..HEALTHY
    });
    assert_eq!(world.actions, ["leave", "stop", "start b", "start a", "join"]);
    let failure = failure(&world);
    assert_eq!((failure.phase, failure.cause), (PhaseKind::Probing, Cause::Release));
    assert_eq!(failure.reason, "exited with code 3");
    // This text is the fake supervisor's log tail for fence 1.5.
    assert_eq!(&*failure.tail, "the last words under 1.5");
}

#[test]
fn failure_reason_includes_the_supervisors_note() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.note = Some("it left 2 processes behind".to_owned());
    world.set_behaviour(
        "b",
        Behaviour { exits_after: Some((Duration::from_millis(100), 0)), ..HEALTHY },
    );
    assert!(world.change(Some("a"), Some("b")).run_until(secs(600), is_settled));
    assert_eq!(failure(&world).reason, "exited with code 0; it left 2 processes behind");
}

#[test]
fn unknown_exit_does_not_blame_the_release() {
    // The host loses power between changes.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.run(secs(20));
    world.clear_history();
    world.reboot();
    world.run(secs(60));
    let failure_cause = |world: &World| {
        world.reports.iter().find_map(|report| match report {
            Report::Availability { availability: Availability::Out, cause, .. } => Some(*cause),
            Report::Failed { failure, .. } => Some(failure.cause),
            _ => None,
        })
    };
    assert_eq!(failure_cause(&world), Some(Cause::Infrastructure), "{:?}", world.report_names());

    // A process started by a previous keeper exits during a change.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("b"));
    assert!(
        world.run_until(secs(60), |world| world.host.sighting(world.now).phase
            == PhaseKind::Joining)
    );
    let Process::Running { release, fence, .. } = world.process.clone() else {
        panic!("b does not run")
    };
    world.process =
        Process::Exited { release, fence, exit: Exit::Unknown, restarts: 0, note: None };
    world.notify();
    assert!(world.run_until(secs(600), is_settled));
    assert_eq!(failure_cause(&world), Some(Cause::Infrastructure), "{:?}", world.report_names());
    assert_eq!(world.running(), Some("a"));
}

#[test]
fn release_that_is_never_healthy_fails_at_deadline() {
    let world = run_failing_change(Behaviour { healthy_after: None, ..HEALTHY });
    assert_eq!(world.actions, ["leave", "stop", "start b", "stop", "start a", "join"]);
    let failure = failure(&world);
    assert_eq!((failure.phase, failure.cause), (PhaseKind::Probing, Cause::Release));
    assert_eq!(
        failure.reason,
        "the probe did not pass until its deadline of 1m: connection refused"
    );
}

#[test]
fn unhealthy_target_fails_and_drains_before_stop() {
    let world = run_failing_change(Behaviour { in_service_after: None, ..HEALTHY });
    assert_eq!(
        world.actions,
        ["leave", "stop", "start b", "join", "leave", "stop", "start a", "join"]
    );
    let failure = failure(&world);
    assert_eq!((failure.phase, failure.cause), (PhaseKind::Joining, Cause::Release));
}

#[test]
fn target_stuck_in_initial_does_not_blame_the_release() {
    let world = run_failing_change(Behaviour { in_service_after: Some(secs(500)), ..HEALTHY });
    assert_eq!(failure(&world).cause, Cause::Infrastructure);
}

#[test]
fn release_that_exits_while_it_soaks_fails() {
    let world = run_failing_change(Behaviour { exits_after: Some((secs(4), 0)), ..HEALTHY });
    assert_eq!(world.actions, ["leave", "stop", "start b", "join", "leave", "start a", "join"]);
    assert_eq!(failure(&world).phase, PhaseKind::Soaking);
}

#[test]
fn first_release_that_fails_leaves_nothing_running() {
    let mut world = serving(WITH_BALANCER, None);
    world.set_behaviour("b", Behaviour { in_service_after: None, ..HEALTHY });
    assert!(world.change(None, Some("b")).run_until(secs(600), is_settled));
    assert_eq!(world.actions, ["start b", "join", "leave", "stop"]);
    assert_eq!(world.report_names().last().map(String::as_str), Some("reverted"));
    assert_eq!((world.running(), &world.host.ledger().serving), (None, &None));
}

#[test]
fn throttled_balancer_only_delays_a_change() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(30), |world| {
        world.actions.last().is_some_and(|action| action == "start b")
    }));
    world.api_down_until = world.now + secs(400);
    world.run(secs(390));
    let sighting = world.host.sighting(world.now);
    assert_eq!(sighting.phase, PhaseKind::Joining);
    assert!(
        sighting
            .problem
            .is_some_and(|status_error| status_error.contains("slow down; retrying in")),
        "the status shows the error"
    );
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!((world.report_count("failed"), world.report_count("changed")), (0, 1));
}

#[test]
fn drain_timeout_rejoins_the_balancer() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = secs(3_600);
    let pid = world.host.sighting(world.now).pid;
    assert!(world.change(Some("a"), Some("b")).run_until(secs(600), is_settled));
    assert_eq!(world.actions, ["leave", "join"]);
    assert_eq!(world.report_names(), ["granted > draining", "draining > aborting", "abandoned"]);
    assert_eq!(world.host.sighting(world.now).pid, pid, "the old process was never stopped");
}

#[test]
fn drain_timeout_restarts_a_lost_process_promptly() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let drain = world.assignment.policy.deadlines.drain;
    world.api_down_until = world.now + drain;
    world.change(Some("a"), Some("b")).run(secs(1));
    // The supervisor reports the process as gone, which the host ignores while it drains.
    world.process = Process::Stopped;
    world.notify();
    assert!(
        world.run_until(drain + secs(30), |world| world.report_count("draining > aborting") == 1),
        "{:?} {:?}",
        world.report_names(),
        world.host.sighting(world.now)
    );
    let is_restored = |world: &World| world.running() == Some("a");
    let soon = world.assignment.policy.deadlines.join / 4;
    assert!(world.run_until(soon, is_restored), "{:?}", world.host.sighting(world.now));
    assert!(world.run_until(secs(600), is_settled));
    assert_eq!(world.report_count("failed"), 0, "{:?}", world.report_names());
}

#[test]
fn revert_stops_an_unexpected_release_first() {
    // The host finished a change after an operator broke its slot, so the grant names the wrong old
    // release.
    let mut world = serving(WITH_BALANCER, Some("b"));
    let wrong_grant = grant(5, Some("a"), Some("c"));
    world.grant(wrong_grant.clone());
    assert!(
        world.run_until(secs(2), |world| world.report_count("granted > draining") == 1),
        "{:?}",
        world.report_names()
    );
    world.run(Duration::from_millis(100));
    world.grant(ChangeGrant { revert: true, ..wrong_grant });
    assert!(world.run_until(secs(120), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(
        (world.running(), world.report_count("stuck")),
        (Some("a"), 0),
        "{:?}",
        world.report_names()
    );
    assert!(
        world.actions.ends_with(&["stop".into(), "start a".into(), "join".into()]),
        "{:?}",
        world.actions
    );
}

#[test]
fn denied_deregistration_abandons_the_change() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.leave_fault = Some(FaultKind::Permanent);
    assert!(world.change(Some("a"), Some("b")).run_until(secs(10), is_settled));
    assert_eq!(world.report_names(), ["granted > draining", "draining > aborting", "abandoned"]);
    let reason = world.reports.iter().find_map(|report| match report {
        Report::Abandoned { reason, .. } => Some(reason.clone()),
        _ => None,
    });
    assert_eq!(reason.as_deref(), Some("deregister: access denied"));
    let abort_reason = world.reports.iter().find_map(|report| match report {
        Report::PhaseChanged { to: PhaseKind::Aborting, reason, .. } => reason.clone(),
        _ => None,
    });
    assert_eq!(abort_reason, reason, "the move to aborting carries the reason");
}

#[test]
fn host_is_stuck_until_the_old_release_recovers() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { healthy_after: None, ..HEALTHY });
    world.set_behaviour(
        "a",
        Behaviour { exits_after: Some((secs(2), 1)), healthy_after: None, ..HEALTHY },
    );
    world.change(Some("a"), Some("b")).run(secs(600));
    assert_eq!(
        (world.report_count("failed"), world.report_count("stuck"), world.report_count("reverted")),
        (1, 1, 0)
    );
    let sighting = world.host.sighting(world.now);
    assert_eq!(sighting.phase, PhaseKind::Stuck);
    assert!(sighting.restarts > 0, "the keeper keeps restarting it");
    world.set_behaviour("a", HEALTHY);
    world.exit_now();
    let waits_for = |world: &World| world.host.sighting(world.now).waits_for.unwrap_or_default();
    let is_soaking = |world: &World| waits_for(world).starts_with("the soak to end, up to ");
    assert!(world.run_until(secs(30), is_soaking), "{}", waits_for(&world));
    assert!(world.run_until(secs(60), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(world.report_names().last().map(String::as_str), Some("reverted"));
}

#[test]
fn stuck_host_takes_a_newer_grant() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour(
        "b",
        Behaviour { exits_after: Some((secs(1), 1)), healthy_after: None, ..HEALTHY },
    );
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    world.change(Some("a"), Some("b")).run(secs(200));
    assert_eq!(world.report_count("stuck"), 1);
    world.clear_history();
    world.grant(grant(9, Some("a"), Some("c")));
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["leave", "stop", "start c", "join"]);
}

#[test]
fn failure_without_fallback_stops_and_reports_stuck() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { in_service_after: None, ..HEALTHY });
    let mut change_grant = grant(5, Some("a"), Some("b"));
    change_grant.fallback = false;
    world.grant(change_grant);
    world.run(secs(600));
    assert_eq!((world.report_count("failed"), world.report_count("stuck")), (1, 1));
    assert_eq!(world.actions, ["leave", "stop", "start b", "join", "leave", "stop"]);
    assert_eq!(world.running(), None, "a quarantined release is not started");
}

#[test]
fn revert_works_from_every_step() {
    for (action, actions, last) in [
        ("leave", vec!["leave", "join"], "abandoned"),
        ("start b", vec!["leave", "stop", "start b", "stop", "start a", "join"], "reverted"),
        (
            "join",
            vec!["leave", "stop", "start b", "join", "leave", "stop", "start a", "join"],
            "reverted",
        ),
    ] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.change(Some("a"), Some("b"));
        assert!(
            world.run_until(secs(60), |world| world
                .actions
                .last()
                .is_some_and(|last| last == action)),
            "{action}"
        );
        let mut change_grant = world.assignment.change.clone().unwrap();
        change_grant.revert = true;
        world.grant(change_grant);
        assert!(world.run_until(secs(60), is_settled), "{action}");
        assert_eq!(world.actions, actions, "{action}");
        assert_eq!(world.report_names().last().map(String::as_str), Some(last), "{action}");
        assert_eq!(world.report_count("failed"), 0, "{action}");
    }
}

#[test]
fn revert_before_the_start_abandons_the_grant() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let mut change_grant = grant(5, Some("a"), Some("b"));
    change_grant.revert = true;
    world.grant(change_grant);
    world.run(secs(5));
    assert_eq!(world.report_names(), ["abandoned"]);
    assert_eq!(world.actions, [""; 0]);
}

#[test]
fn partitioned_host_finishes_and_reports_later() {
    for (behaviour, running, last) in
        [(HEALTHY, "b", "changed"), (Behaviour { healthy_after: None, ..HEALTHY }, "a", "reverted")]
    {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.set_behaviour("b", behaviour);
        world.change(Some("a"), Some("b"));
        assert!(world.run_until(secs(10), |world| world.actions == ["leave"]));
        world.partitioned = true;
        assert!(world.run_until(secs(600), |world| world.host.ledger().change.is_none()), "{last}");
        assert_eq!(world.running(), Some(running));
        // The agent restarts during the partition, and keeps its reports.
        world.crash();
        world.run(secs(60));
        world.partitioned = false;
        world.crash();
        assert!(
            world.run_until(secs(60), |world| world.report_count(last) == 1),
            "{:?}",
            world.report_names()
        );
        assert_eq!(world.running(), Some(running), "{last}");
    }
}

#[test]
fn unresponsive_keeper_does_not_blame_the_release() {
    let hang_keeper = |world: &mut World| world.keeper_is_unresponsive = true;
    let status_error = |world: &World| world.host.sighting(world.now).problem.unwrap_or_default();
    // Between changes: the host stays in service, and shows the error in its status.
    let mut world = serving(WITH_BALANCER, Some("a"));
    hang_keeper(&mut world);
    world.run(secs(60));
    assert_eq!(world.report_names(), [""; 0]);
    assert!(
        status_error(&world).contains("through the keeper of web: no answer"),
        "{}",
        status_error(&world)
    );
    // During the soak: the host waits until the keeper responds again.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("b"));
    assert!(
        world.run_until(secs(60), |world| world.host.sighting(world.now).phase
            == PhaseKind::Soaking)
    );
    hang_keeper(&mut world);
    world.run(secs(50));
    assert_eq!(
        (world.report_count("failed"), world.report_count("changed")),
        (0, 0),
        "{:?}",
        world.report_names()
    );
    let sighting = world.host.sighting(world.now);
    let waits_for = sighting.waits_for.unwrap_or_default();
    assert!(
        waits_for.starts_with("the probe to become runnable, up to ")
            && waits_for.ends_with(" left"),
        "{waits_for}"
    );
    assert!(status_error(&world).contains("no answer"), "{}", status_error(&world));
    world.keeper_is_unresponsive = false;
    assert!(
        world.run_until(secs(20), |world| world.report_count("changed") == 1),
        "{:?}",
        world.report_names()
    );
    // Before the first passed probe: the step times out without blaming the release.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("b"));
    assert!(
        world.run_until(secs(60), |world| world.host.sighting(world.now).phase
            == PhaseKind::Starting)
    );
    hang_keeper(&mut world);
    assert!(
        world.run_until(secs(90), |world| world.report_count("failed") == 1),
        "{:?}",
        world.report_names()
    );
    let failure = failure(&world);
    assert_eq!(failure.cause, Cause::Infrastructure);
    assert!(failure.reason.contains("no answer"), "{}", failure.reason);
}
