//! Changes with `instances_at_once`.

mod failures;
mod rig;

use rig::Rig;

use super::{world::name, *};
use crate::{
    fleet::{Cause, Failure, Report},
    host::{Process, Step, Stored},
};

const ONE: Setup = Setup { instances: 3, instances_at_once: Some(1), ..HEADFUL };

/// The expected calls for updating these instances one at a time.
fn turns(release: &str, instances: &[u32]) -> Vec<String> {
    let acts = ["leave".to_owned(), "stop".to_owned(), format!("start {release}"), "join".to_owned()];
    instances.iter().flat_map(|number| acts.iter().map(move |act| format!("{act} {number}"))).collect()
}

fn report_names(rig: &Rig) -> Vec<String> {
    let of_change = |report: &&Report| !matches!(report, Report::Availability { .. } | Report::Runs { .. });
    rig.reports.iter().filter(of_change).map(name).collect()
}

fn failure(rig: &Rig) -> &Failure {
    let mut failures = rig.reports.iter().filter_map(|report| match report {
        Report::Failed { failure, .. } => Some(failure),
        _ => None,
    });
    failures.next().expect("a failure was reported")
}

fn is_at(rig: &Rig, step: Step) -> bool {
    rig.host.ledger().change.as_ref().is_some_and(|change| change.phase.step() == Some(step))
}

fn is_stuck(rig: &Rig) -> bool {
    report_names(rig).contains(&"stuck".to_owned())
}

#[test]
fn each_instance_is_back_before_the_next_leaves_and_the_fleet_hears_each_phase_once() {
    let mut rig = Rig::serving(ONE);
    rig.change_to("b").until_act("leave 1");
    let seen = rig.host.sighting(rig.now);
    assert_eq!(
        seen.phase,
        PhaseKind::Joining,
        "status shows a wait only under the phase that the fleet knows"
    );
    assert!(seen.waits_for.unwrap().starts_with("connections to drain on instance 1 (2 of 3), up to"));
    rig.until_act("join 2");
    let joined = rig.now;
    rig.until_ended();
    assert!(Policy::default().soak <= rig.now.since(joined));
    assert_eq!((&rig.acts, rig.fewest_serving), (&turns("b", &[0, 1, 2]), 2));
    let phases = ["granted", "draining", "stopping", "starting", "probing", "joining", "soaking"];
    let moves = phases.windows(2).map(|pair| pair.join(" > "));
    assert_eq!(report_names(&rig), moves.chain(["changed".to_owned()]).collect::<Vec<_>>());
}

#[test]
fn a_restart_takes_turns_too_and_so_does_a_service_without_a_balancer() {
    assert_eq!(Rig::serving(ONE).change_to("a").until_ended().acts, turns("a", &[0, 1, 2]));
    let mut rig = Rig::serving(Setup { headful: false, ..ONE });
    rig.change_to("b").until_ended();
    assert_eq!(rig.acts, ["stop 0", "start b 0", "stop 1", "start b 1", "stop 2", "start b 2"]);
    assert_eq!(rig.fewest_serving, 2);
}

#[test]
fn two_at_once_leave_the_third_for_last() {
    let mut rig = Rig::serving(Setup { instances_at_once: Some(2), ..ONE });
    rig.change_to("b").until_ended();
    assert_eq!(
        (&rig.acts[..2], &rig.acts[8..]),
        (&["leave 0", "leave 1"].map(String::from)[..], &turns("b", &[2])[..])
    );
    assert_eq!(rig.fewest_serving, 1);
}

