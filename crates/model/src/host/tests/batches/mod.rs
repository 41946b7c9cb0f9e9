//! Changes with `instances_at_once`.

mod failures;
mod fixture;

use fixture::Fixture;

use super::{world::report_name, *};
use crate::{
    fleet::{Cause, Failure, Report},
    host::{ChangeStep, Process, Stored},
};

const ONE_AT_A_TIME: Setup = Setup { instances: 3, instances_at_once: Some(1), ..WITH_BALANCER };

/// The expected calls for updating these instances one at a time.
fn update_actions(release: &str, instances: &[u32]) -> Vec<String> {
    let actions =
        ["leave".to_owned(), "stop".to_owned(), format!("start {release}"), "join".to_owned()];
    instances
        .iter()
        .flat_map(|number| actions.iter().map(move |action| format!("{action} {number}")))
        .collect()
}

fn report_names(fixture: &Fixture) -> Vec<String> {
    let is_change_report = |report: &&Report| {
        !matches!(report, Report::Availability { .. } | Report::CurrentRelease { .. })
    };
    fixture.reports.iter().filter(is_change_report).map(report_name).collect()
}

fn failure(fixture: &Fixture) -> &Failure {
    let mut failures = fixture.reports.iter().filter_map(|report| match report {
        Report::Failed { failure, .. } => Some(failure),
        _ => None,
    });
    failures.next().expect("a failure should be reported")
}

fn is_at(fixture: &Fixture, step: ChangeStep) -> bool {
    fixture.host.ledger().change.as_ref().is_some_and(|change| change.phase.step() == Some(step))
}

fn is_stuck(fixture: &Fixture) -> bool {
    report_names(fixture).contains(&"stuck".to_owned())
}

#[test]
fn instances_change_in_turn_and_phases_report_once() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.change_to("b").run_until_action("leave 1");
    let sighting = fixture.host.sighting(fixture.now);
    assert_eq!(
        sighting.phase,
        PhaseKind::Joining,
        "the status should keep the phase last reported to the fleet"
    );
    assert!(
        sighting
            .waits_for
            .unwrap()
            .starts_with("connections to drain on instance 1 (2 of 3), up to")
    );
    fixture.run_until_action("join 2");
    let joined = fixture.now;
    fixture.run_until_finished();
    assert!(Policy::default().soak <= fixture.now.since(joined));
    assert_eq!((&fixture.actions, fixture.fewest_serving), (&update_actions("b", &[0, 1, 2]), 2));
    let phases = ["granted", "draining", "stopping", "starting", "probing", "joining", "soaking"];
    let transitions = phases.windows(2).map(|pair| pair.join(" > "));
    assert_eq!(
        report_names(&fixture),
        transitions.chain(["changed".to_owned()]).collect::<Vec<_>>()
    );
}

#[test]
fn restart_and_headless_service_use_batches() {
    assert_eq!(
        Fixture::serving(ONE_AT_A_TIME).change_to("a").run_until_finished().actions,
        update_actions("a", &[0, 1, 2])
    );
    let mut fixture = Fixture::serving(Setup { has_balancer: false, ..ONE_AT_A_TIME });
    fixture.change_to("b").run_until_finished();
    assert_eq!(
        fixture.actions,
        ["stop 0", "start b 0", "stop 1", "start b 1", "stop 2", "start b 2"]
    );
    assert_eq!(fixture.fewest_serving, 2);
}

#[test]
fn batch_size_two_updates_the_third_instance_last() {
    let mut fixture = Fixture::serving(Setup { instances_at_once: Some(2), ..ONE_AT_A_TIME });
    fixture.change_to("b").run_until_finished();
    assert_eq!(
        (&fixture.actions[..2], &fixture.actions[8..]),
        (&["leave 0", "leave 1"].map(String::from)[..], &update_actions("b", &[2])[..])
    );
    assert_eq!(fixture.fewest_serving, 1);
}

