//! Leaving and joining the balancer: deadlines, and repeating a call that another agent has undone.

use super::{
    balancer::Registration,
    process::{Behaviour, HEALTHY},
    *,
};
use crate::{Timestamp, host::FaultKind};

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

/// A change from a to b in which `action` has just been done.
fn run_to(action: &str, behaviour: Behaviour) -> World {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", behaviour);
    world.change(Some("a"), Some("b"));
    let done = |world: &World| world.actions.last().is_some_and(|last| last == action);
    assert!(world.run_until(secs(60), done), "{action}: {:?}", world.actions);
    world
}

#[test]
fn undone_leave_or_join_is_repeated() {
    let mut world = run_to("leave", HEALTHY);
    world.registration = Registration::Joined(Timestamp(0));
    assert!(!world.run_until(secs(8), |world| world.actions != ["leave"]), "repeated too early");
    assert!(world.run_until(secs(60), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(world.actions, ["leave", "leave", "stop", "start b", "join"]);

    for registration in [Registration::Absent, Registration::Left(Timestamp(1_000_000))] {
        let mut world = run_to("join", Behaviour { in_service_after: Some(secs(5)), ..HEALTHY });
        world.registration = registration;
        world.drain = secs(3_600);
        assert!(
            world.run_until(secs(60), is_settled),
            "{registration:?}: {:?}",
            world.host.sighting(world.now)
        );
        assert_eq!(world.actions, ["leave", "stop", "start b", "join", "join"], "{registration:?}");
    }
}

#[test]
fn slow_leave_or_join_is_not_repeated() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = secs(60);
    world.set_behaviour("b", Behaviour { in_service_after: Some(secs(60)), ..HEALTHY });
    assert!(world.change(Some("a"), Some("b")).run_until(secs(300), is_settled));
    assert_eq!(world.actions, ["leave", "stop", "start b", "join"]);
}

#[test]
fn api_outage_extends_join_but_not_drain_deadline() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let started_at = world.now;
    let limit = world.assignment.policy.deadlines.drain;
    world.drain = secs(3_600);
    world.api_down_until = started_at + secs(200);
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(900), |world| world.report_count("draining > aborting") == 1));
    let took = world.now.since(started_at);
    assert!(took < limit + secs(20), "it drained for {took:?}");

    // The target needs 100 s of the 120 s join deadline to enter service. Before that, registration
    // fails for 100 s, during which the agent crashes.
    let mut world = run_to("start b", Behaviour { in_service_after: Some(secs(100)), ..HEALTHY });
    world.api_down_until = world.now + secs(100);
    world.run(secs(90));
    world.crash();
    assert!(world.run_until(secs(300), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(
        (world.report_count("failed"), world.running()),
        (0, Some("b")),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn agent_crash_during_rejoin_keeps_the_old_process() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let before = world.process.clone();
    world.drain = secs(3_600);
    world.set_behaviour("a", Behaviour { in_service_after: Some(secs(30)), ..HEALTHY });
    world.change(Some("a"), Some("b"));
    assert!(
        world.run_until(secs(600), |world| world.actions == ["leave", "join"]),
        "{:?}",
        world.actions
    );
    world.run(secs(5));
    world.crash();
    assert!(world.run_until(secs(120), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(world.report_names().last().map(String::as_str), Some("abandoned"));
    assert!(
        world.actions.iter().all(|action| action == "leave" || action == "join"),
        "{:?}",
        world.actions
    );
    assert_eq!(world.process, before);
}

/// A soak fails only after several failed checks, which are spread over time.
#[test]
fn brief_unhealthiness_does_not_fail_a_soak() {
    let is_soaking = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Soaking;
    for (fails_probe, delay_tenths) in
        [true, false].into_iter().flat_map(|by| (0..60).map(move |at| (by, at)))
    {
        let mut world = run_to("join", HEALTHY);
        assert!(world.run_until(secs(60), is_soaking));
        world.run(Duration::from_millis(100 * delay_tenths));
        if fails_probe {
            world.set_behaviour("b", Behaviour { healthy_after: None, ..HEALTHY });
            world.run(Duration::from_millis(900));
            world.set_behaviour("b", HEALTHY);
        } else {
            world.unhealthy_until = world.now + Duration::from_millis(1_800);
        }
        assert!(world.run_until(secs(60), is_settled), "{:?}", world.host.sighting(world.now));
        assert_eq!(
            (world.report_count("failed"), world.running()),
            (0, Some("b")),
            "after {delay_tenths}: {:?}",
            world.reports
        );
    }
}

/// Near the deadline, the poll interval has grown to 2 s.
#[test]
fn success_just_before_a_deadline_is_detected() {
    let deadlines = Policy::default().deadlines;
    for ms in (100..2_000).step_by(190) {
        let before = Duration::from_millis(ms);
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.drain = deadlines.drain - before;
        world.set_behaviour(
            "b",
            Behaviour { in_service_after: Some(deadlines.join - before), ..HEALTHY },
        );
        assert!(world.change(Some("a"), Some("b")).run_until(secs(900), is_settled));
        assert_eq!(world.actions, ["leave", "stop", "start b", "join"], "{ms} ms before");
    }
}

#[test]
fn absent_target_stops_despite_a_failing_leave() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.leave_fault = Some(FaultKind::Throttled);
    world.registration = Registration::Absent;
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["stop", "start b", "join"]);
}

#[test]
fn exited_process_skips_the_drain() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = secs(300);
    world.keep_running = false;
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(10), |world| world.actions == ["leave"]));
    world.exit_now();
    assert!(world.run_until(secs(10), |world| world.running() == Some("b")), "{:?}", world.actions);
}

#[test]
fn revert_without_fallback_works_only_before_stop() {
    let request_revert = |world: &mut World| {
        let change_grant = world.assignment.change.clone().unwrap();
        world.grant(ChangeGrant { revert: true, ..change_grant });
    };
    let without_fallback = || ChangeGrant { fallback: false, ..grant(5, Some("a"), Some("b")) };
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.grant(without_fallback());
    assert!(world.run_until(secs(10), |world| world.actions == ["leave"]));
    request_revert(&mut world);
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!(
        (world.actions.clone(), world.running()),
        (vec!["leave".into(), "join".into()], Some("a"))
    );

    let mut world = serving(WITH_BALANCER, Some("a"));
    world.supervisor_is_down = true;
    world.grant(without_fallback());
    let is_stopping = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Stopping;
    assert!(world.run_until(secs(30), is_stopping));
    request_revert(&mut world);
    world.run(secs(1));
    world.supervisor_is_down = false;
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!(world.running(), Some("b"), "{:?}", world.report_names());
    assert!(!world.logs.iter().any(|log| log.contains("out of turn")), "{:?}", world.logs);
}