#[test]
fn instances_change_together_without_the_key_with_another_count_and_for_maintenance() {
    for setup in [Setup { instances_at_once: None, ..ONE }, Setup { instances: 4, ..ONE }] {
        let mut rig = Rig::serving(setup);
        rig.change_to("b").until_act("leave 0");
        assert_eq!(rig.acts, ["leave 0", "leave 1", "leave 2"]);
        assert!(rig.disk.starts_with(r#"{"version":"v1""#));
    }
    let mut rig = Rig::serving(ONE);
    rig.change_to("a").until_act("leave 1");
    rig.assignment.change.as_mut().unwrap().park = true;
    rig.assign().until(|rig| report_names(rig).contains(&"parked".to_owned()));
    assert_eq!(rig.releases(), "---");
}

#[test]
fn a_failure_rolls_back_the_failed_instance_first_and_leaves_the_untouched_one_alone() {
    let mut rig = Rig::serving(ONE);
    rig.instances[1].sick = vec!["b"];
    rig.change_to("b").until_ended();
    assert_eq!(
        rig.acts[4..11],
        ["leave 1", "stop 1", "start b 1", "stop 1", "start a 1", "join 1", "leave 0"]
    );
    assert_eq!(rig.acts[10..], turns("a", &[0]));
    assert_eq!((failure(&rig).cause, report_names(&rig).pop().unwrap()), (Cause::Release, "reverted".into()));
    assert_eq!((rig.releases(), rig.fewest_serving), ("aaa".into(), 2));

    // The instances run under different fences now.
    rig.wait(secs(5)).acts.clear();
    rig.set_process(0, Process::Stopped);
    assert_eq!(rig.wait(secs(5)).acts, ["start a 0"]);
}

#[test]
fn a_changed_instance_that_fails_later_fails_the_change_and_the_draining_one_only_rejoins() {
    let crash: fn(&mut Rig) = |rig| rig.crash(0);
    let sicken: fn(&mut Rig) = |rig| rig.instances[0].sick = vec!["b"];
    for (fail, why) in [(crash, "exited with code 3"), (sicken, "the probe failed: 503")] {
        let mut rig = Rig::serving(ONE);
        fail(rig.change_to("b").until_act("leave 2"));
        rig.until_ended();
        assert_eq!(rig.acts[8..10], ["leave 2", "join 2"]);
        assert_eq!(rig.acts[10..], turns("a", &[0, 1]));
        assert_eq!(failure(&rig).reason, format!("instance 0 failed after its update: {why}"));
        assert_eq!(failure(&rig).cause, Cause::Release);
    }
}

#[test]
fn the_instance_that_fails_the_soak_goes_back_first() {
    let mut rig = Rig::serving(ONE);
    rig.change_to("b").until(|rig| is_at(rig, Step::Soaking)).instances[1].sick = vec!["b"];
    rig.until_ended();
    assert_eq!((&rig.acts[12..], rig.fewest_serving), (&turns("a", &[1, 0, 2])[..], 2));
}

#[test]
fn an_instance_that_is_down_or_unhealthy_goes_first() {
    let crash: fn(&mut Rig) = |rig| rig.crash(2);
    let sicken: fn(&mut Rig) = |rig| rig.instances[2].sick = vec!["a"];
    for fail in [crash, sicken] {
        let mut rig = Rig::serving(ONE);
        fail(rig.wait(secs(2)));
        rig.wait(secs(2)).change_to("b").until_ended();
        assert_eq!((&rig.acts, rig.fewest_serving), (&turns("b", &[2, 0, 1]), 2));
    }
}

#[test]
fn an_abort_or_an_endless_drain_after_the_first_instance_rolls_it_back() {
    let mut rig = Rig::serving(ONE);
    rig.change_to("b").until_act("leave 1").assignment.change.as_mut().unwrap().revert = true;
    rig.assign().until_ended();
    assert_eq!((rig.releases(), report_names(&rig).pop().unwrap()), ("aaa".into(), "reverted".into()));

    for (endless, end, acts) in [(0, "abandoned", 2), (1, "reverted", 10)] {
        let mut rig = Rig::serving(ONE);
        rig.instances[endless].drain = secs(9000);
        rig.change_to("b").until_ended();
        assert_eq!((rig.releases(), report_names(&rig).pop().unwrap()), ("aaa".into(), end.into()));
        assert_eq!((rig.acts.len(), rig.fewest_serving), (acts, 2), "{:?}", rig.acts);
    }
}

#[test]
fn a_rollback_that_fails_stops_no_further_instance_until_it_recovers() {
    let mut rig = Rig::serving(ONE);
    rig.change_to("b").until_act("leave 1").instances[1].sick = vec!["a", "b"];
    rig.until(is_stuck).wait(secs(300));
    assert_eq!((rig.releases(), rig.fewest_serving), ("baa".into(), 2));
    assert_eq!(rig.instances.iter().map(|one| one.kept).collect::<Vec<_>>(), [false, true, true]);
    rig.instances[1].sick.clear();
    rig.until_ended();
    assert_eq!((rig.releases(), rig.fewest_serving), ("aaa".into(), 2));
}

#[test]
fn a_change_that_follows_a_failed_rollback_also_restores_the_instances_that_were_left_over() {
    let mut rig = Rig::serving(ONE);
    rig.change_to("b").until_act("leave 1").instances[1].sick = vec!["a", "b", "c"];
    rig.until(is_stuck).wait(secs(5)).acts.clear();
    rig.assignment.change = Some(grant(6, Some("a"), Some("c")));
    rig.assign().until_act("start c 1").instances[1].sick = vec!["c"];
    rig.until_ended();
    assert_eq!((rig.releases(), rig.fewest_serving), ("aaa".into(), 2));
}

#[test]
fn without_a_fallback_only_the_failed_instance_is_stopped() {
    let mut rig = Rig::serving(ONE);
    rig.instances[1].sick = vec!["b"];
    rig.change_to("b").assignment.change.as_mut().unwrap().fallback = false;
    rig.assign().until(is_stuck).wait(secs(300));
    assert!(is_at(&rig, Step::Idle));
    assert_eq!(rig.releases(), "b-a");
}

#[test]
fn the_agent_can_be_killed_before_any_effect() {
    for sick in [vec![], vec!["b"]] {
        let run = |kill_at| {
            let mut rig = Rig::serving(ONE);
            (rig.instances[2].sick, rig.kill_at) = (sick.clone(), kill_at);
            rig.assignment.policy.deadlines.healthy = secs(5);
            rig.change_to("b").until_ended();
            rig
        };
        let whole = run(None);
        assert!(whole.effects > 40);
        for at in 1..=whole.effects {
            let rig = run(Some(at));
            assert_eq!((&rig.acts, rig.fewest_serving), (&whole.acts, 2), "killed before effect {at}");
            assert_eq!(report_names(&rig).pop(), report_names(&whole).pop(), "killed before effect {at}");
        }
    }
}

#[test]
fn after_a_reboot_all_instances_continue_together_in_the_same_direction() {
    for (act, releases) in [("leave 0", "bbb"), ("stop 1", "bbb"), ("join 1", "bbb"), ("start a 1", "aaa")] {
        let mut rig = Rig::serving(ONE);
        rig.instances[1].sick = if releases == "aaa" { vec!["b"] } else { vec![] };
        rig.change_to("b").until_act(act).acts.clear();
        (0..3).for_each(|number| rig.set_process(number, Process::Stopped));
        rig.restart_agent();
        rig.until(|rig| rig.releases() != "---");
        assert_eq!(rig.releases(), releases, "after {act}");
        assert_eq!(rig.until_ended().releases(), releases, "after {act}");
    }
}

#[test]
fn the_ledger_has_version_3_only_during_the_change() {
    let golden = include_str!("ledger_v3.golden").trim_end();
    let mut rig = Rig::serving(ONE);
    assert_eq!(rig.change_to("b").until_act("stop 1").disk, golden);
    let read = Ledger::from(serde_json::from_str::<Stored>(golden).unwrap());
    assert_eq!(serde_json::to_string(&Stored::from(read)).unwrap(), golden);
    assert!(rig.until_ended().disk.starts_with(r#"{"version":"v1""#));
}
