//! Prestart checks: an obstacle blocks a change before it begins, unless the host is already out of service.

use super::{
    process::{Behaviour, GOOD},
    *,
};
use crate::{fleet::Report, host::PrestartResult};

fn of_host(why: &str) -> PrestartResult {
    PrestartResult { host: Some(why.to_owned()), ..PrestartResult::default() }
}

fn of_release(id: &str, why: &str) -> PrestartResult {
    PrestartResult { beside: None, host: None, releases: [(release(id).id, why.to_owned())].into() }
}

/// The reasons in all `NotStaged` and `Abandoned` reports.
fn reasons(world: &World) -> Vec<&str> {
    let reports = world.reports.iter();
    let reasons = reports.filter_map(|report| match report {
        Report::NotStaged { reason, .. } | Report::Abandoned { reason, .. } => Some(reason.as_str()),
        _ => None,
    });
    reasons.collect()
}

fn wants(world: &mut World, ids: &[&str]) {
    world.assignment.stage = ids.iter().map(|id| release(id)).collect();
    world.assign();
}

#[test]
fn a_release_that_this_host_cannot_start_does_not_count_as_staged_until_it_can() {
    let any = (of_host("no environment file"), Some("no environment file"));
    for (outlook, of_any) in [any, (of_release("b", "no environment file"), None)] {
        let mut world = serving(HEADFUL, Some("a"));
        world.outlook = outlook;
        wants(&mut world, &["b"]);
        world.run(secs(60));
        assert_eq!(reasons(&world), ["no environment file"], "said once");
        assert_eq!((world.report_count("staged b"), world.acts.len()), (0, 0), "{:?}", world.acts);
        let seen = world.host.sighting(world.now);
        assert_eq!((seen.obstacle.as_deref(), seen.trouble), (of_any, None), "said once");
        wants(&mut world, &[]);
        world.run(secs(1));
        let trouble = world.host.sighting(world.now).trouble;
        assert_eq!(trouble.as_deref(), Some("no environment file"), "without a push it says so itself");
        wants(&mut world, &["b"]);
        world.outlook = PrestartResult::default();
        assert!(
            world.run_until(secs(5), |world| world.report_count("staged b") == 1),
            "{:?}",
            world.report_names()
        );
        assert_eq!(world.host.sighting(world.now).trouble, None);
    }
}

#[test]
fn an_obstacle_of_one_release_holds_no_other() {
    let mut world = serving(HEADFUL, Some("a"));
    world.outlook = of_release("b", "no interpreter");
    wants(&mut world, &["b", "c"]);
    world.run(secs(20));
    assert_eq!(
        (world.report_count("staged b"), world.report_count("staged c")),
        (0, 1),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn what_was_put_in_the_way_after_staging_is_seen_before_the_host_leaves() {
    let back = "a runs, and could not be started again: no interpreter";
    let cases = [
        (of_host("the disk is full"), "the disk is full"),
        (of_release("b", "no interpreter"), "no interpreter"),
        (of_release("a", "no interpreter"), back),
    ];
    for (outlook, why) in cases {
        let mut world = serving(HEADFUL, Some("a"));
        wants(&mut world, &["b", "a"]);
        world.run(secs(5));
        world.clear_history();
        world.outlook = outlook;
        world.change(Some("a"), Some("b")).run(secs(30));
        assert_eq!((world.report_names(), reasons(&world)), (vec!["abandoned".to_owned()], vec![why]));
        assert_eq!(world.acts, [""; 0], "nothing was touched");
        world.clear_history();
        world.outlook = PrestartResult::default();
        world.grant(grant(6, Some("a"), Some("b")));
        world.run(secs(120));
        assert_eq!(world.report_count("changed"), 1, "{:?}", world.report_names());
    }
}

#[test]
fn a_way_back_is_taken_unless_what_it_goes_back_to_cannot_start() {
    let way_back = |grant: &mut ChangeGrant| grant.fallback = false;
    let of_a_rollout = |grant: &mut ChangeGrant| grant.rollout = Some(crate::RolloutId(9));
    for change in [way_back, of_a_rollout] {
        for (outlook, is_taken) in
            [(of_release("b", "no interpreter"), true), (of_host("no environment file"), false)]
        {
            let mut world = serving(HEADFUL, Some("b"));
            wants(&mut world, &["a"]);
            world.run(secs(5));
            world.clear_history();
            world.outlook = outlook;
            let mut given = grant(5, Some("b"), Some("a"));
            change(&mut given);
            world.grant(given);
            world.run(secs(120));
            assert_eq!(world.report_count("changed") == 1, is_taken, "{:?}", world.report_names());
            assert_eq!(world.acts.is_empty(), !is_taken, "what serves is touched only for what can start");
        }
    }
}

#[test]
fn a_host_that_is_out_and_one_that_comes_back_after_a_reboot_try_the_start_itself() {
    let mut world = serving(HEADFUL, Some("a"));
    world.outlook = of_host("no environment file");
    world.reboot();
    world.run(secs(60));
    assert!(world.acts.contains(&"start a".to_owned()), "{:?}", world.acts);
    assert_eq!(world.host.sighting(world.now).availability, Availability::In);

    let mut world = serving(HEADFUL, Some("a"));
    world.set_behaviour("a", Behaviour { healthy: None, ..GOOD });
    world.run(secs(60));
    assert_eq!(world.host.sighting(world.now).availability, Availability::Out);
    world.outlook = of_host("no environment file");
    wants(&mut world, &["b", "a"]);
    world.change(Some("a"), Some("b")).run(secs(120));
    assert_eq!(world.report_count("changed"), 1, "{:?}", world.report_names());
}

#[test]
fn a_look_that_takes_long_holds_the_question_back_and_a_change_has_none() {
    let mut world = serving(HEADFUL, Some("a"));
    wants(&mut world, &["b", "a"]);
    world.run(secs(5));
    world.clear_history();
    world.prestart_check_ms = 4_000;
    world.change(Some("a"), Some("b")).run(secs(3));
    assert_eq!(world.report_names(), [""; 0], "it looks before it asks");
    world.run(secs(120));
    assert_eq!(world.report_count("changed"), 1, "{:?}", world.report_names());
}
