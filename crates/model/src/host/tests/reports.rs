//! The reports to the fleet, their repetition, and the preconditions for beginning a change.

use super::*;

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

#[test]
fn change_waits_for_the_store_listing() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.store_is_down = true;
    world.crash();
    world.change(Some("a"), Some("b")).run(secs(60));
    assert_eq!((world.report_names(), world.actions.clone()), (vec![], vec![]));
    world.store_is_down = false;
    assert!(world.run_until(secs(120), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(world.running(), Some("b"));
}

#[test]
fn revert_during_the_start_request_abandons() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.fleet_latency = secs(1);
    world.change(Some("a"), Some("b")).run(Duration::from_millis(500));
    let change_grant = world.assignment.change.clone().unwrap();
    world.grant(ChangeGrant { revert: true, ..change_grant });
    assert!(
        world.run_until(secs(10), |world| world.report_count("abandoned") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!(world.actions, [""; 0]);
}

#[test]
fn lost_change_is_abandoned_unless_in_service() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.registration = super::balancer::Registration::Absent;
    world.assignment.change =
        Some(ChangeGrant { phase: PhaseKind::Soaking, ..grant(1, Some("z"), Some("a")) });
    world.crash();
    assert!(
        world.run_until(secs(30), |world| world.report_count("abandoned") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!(world.report_count("changed"), 0, "{:?}", world.report_names());

    let ledger = Ledger { fence: Some(fence(5)), ..Ledger::default() };
    let change = Some(ChangeGrant { phase: PhaseKind::Soaking, ..grant(5, None, Some("b")) });
    let mut world =
        World::new(WITH_BALANCER, ledger, ServiceAssignment { change, ..idle_assignment(None) });
    world.boot();
    assert!(
        world.run_until(secs(10), |world| world.report_count("abandoned") == 1),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn report_ids_increase() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.assignment.stage = vec![release("b"), release("c"), release("x")];
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled));
    world.run(secs(10));
    assert!(
        world.report_ids.len() > 9 && world.report_ids.is_sorted_by(|one, next| one < next),
        "{:?}",
        world.report_ids
    );
}

#[test]
fn staging_errors_are_deduplicated_and_back_off() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.stage_faults = 4;
    world.assignment.stage = vec![release("x")];
    world.assign();
    assert!(
        world.run_until(secs(60), |world| world.report_count("staged x") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!(world.report_count("not staged x"), 2, "{:?}", world.reports);

    let mut world = serving(WITH_BALANCER, Some("a"));
    world.stage_faults = 1_000;
    world.assignment.stage = vec![release("x")];
    world.assign();
    world.run(secs(300));
    assert!((10..20).contains(&world.actions.len()), "{} times in 5 minutes", world.actions.len());
}

#[test]
fn process_is_kept_running_after_every_change() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.assignment.keep = world.staged.clone();
    for (revision, from, to) in [(5, "a", "b"), (6, "b", "c")] {
        world.grant(grant(revision, Some(from), Some(to)));
        assert!(world.run_until(secs(60), is_settled));
        world.run(secs(1));
        world.exit_now();
        world.run(secs(3));
        assert_eq!(world.running(), Some(to), "the keeper has started it again");
    }
}

#[test]
fn current_release_is_not_reported_during_a_change() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(10), |world| world.actions == ["leave"]));
    world.assignment.change = None;
    world.assignment.current = Some(release("z"));
    world.assign();
    world.run(secs(2));
    assert_eq!(world.report_count("runs"), 0, "{:?}", world.report_names());
}
