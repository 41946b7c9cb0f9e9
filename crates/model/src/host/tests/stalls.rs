//! Host stalls, such as a paused VM: in the steady state, during the first start, and during the
//! recovery from an earlier stall.

use super::{
    process::{Behaviour, HEALTHY},
    stalled_changes::{assert_changed, failure_cause, run_to_end},
    *,
};
use crate::{
    fleet::{Cause, Report},
    host::{Effect, Event},
};

/// The cause in each report that the host is unavailable.
fn outage_causes(world: &World) -> Vec<Cause> {
    let out = world.reports.iter().filter_map(|report| match report {
        Report::Availability { availability: Availability::Out, cause, .. } => Some(*cause),
        _ => None,
    });
    out.collect()
}

#[test]
fn occasional_stalls_do_not_accumulate() {
    let mut world = serving(PROBE_ONLY, Some("a"));
    // These stalls are an hour apart, so the stall count is reset between them.
    for _ in 0..9 {
        world.stall(secs(20), secs(0));
        world.run(secs(3_600));
    }
    world.stall(secs(20), secs(0));
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    assert!(
        world.run_until(secs(10), |world| world.report_count("out") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!(outage_causes(&world), [Cause::Infrastructure]);
}

#[test]
fn repeated_stalls_do_not_blame_the_release() {
    let mut world = serving(PROBE_ONLY, Some("a"));
    for _ in 0..9 {
        world.stall(secs(20), secs(0));
        world.run(secs(2));
    }
    // Wait until the grace period that follows a stall has expired.
    world.run(secs(100));
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    world.run(secs(100));
    assert_eq!(outage_causes(&world), [Cause::Infrastructure], "{:?}", world.report_names());
    // After a long time without a stall, failures count against the release again.
    world.run(secs(600));
    assert_eq!(
        outage_causes(&world),
        [Cause::Infrastructure, Cause::Release],
        "{:?}",
        world.report_names()
    );
}

#[test]
fn release_is_blamed_after_the_grace_period() {
    let mut world = serving(PROBE_ONLY, Some("a"));
    world.stall(secs(600), secs(0));
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    world.run(secs(50));
    assert_eq!(outage_causes(&world), [Cause::Infrastructure]);
    world.run(secs(20));
    assert_eq!(outage_causes(&world), [Cause::Infrastructure, Cause::Release]);
    world.run(secs(600));
    assert_eq!(world.report_names(), ["out", "out"], "each cause should be reported once");
    world.set_behaviour("a", HEALTHY);
    world.run(secs(10));
    assert_eq!(world.report_names(), ["out", "out", "in"]);
}

#[test]
fn exit_after_a_stall_does_not_blame_the_release() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.stall(secs(60), secs(0));
    world.run(secs(2));
    world.exit_now();
    world.run(secs(120));
    assert_eq!(outage_causes(&world), [Cause::Infrastructure]);
    assert_eq!(world.report_names(), ["out", "in"]);
}

#[test]
fn slow_recovery_does_not_blame_the_release() {
    let mut world = serving(PROBE_ONLY, Some("a"));
    world.stall(secs(600), secs(0));
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    assert!(
        world.run_until(secs(10), |world| world.report_count("out") == 1),
        "{:?}",
        world.report_names()
    );
    let cause = world.reports.iter().find_map(|report| match report {
        Report::Availability { cause, .. } => Some(*cause),
        _ => None,
    });
    assert_eq!(cause, Some(Cause::Infrastructure));
}

/// Without a probe or a balancer to poll, only the heartbeat detects the stall.
#[test]
fn stall_is_detected_without_probe_or_balancer() {
    let mut world = serving(NO_CHECKS, Some("a"));
    world.run(secs(60));
    world.stall(secs(60), secs(0));
    world.exit_now();
    world.run(secs(5));
    assert_eq!(outage_causes(&world), [Cause::Infrastructure], "{:?}", world.report_names());
}

#[test]
fn stall_is_detected_during_the_first_start() {
    let mut world = serving(NO_CHECKS, None);
    world.verify_ms = 20_000;
    world.set_behaviour("b", Behaviour { exits_after: Some((secs(12), 7)), ..HEALTHY });
    world.change(None, Some("b"));
    let has_started = |world: &World| world.actions == ["start b"];
    assert!(world.run_until(secs(10), has_started), "{:?}", world.actions);
    // The stall is too short for the checkpoint timer to detect.
    world.stall(Duration::from_millis(7_500), secs(0));
    assert!(
        world.run_until(secs(30), |world| world.report_count("failed") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!(failure_cause(&world), Cause::Infrastructure);
}

#[test]
fn idle_host_sets_no_timer() {
    let mut world = serving(WITH_BALANCER, None);
    world.run(secs(60));
    assert_eq!(world.host.deadline(), None);
}

#[test]
fn stall_between_changes_is_not_persisted() {
    let mut world = serving(NO_CHECKS, Some("a"));
    world.run(secs(60));
    world.stall(secs(60), secs(0));
    let effects = world.host.handle(Event::DeadlinePassed, world.now);
    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Log(text) if text.starts_with("frozen for ")))
    );
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Persist(_))), "{effects:?}");
}

