//! Prestart checks: an obstacle blocks a change before it begins, unless the host is already out of
//! service.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::{fleet::Report, host::PrestartResult};

fn host_obstacle(why: &str) -> PrestartResult {
    PrestartResult { host: Some(why.to_owned()), ..PrestartResult::default() }
}

fn release_obstacle(id: &str, why: &str) -> PrestartResult {
    PrestartResult { beside: None, host: None, releases: [(release(id).id, why.to_owned())].into() }
}

/// The reasons in all `NotStaged` and `Abandoned` reports.
fn reasons(world: &World) -> Vec<&str> {
    let reports = world.reports.iter();
    let reasons = reports.filter_map(|report| match report {
        Report::NotStaged { reason, .. } | Report::Abandoned { reason, .. } => {
            Some(reason.as_str())
        }
        _ => None,
    });
    reasons.collect()
}

fn request_staging(world: &mut World, ids: &[&str]) {
    world.assignment.stage = ids.iter().map(|id| release(id)).collect();
    world.assign();
}

#[test]
fn obstacle_delays_the_staged_report() {
    let host_case = (host_obstacle("no environment file"), Some("no environment file"));
    for (obstacles, expected_obstacle) in
        [host_case, (release_obstacle("b", "no environment file"), None)]
    {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.obstacles = obstacles;
        request_staging(&mut world, &["b"]);
        world.run(secs(60));
        assert_eq!(reasons(&world), ["no environment file"], "reported once");
        assert_eq!(
            (world.report_count("staged b"), world.actions.len()),
            (0, 0),
            "{:?}",
            world.actions
        );
        let sighting = world.host.sighting(world.now);
        assert_eq!(
            (sighting.obstacle.as_deref(), sighting.problem),
            (expected_obstacle, None),
            "reported once"
        );
        request_staging(&mut world, &[]);
        world.run(secs(1));
        let status_error = world.host.sighting(world.now).problem;
        assert_eq!(
            status_error.as_deref(),
            Some("no environment file"),
            "shown in the status without a push"
        );
        request_staging(&mut world, &["b"]);
        world.obstacles = PrestartResult::default();
        assert!(
            world.run_until(secs(5), |world| world.report_count("staged b") == 1),
            "{:?}",
            world.report_names()
        );
        assert_eq!(world.host.sighting(world.now).problem, None);
    }
}

#[test]
fn obstacle_blocks_only_its_release() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.obstacles = release_obstacle("b", "no interpreter");
    request_staging(&mut world, &["b", "c"]);
    world.run(secs(20));
    assert_eq!(
        (world.report_count("staged b"), world.report_count("staged c")),
        (0, 1),
        "{:?}",
        world.report_names()
    );
}

#[test]
fn obstacle_after_staging_abandons_the_change() {
    let fallback_obstacle = "a runs, and could not be started again: no interpreter";
    let cases = [
        (host_obstacle("the disk is full"), "the disk is full"),
        (release_obstacle("b", "no interpreter"), "no interpreter"),
        (release_obstacle("a", "no interpreter"), fallback_obstacle),
    ];
    for (obstacles, why) in cases {
        let mut world = serving(WITH_BALANCER, Some("a"));
        request_staging(&mut world, &["b", "a"]);
        world.run(secs(5));
        world.clear_history();
        world.obstacles = obstacles;
        world.change(Some("a"), Some("b")).run(secs(30));
        assert_eq!(
            (world.report_names(), reasons(&world)),
            (vec!["abandoned".to_owned()], vec![why])
        );
        assert_eq!(world.actions, [""; 0], "nothing was touched");
        world.clear_history();
        world.obstacles = PrestartResult::default();
        world.grant(grant(6, Some("a"), Some("b")));
        world.run(secs(120));
        assert_eq!(world.report_count("changed"), 1, "{:?}", world.report_names());
    }
}

#[test]
fn rollback_proceeds_unless_its_target_cannot_start() {
    let without_fallback = |grant: &mut ChangeGrant| grant.fallback = false;
    let in_rollout = |grant: &mut ChangeGrant| grant.rollout = Some(crate::RolloutId(9));
    for edit_grant in [without_fallback, in_rollout] {
        for (obstacles, proceeds) in [
            (release_obstacle("b", "no interpreter"), true),
            (host_obstacle("no environment file"), false),
        ] {
            let mut world = serving(WITH_BALANCER, Some("b"));
            request_staging(&mut world, &["a"]);
            world.run(secs(5));
            world.clear_history();
            world.obstacles = obstacles;
            let mut change_grant = grant(5, Some("b"), Some("a"));
            edit_grant(&mut change_grant);
            world.grant(change_grant);
            world.run(secs(120));
            assert_eq!(world.report_count("changed") == 1, proceeds, "{:?}", world.report_names());
            assert_eq!(
                world.actions.is_empty(),
                !proceeds,
                "the host acts only if the target can start"
            );
        }
    }
}

#[test]
fn unavailable_or_rebooted_host_ignores_obstacles() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.obstacles = host_obstacle("no environment file");
    world.reboot();
    world.run(secs(60));
    assert!(world.actions.contains(&"start a".to_owned()), "{:?}", world.actions);
    assert_eq!(world.host.sighting(world.now).availability, Availability::In);

    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    world.run(secs(60));
    assert_eq!(world.host.sighting(world.now).availability, Availability::Out);
    world.obstacles = host_obstacle("no environment file");
    request_staging(&mut world, &["b", "a"]);
    world.change(Some("a"), Some("b")).run(secs(120));
    assert_eq!(world.report_count("changed"), 1, "{:?}", world.report_names());
}

#[test]
fn slow_check_delays_the_start_request() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    request_staging(&mut world, &["b", "a"]);
    world.run(secs(5));
    world.clear_history();
    world.prestart_check_ms = 4_000;
    world.change(Some("a"), Some("b")).run(secs(3));
    assert_eq!(world.report_names(), [""; 0], "the check precedes the request");
    world.run(secs(120));
    assert_eq!(world.report_count("changed"), 1, "{:?}", world.report_names());
}
