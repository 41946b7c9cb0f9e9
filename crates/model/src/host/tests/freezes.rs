//! Host freezes in the steady state, during the first start, and during the recovery from an earlier freeze.

use super::{
    frozen::{assert_changed, failure_cause, run_to_end},
    process::{Behaviour, GOOD},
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
fn the_freezes_of_a_long_life_are_held_against_nobody() {
    let mut world = serving(HEADLESS, Some("a"));
    // The count is reset between these freezes.
    for _ in 0..9 {
        world.freeze(secs(20), secs(0));
        world.run(secs(3_600));
    }
    world.freeze(secs(20), secs(0));
    world.set_behaviour("a", Behaviour { healthy: None, ..GOOD });
    assert!(world.run_until(secs(10), |world| world.report_count("out") == 1), "{:?}", world.report_names());
    assert_eq!(outage_causes(&world), [Cause::Surroundings]);
}

#[test]
fn a_steady_service_is_not_to_blame_on_a_host_that_is_frozen_again_and_again() {
    let mut world = serving(HEADLESS, Some("a"));
    for _ in 0..9 {
        world.freeze(secs(20), secs(0));
        world.run(secs(2));
    }
    // Wait until the grace period has expired.
    world.run(secs(100));
    world.set_behaviour("a", Behaviour { healthy: None, ..GOOD });
    world.run(secs(100));
    assert_eq!(outage_causes(&world), [Cause::Surroundings], "{:?}", world.report_names());
    // After a long time without a freeze, failures count against the release again.
    world.run(secs(600));
    assert_eq!(outage_causes(&world), [Cause::Surroundings, Cause::Release], "{:?}", world.report_names());
}

#[test]
fn a_steady_service_that_does_not_get_well_after_a_freeze_is_to_blame_in_the_end() {
    let mut world = serving(HEADLESS, Some("a"));
    world.freeze(secs(600), secs(0));
    world.set_behaviour("a", Behaviour { healthy: None, ..GOOD });
    world.run(secs(50));
    assert_eq!(outage_causes(&world), [Cause::Surroundings]);
    world.run(secs(20));
    assert_eq!(outage_causes(&world), [Cause::Surroundings, Cause::Release]);
    world.run(secs(600));
    assert_eq!(world.report_names(), ["out", "out"], "once");
    world.set_behaviour("a", GOOD);
    world.run(secs(10));
    assert_eq!(world.report_names(), ["out", "out", "in"]);
}

#[test]
fn a_steady_process_that_ends_after_a_freeze_is_not_to_blame() {
    let mut world = serving(HEADFUL, Some("a"));
    world.freeze(secs(60), secs(0));
    world.run(secs(2));
    world.exit_now();
    world.run(secs(120));
    assert_eq!(outage_causes(&world), [Cause::Surroundings]);
    assert_eq!(world.report_names(), ["out", "in"]);
}

#[test]
fn a_steady_service_that_takes_a_while_after_a_freeze_is_not_to_blame() {
    let mut world = serving(HEADLESS, Some("a"));
    world.freeze(secs(600), secs(0));
    world.set_behaviour("a", Behaviour { healthy: None, ..GOOD });
    assert!(world.run_until(secs(10), |world| world.report_count("out") == 1), "{:?}", world.report_names());
    let cause = world.reports.iter().find_map(|report| match report {
        Report::Availability { cause, .. } => Some(*cause),
        _ => None,
    });
    assert_eq!(cause, Some(Cause::Surroundings));
}

/// Without a probe or a balancer to poll, only the heartbeat detects the freeze.
#[test]
fn a_service_that_nobody_asks_is_not_to_blame_for_its_end_after_a_freeze() {
    let mut world = serving(BARE, Some("a"));
    world.run(secs(60));
    world.freeze(secs(60), secs(0));
    world.exit_now();
    world.run(secs(5));
    assert_eq!(outage_causes(&world), [Cause::Surroundings], "{:?}", world.report_names());
}

#[test]
fn the_first_release_of_a_host_is_not_to_blame_for_its_end_after_a_freeze() {
    let mut world = serving(BARE, None);
    world.verify_ms = 20_000;
    world.set_behaviour("b", Behaviour { exits: Some((secs(12), 7)), ..GOOD });
    world.change(None, Some("b"));
    let starts = |world: &World| world.acts == ["start b"];
    assert!(world.run_until(secs(10), starts), "{:?}", world.acts);
    // The freeze is too short for the checkpoint timer to detect.
    world.freeze(Duration::from_millis(7_500), secs(0));
    assert!(
        world.run_until(secs(30), |world| world.report_count("failed") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!(failure_cause(&world), Cause::Surroundings);
}

#[test]
fn a_host_that_has_nothing_to_judge_is_not_woken() {
    let mut world = serving(HEADFUL, None);
    world.run(secs(60));
    assert_eq!(world.host.deadline(), None);
}

#[test]
fn a_freeze_between_changes_is_nothing_to_be_written_down() {
    let mut world = serving(BARE, Some("a"));
    world.run(secs(60));
    world.freeze(secs(60), secs(0));
    let effects = world.host.handle(Event::DeadlinePassed, world.now);
    assert!(
        effects.iter().any(|effect| matches!(effect, Effect::Log(text) if text.starts_with("frozen for ")))
    );
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Persist(_))), "{effects:?}");
}

/// A host that is 10 s into a soak of 60 s.
fn ten_seconds_of_a_long_soak(setup: Setup) -> World {
    let mut world = serving(setup, Some("a"));
    world.assignment.policy.soak = secs(60);
    world.change(Some("a"), Some("b"));
    let soaks = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Soaking;
    assert!(world.run_until(secs(60), soaks), "{:?}", world.report_names());
    world.run(secs(10));
    world
}

#[test]
fn a_soak_that_stands_still_loses_nothing_when_its_host_is_frozen_again() {
    let mut world = ten_seconds_of_a_long_soak(HEADFUL);
    world.freeze(secs(30), secs(20));
    world.run(secs(5));
    assert!(world.host.wait.frozen.soak_paused_at().is_some(), "it is not well yet");
    world.freeze(secs(30), secs(3));
    let thawed = world.now;
    run_to_end(&mut world);
    assert_changed(&world, "frozen again before it was well");
    let lasted = world.now.since(thawed);
    assert!(
        lasted >= secs(50) && lasted < secs(58),
        "ill for 3 s, and 50 s of its soak were left: {lasted:?}"
    );
}

#[test]
fn a_restarted_agent_takes_no_time_for_a_soak_in_which_it_stood_still() {
    let mut world = ten_seconds_of_a_long_soak(HEADFUL);
    world.freeze(secs(30), secs(70));
    world.run(secs(65));
    world.crash();
    let well = world.unhealthy_until;
    run_to_end(&mut world);
    assert_changed(&world, "killed before it was well");
    assert!(well + secs(45) <= world.now, "it was ill, and that is no soak: {:?}", world.now.since(well));
}

#[test]
fn time_in_which_the_probe_does_not_pass_after_a_freeze_is_no_soak() {
    let mut world = ten_seconds_of_a_long_soak(HEADLESS);
    let ill = world.now.since(world.started) + secs(40);
    world.set_behaviour("b", Behaviour { healthy: Some(ill), ..GOOD });
    world.freeze(secs(30), secs(0));
    let well = world.now + secs(40);
    run_to_end(&mut world);
    assert_eq!(
        (world.report_count("changed"), world.report_count("failed")),
        (1, 0),
        "{:?}",
        world.report_names()
    );
    assert!(well + secs(49) <= world.now, "it was ill, and that is no soak: {:?}", world.now.since(well));
}
