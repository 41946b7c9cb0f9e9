//! Monitoring and recovery between changes.

use super::{
    balancer::Registration,
    process::{Behaviour, HEALTHY},
    *,
};
use crate::{
    Timestamp,
    fleet::{Cause, Report},
    host::{Event, Observation, Process, TargetHealth},
};

#[test]
fn restarted_agent_finds_the_process_again() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let pid = world.host.sighting(world.now).pid;
    world.crash();
    world.run(secs(30));
    assert_eq!(world.actions, [""; 0]);
    assert_eq!(world.host.sighting(world.now).pid, pid);
    assert_eq!(world.report_names(), [""; 0], "nothing has changed for the fleet");
}

#[test]
fn reboot_restores_service_without_the_fleet() {
    for setup in [WITH_BALANCER, PROBE_ONLY, NO_CHECKS] {
        let mut world = serving(setup, Some("a"));
        world.partitioned = true;
        world.reboot();
        world.run(secs(20));
        assert_eq!(world.running(), Some("a"), "{setup:?}");
        assert_eq!(world.host.sighting(world.now).availability, Availability::In, "{setup:?}");
        world.exit_now();
        world.run(secs(5));
        assert_eq!(world.running(), Some("a"), "{setup:?}: the keeper restarts it");
    }
}

#[test]
fn reboot_restores_service_without_the_balancer() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.api_down_until = world.now + secs(300);
    world.reboot();
    world.run(secs(5));
    assert_eq!(world.running(), Some("a"));
    world.run(secs(320));
    assert_eq!(world.host.sighting(world.now).availability, Availability::In);
}

#[test]
fn return_to_service_survives_an_agent_crash() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.registration = Registration::Absent;
    world.reboot();
    assert!(world.run_until(secs(10), |world| world.actions == ["start a"]));
    world.crash();
    world.run(secs(20));
    assert_eq!(world.actions, ["start a", "join"]);
    assert_eq!(world.host.sighting(world.now).availability, Availability::In);
}

#[test]
fn exit_and_recovery_are_reported() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.run(secs(5));
    world.exit_now();
    world.run(secs(20));
    assert_eq!(world.report_names(), ["out", "in"]);
    let Report::Availability { cause, reason, tail, .. } = &world.reports[0] else {
        panic!("{:?}", world.reports)
    };
    assert_eq!((*cause, reason.as_str()), (Cause::Release, "exited with code 1"));
    assert_eq!(&**tail, "the last words under 1.1");
}

#[test]
fn flapping_reports_coalesce_during_a_partition() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.partitioned = true;
    for _ in 0..20 {
        world.exit_now();
        world.run(secs(10));
    }
    let waiting = world.host.ledger().reports.len();
    assert!(waiting <= 3, "{waiting} reports wait");
}

#[test]
fn three_failed_probes_put_a_host_out() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.run(secs(5));
    world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
    world.run(secs(20));
    assert_eq!(world.report_names(), ["out"]);
    world.set_behaviour("a", HEALTHY);
    world.run(secs(20));
    assert_eq!(world.report_names(), ["out", "in"]);
}

#[test]
fn slow_restart_after_a_stall_is_not_blamed() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("a", Behaviour { healthy_after: Some(secs(100)), ..HEALTHY });
    world.stall(secs(30), secs(0));
    // The process did not survive the stall, and its replacement becomes healthy only after the
    // grace period.
    world.process = Process::Stopped;
    world.notify();
    world.run(secs(90));
    assert_eq!(world.actions, ["start a"]);
    let causes = world.reports.iter().filter_map(|report| match report {
        Report::Availability { availability: Availability::Out, cause, .. } => Some(*cause),
        _ => None,
    });
    assert_eq!(causes.collect::<Vec<_>>(), [Cause::Infrastructure], "{:?}", world.report_names());
    world.run(secs(60));
    assert_eq!(world.report_names(), ["out", "in"]);
}

#[test]
fn probe_of_the_previous_process_is_ignored() {
    for after in (0..6_000).step_by(100) {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.probe_ms = 250;
        world.run(Duration::from_millis(after));
        world.process = Process::Stopped;
        world.notify();
        assert!(
            world.run_until(secs(10), |world| world.actions == ["start a"]),
            "{:?}",
            world.actions
        );
        world.run(Duration::from_millis(270));
        let probe = world.host.sighting(world.now).health.probe;
        assert!(!world.is_healthy() && probe.is_none_or(|probe| !probe.passed), "{after} ms");
    }
}

#[test]
fn external_deregistration_is_reported_not_undone() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.run(secs(5));
    world.registration = Registration::Absent;
    world.run(secs(60));
    assert_eq!(world.report_names(), ["out"]);
    assert_eq!(world.actions, [""; 0]);
    let Report::Availability { cause, .. } = &world.reports[0] else {
        panic!("{:?}", world.reports)
    };
    assert_eq!(*cause, Cause::Infrastructure);
}

#[test]
fn cached_health_does_not_delay_detection() {
    for delay in (0..10_000).step_by(500) {
        let mut world = serving(WITH_BALANCER, Some("a"));
        let reads = world.health_queries;
        world.run(Duration::from_millis(delay));
        world.cached_health = Some((world.now, TargetHealth::InService));
        world.registration = Registration::Absent;
        let detected = world.run_until(secs(13), |world| world.report_names() == ["out"]);
        assert!(detected, "cached after {delay} ms");
        assert!(world.health_queries <= reads + 3, "cached after {delay} ms");
    }
}