#[test]
fn batches_are_skipped_when_not_applicable() {
    for setup in [
        Setup { instances_at_once: None, ..ONE_AT_A_TIME },
        Setup { instances: 4, ..ONE_AT_A_TIME },
    ] {
        let mut fixture = Fixture::serving(setup);
        fixture.change_to("b").run_until_action("leave 0");
        assert_eq!(fixture.actions, ["leave 0", "leave 1", "leave 2"]);
        assert!(fixture.disk.starts_with(r#"{"version":"v1""#));
    }
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.change_to("a").run_until_action("leave 1");
    fixture.assignment.change.as_mut().unwrap().park = true;
    fixture.assign().run_until(|fixture| report_names(fixture).contains(&"parked".to_owned()));
    assert_eq!(fixture.releases(), "---");
}

#[test]
fn rollback_starts_with_the_failed_instance() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.instances[1].unhealthy_releases = vec!["b"];
    fixture.change_to("b").run_until_finished();
    assert_eq!(
        fixture.actions[4..11],
        ["leave 1", "stop 1", "start b 1", "stop 1", "start a 1", "join 1", "leave 0"]
    );
    assert_eq!(fixture.actions[10..], update_actions("a", &[0]));
    assert_eq!(
        (failure(&fixture).cause, report_names(&fixture).pop().unwrap()),
        (Cause::Release, "reverted".into())
    );
    assert_eq!((fixture.releases(), fixture.fewest_serving), ("aaa".into(), 2));

    // The instances run under different fences now.
    fixture.wait(secs(5)).actions.clear();
    fixture.set_process(0, Process::Stopped);
    assert_eq!(fixture.wait(secs(5)).actions, ["start a 0"]);
}

#[test]
fn late_instance_failure_fails_the_change() {
    let crash: fn(&mut Fixture) = |fixture| fixture.crash(0);
    let fail_probe: fn(&mut Fixture) =
        |fixture| fixture.instances[0].unhealthy_releases = vec!["b"];
    for (fail, why) in [(crash, "exited with code 3"), (fail_probe, "the probe failed: 503")] {
        let mut fixture = Fixture::serving(ONE_AT_A_TIME);
        fail(fixture.change_to("b").run_until_action("leave 2"));
        fixture.run_until_finished();
        assert_eq!(fixture.actions[8..10], ["leave 2", "join 2"]);
        assert_eq!(fixture.actions[10..], update_actions("a", &[0, 1]));
        assert_eq!(failure(&fixture).reason, format!("instance 0 failed after its update: {why}"));
        assert_eq!(failure(&fixture).cause, Cause::Release);
    }
}

#[test]
fn instance_that_fails_the_soak_is_rolled_back_first() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.change_to("b").run_until(|fixture| is_at(fixture, ChangeStep::Soaking)).instances[1]
        .unhealthy_releases = vec!["b"];
    fixture.run_until_finished();
    assert_eq!(
        (&fixture.actions[12..], fixture.fewest_serving),
        (&update_actions("a", &[1, 0, 2])[..], 2)
    );
}

#[test]
fn instance_that_is_down_or_unhealthy_goes_first() {
    let crash: fn(&mut Fixture) = |fixture| fixture.crash(2);
    let fail_probe: fn(&mut Fixture) =
        |fixture| fixture.instances[2].unhealthy_releases = vec!["a"];
    for fail in [crash, fail_probe] {
        let mut fixture = Fixture::serving(ONE_AT_A_TIME);
        fail(fixture.wait(secs(2)));
        fixture.wait(secs(2)).change_to("b").run_until_finished();
        assert_eq!(
            (&fixture.actions, fixture.fewest_serving),
            (&update_actions("b", &[2, 0, 1]), 2)
        );
    }
}

#[test]
fn abort_or_drain_timeout_reverts_changed_instances() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.change_to("b").run_until_action("leave 1").assignment.change.as_mut().unwrap().revert =
        true;
    fixture.assign().run_until_finished();
    assert_eq!(
        (fixture.releases(), report_names(&fixture).pop().unwrap()),
        ("aaa".into(), "reverted".into())
    );

    for (slow_instance, last_report, action_count) in [(0, "abandoned", 2), (1, "reverted", 10)] {
        let mut fixture = Fixture::serving(ONE_AT_A_TIME);
        fixture.instances[slow_instance].drain = secs(9000);
        fixture.change_to("b").run_until_finished();
        assert_eq!(
            (fixture.releases(), report_names(&fixture).pop().unwrap()),
            ("aaa".into(), last_report.into())
        );
        assert_eq!(
            (fixture.actions.len(), fixture.fewest_serving),
            (action_count, 2),
            "{:?}",
            fixture.actions
        );
    }
}