/// A host that is 10 s into a soak of 60 s.
fn mid_soak(setup: Setup) -> World {
    let mut world = serving(setup, Some("a"));
    world.assignment.policy.soak = secs(60);
    world.change(Some("a"), Some("b"));
    let is_soaking = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Soaking;
    assert!(world.run_until(secs(60), is_soaking), "{:?}", world.report_names());
    world.run(secs(10));
    world
}

#[test]
fn paused_soak_survives_a_second_stall() {
    let mut world = mid_soak(WITH_BALANCER);
    world.stall(secs(30), secs(20));
    world.run(secs(5));
    assert!(world.host.wait.stalls.soak_paused_at().is_some(), "the soak is still paused");
    world.stall(secs(30), secs(3));
    let resumed_at = world.now;
    run_to_end(&mut world);
    assert_changed(&world, "stalled again before recovery");
    let lasted = world.now.since(resumed_at);
    assert!(
        lasted >= secs(50) && lasted < secs(58),
        "unhealthy for 3 s, with 50 s of soak left: {lasted:?}"
    );
}

#[test]
fn restarted_agent_does_not_count_paused_soak_time() {
    let mut world = mid_soak(WITH_BALANCER);
    world.stall(secs(30), secs(70));
    world.run(secs(65));
    world.crash();
    let healthy_at = world.unhealthy_until;
    run_to_end(&mut world);
    assert_changed(&world, "killed before recovery");
    assert!(
        healthy_at + secs(45) <= world.now,
        "unhealthy time counted as soak: {:?}",
        world.now.since(healthy_at)
    );
}

#[test]
fn failing_probe_after_a_stall_pauses_the_soak() {
    let mut world = mid_soak(PROBE_ONLY);
    let healthy_after = world.now.since(world.started) + secs(40);
    world.set_behaviour("b", Behaviour { healthy_after: Some(healthy_after), ..HEALTHY });
    world.stall(secs(30), secs(0));
    let healthy_at = world.now + secs(40);
    run_to_end(&mut world);
    assert_eq!(
        (world.report_count("changed"), world.report_count("failed")),
        (1, 0),
        "{:?}",
        world.report_names()
    );
    assert!(
        healthy_at + secs(49) <= world.now,
        "unhealthy time counted as soak: {:?}",
        world.now.since(healthy_at)
    );
}

#[test]
fn earlier_stall_does_not_excuse_a_new_release() {
    let mut world = serving(PROBE_ONLY, Some("a"));
    world.stall(secs(60), secs(0));
    world.run(secs(2));
    world.set_behaviour("b", Behaviour { exits_after: Some((secs(0), 1)), ..HEALTHY });
    world.change(Some("a"), Some("b"));
    world.run(secs(30));
    assert_eq!(failure_cause(&world), Cause::Release);
}

#[test]
fn stall_does_not_excuse_a_restarted_process() {
    let mut world = serving(PROBE_ONLY, Some("a"));
    world.stall(secs(60), secs(0));
    for _ in 0..2 {
        world.run(secs(2));
        world.exit_now();
        world.run(secs(15));
    }
    assert_eq!(outage_causes(&world), [Cause::Infrastructure, Cause::Release]);
}