#[test]
fn cached_bad_reading_counts_once() {
    for delay in (0..10_000).step_by(500) {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.run(Duration::from_millis(delay));
        world.cached_health = Some((world.now, TargetHealth::Initial));
        world.run(secs(30));
        assert_eq!(world.report_names(), [""; 0], "cached after {delay} ms");
    }
}

#[test]
fn changing_host_bypasses_the_health_cache() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    // A cached response that never expires.
    world.cached_health = Some((Timestamp(u64::MAX), TargetHealth::Absent));
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(120), |world| world.report_count("changed") == 1));
    world.run(secs(5));
    assert_eq!(world.report_count("out"), 0, "{:?}", world.report_names());
}

#[test]
fn host_corrects_the_fleets_view() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.run(secs(5));
    world.assignment.availability = Availability::Unknown;
    world.assign();
    world.run(secs(5));
    assert_eq!(world.report_names(), ["in"]);
    world.assignment.current = Some(release("c"));
    world.assign();
    world.run(secs(5));
    assert_eq!(world.report_names(), ["in", "runs"]);
    assert_eq!(world.assignment.current, Some(release("a")));
}

#[test]
fn older_assignment_is_dropped() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let mut older = world.assignment.clone();
    older.change = Some(grant(5, Some("a"), Some("b")));
    let revision = Revision(world.revision - 1);
    world.send_after(1, Event::Assigned { revision, assignment: Box::new(older) });
    world.run(secs(5));
    assert_eq!(world.report_names(), [""; 0]);
    assert!(world.logs.iter().any(|log| log.contains("outdated assignment")), "{:?}", world.logs);
}

#[test]
fn used_grant_is_ignored() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.grant(grant(1, Some("a"), Some("b")));
    world.run(secs(20));
    assert_eq!(world.actions, [""; 0]);
}

#[test]
fn stale_observation_is_dropped() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.exit_now();
    world.run(secs(5));
    world.clear_history();
    let old = Observation {
        change_count: 0,
        process: Process::Stopped,
        migration: None,
        fence: None,
        beside: None,
        instances: vec![],
    };
    world.send_after(1, Event::ProcessChanged(old));
    world.run(secs(5));
    assert_eq!((world.report_names(), world.actions.clone()), (vec![], vec![]));
}

#[test]
fn releases_are_staged_in_turn_and_retried() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.stage_faults = 2;
    world.assignment.stage = vec![release("x"), release("y")];
    world.assign();
    world.run(secs(30));
    assert_eq!(world.actions, ["stage x", "stage y", "stage x", "stage y"]);
    assert_eq!(world.report_count("staged x") + world.report_count("staged y"), 2);
    assert_eq!(world.report_count("not staged x") + world.report_count("not staged y"), 2);
}

#[test]
fn staged_release_is_reported_without_a_fetch() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.assignment.stage = vec![release("c")];
    world.assign();
    world.run(secs(5));
    assert_eq!(
        (world.report_names(), world.actions.clone()),
        (vec!["staged c".to_owned()], vec![])
    );
}

#[test]
fn release_wanted_again_is_reported_at_once() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    for _ in 0..2 {
        world.assignment.stage = vec![release("c")];
        world.assignment.staged.clear();
        world.assign();
        world.run(secs(1));
        assert_eq!(world.report_names(), ["staged c"]);
        world.clear_history();
        world.assignment.stage = vec![];
        world.assign();
        world.run(secs(1));
    }
}

#[test]
fn change_result_is_resent_after_a_recovery() {
    for (number, to, expected) in
        [(1, "a", "changed"), (1, "b", "abandoned"), (0, "b", "abandoned")]
    {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world
            .grant(ChangeGrant { phase: PhaseKind::Soaking, ..grant(number, Some("z"), Some(to)) });
        world.run(secs(8));
        assert_eq!(
            world.report_names().first().map(String::as_str),
            Some(expected),
            "granted to go to {to}, serves a"
        );
        assert_eq!(world.actions, [""; 0], "nothing is done under a grant that was used up");
    }
}

#[test]
fn change_result_is_reported_once() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.grant(grant(5, Some("a"), Some("b")));
    world.run(secs(120));
    let ends = world.report_names().iter().filter(|name| *name == "changed").count();
    assert_eq!(ends, 1, "{:?}", world.report_names());
}

#[test]
fn lost_release_is_reported_and_refetched() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.assignment.staged = ["b".parse().unwrap()].into();
    world.staged.remove(&release("b").id);
    world.assignment.stage = vec![release("b")];
    world.assign();
    assert!(
        world.run_until(secs(2), |world| world.report_names() == ["not staged b"]),
        "{:?}",
        world.report_names()
    );
    assert!(
        world.run_until(secs(2), |world| world.actions == ["stage b"]),
        "b should be fetched again"
    );
}

#[test]
fn grant_for_a_lost_release_is_abandoned() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.assignment.stage = vec![release("b")];
    world.assignment.staged = ["b".parse().unwrap()].into();
    world.assign();
    world.run(secs(1));
    world.staged.remove(&release("b").id);
    world.change(Some("a"), Some("b"));
    assert!(
        world.run_until(secs(5), |world| world.report_count("abandoned") == 1),
        "{:?}",
        world.report_names()
    );
    assert!(!world.actions.contains(&"leave".to_owned()), "{:?}", world.actions);
}