#[test]
fn failed_rollback_stops_no_further_instance() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.change_to("b").run_until_action("leave 1").instances[1].unhealthy_releases =
        vec!["a", "b"];
    fixture.run_until(is_stuck).wait(secs(300));
    assert_eq!((fixture.releases(), fixture.fewest_serving), ("baa".into(), 2));
    assert_eq!(
        fixture.instances.iter().map(|one| one.keep_running).collect::<Vec<_>>(),
        [false, true, true]
    );
    fixture.instances[1].unhealthy_releases.clear();
    fixture.run_until_finished();
    assert_eq!((fixture.releases(), fixture.fewest_serving), ("aaa".into(), 2));
}

#[test]
fn next_change_restores_leftover_instances() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.change_to("b").run_until_action("leave 1").instances[1].unhealthy_releases =
        vec!["a", "b", "c"];
    fixture.run_until(is_stuck).wait(secs(5)).actions.clear();
    fixture.assignment.change = Some(grant(6, Some("a"), Some("c")));
    fixture.assign().run_until_action("start c 1").instances[1].unhealthy_releases = vec!["c"];
    fixture.run_until_finished();
    assert_eq!((fixture.releases(), fixture.fewest_serving), ("aaa".into(), 2));
}

#[test]
fn without_fallback_only_failed_instance_is_stopped() {
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    fixture.instances[1].unhealthy_releases = vec!["b"];
    fixture.change_to("b").assignment.change.as_mut().unwrap().fallback = false;
    fixture.assign().run_until(is_stuck).wait(secs(300));
    assert!(is_at(&fixture, ChangeStep::Idle));
    assert_eq!(fixture.releases(), "b-a");
}

#[test]
fn agent_can_be_killed_before_any_effect() {
    for unhealthy_releases in [vec![], vec!["b"]] {
        let run = |kill_at| {
            let mut fixture = Fixture::serving(ONE_AT_A_TIME);
            fixture.instances[2].unhealthy_releases = unhealthy_releases.clone();
            fixture.kill_at = kill_at;
            fixture.assignment.policy.deadlines.healthy = secs(5);
            fixture.change_to("b").run_until_finished();
            fixture
        };
        let baseline = run(None);
        assert!(baseline.effects > 40);
        for at in 1..=baseline.effects {
            let fixture = run(Some(at));
            assert_eq!(
                (&fixture.actions, fixture.fewest_serving),
                (&baseline.actions, 2),
                "killed before effect {at}"
            );
            assert_eq!(
                report_names(&fixture).pop(),
                report_names(&baseline).pop(),
                "killed before effect {at}"
            );
        }
    }
}

#[test]
fn reboot_continues_all_instances_together() {
    for (action, releases) in
        [("leave 0", "bbb"), ("stop 1", "bbb"), ("join 1", "bbb"), ("start a 1", "aaa")]
    {
        let mut fixture = Fixture::serving(ONE_AT_A_TIME);
        fixture.instances[1].unhealthy_releases =
            if releases == "aaa" { vec!["b"] } else { vec![] };
        fixture.change_to("b").run_until_action(action).actions.clear();
        (0..3).for_each(|number| fixture.set_process(number, Process::Stopped));
        fixture.restart_agent();
        fixture.run_until(|fixture| fixture.releases() != "---");
        assert_eq!(fixture.releases(), releases, "after {action}");
        assert_eq!(fixture.run_until_finished().releases(), releases, "after {action}");
    }
}

#[test]
fn ledger_has_version_3_only_during_the_change() {
    let golden = include_str!("ledger_v3.golden").trim_end();
    let mut fixture = Fixture::serving(ONE_AT_A_TIME);
    assert_eq!(fixture.change_to("b").run_until_action("stop 1").disk, golden);
    let read = Ledger::from(serde_json::from_str::<Stored>(golden).unwrap());
    assert_eq!(serde_json::to_string(&Stored::from(read)).unwrap(), golden);
    assert!(fixture.run_until_finished().disk.starts_with(r#"{"version":"v1""#));
}
