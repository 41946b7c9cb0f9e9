//! When an alarm holds, halts and rolls back.

use super::*;

/// Sets up a rollout whose alarm has been quiet for 30 s after the canary.
fn after_canary(query: &str, then: AlarmAction) -> (Rig, RolloutId) {
    let mut rig = Rig::new(3, |it| it.alarms = vec![alarm(query, then)]);
    let rollout = rig.push("b");
    assert_eq!(rig.wait(50), "baa");
    assert_eq!(rig.holds(), [("alarm_watch", false)]);
    (rig, rollout)
}

#[test]
fn a_late_alarm_rolls_the_canary_back_without_a_quarantine() {
    for query in ["up", "$changed > $unchanged"] {
        let (mut rig, rollout) = after_canary(query, AlarmAction::Rollback);
        rig.alarm = Some(AlarmReading::Firing);
        rig.wait(59);
        assert_eq!(rig.holds(), [("alarm_firing", false)]);
        assert_eq!(rig.wait(30), "aaa");
        assert_eq!((rig.phase(rollout), rig.service().quarantine.len()), ("rolled back", 0));
    }
}

#[test]
fn the_last_wave_is_watched_unless_there_is_nothing_to_compare() {
    for (query, phase) in [("up", "rolling"), ("$changed > $unchanged", "completed")] {
        let (mut rig, rollout) = after_canary(query, AlarmAction::Halt);
        assert_eq!(rig.wait(80), "bbb");
        assert_eq!(rig.phase(rollout), phase);
        rig.wait(60);
        assert_eq!(rig.phase(rollout), "completed");
    }
}

#[test]
fn resume_does_not_pass_a_firing_alarm() {
    let (mut rig, rollout) = after_canary("up", AlarmAction::Halt);
    rig.alarm = Some(AlarmReading::Firing);
    rig.wait(70);
    assert_eq!(rig.ask(person("ann"), Request::Resume), Reply::Done);
    assert_eq!(rig.wait(30), "baa");
    assert_eq!(rig.phase(rollout), "halted");
    rig.operate(Request::OpenGate { rollout, gate: "errors".into() });
    rig.operate(Request::Resume);
    assert_eq!(rig.wait(60), "bbb");
}

#[test]
fn an_unknown_or_silent_alarm_only_holds() {
    for reading in [None, Some(AlarmReading::Unknown { reason: "no data".into() })] {
        let (mut rig, _) = after_canary("up", AlarmAction::Rollback);
        rig.alarm = reading;
        assert_eq!(rig.wait(120), "baa");
        assert_eq!(rig.holds(), [("alarm_unknown", true)]);
        rig.alarm = Some(AlarmReading::Quiet);
        assert_eq!(rig.wait(55), "baa");
        assert_eq!(rig.wait(60), "bbb");
    }
}

#[test]
fn a_flapping_alarm_only_holds() {
    let (mut rig, _) = after_canary("up", AlarmAction::Rollback);
    for reading in [AlarmReading::Firing, AlarmReading::Quiet].into_iter().cycle().take(6) {
        rig.alarm = Some(reading);
        assert_eq!(rig.wait(50), "baa");
    }
}

#[test]
fn a_flapping_alarm_needs_a_person_until_one_state_lasts() {
    let unknown = AlarmReading::Unknown { reason: "no data".into() };
    for (other, last, releases) in
        [(AlarmReading::Quiet, AlarmReading::Quiet, "bbb"), (unknown, AlarmReading::Firing, "aaa")]
    {
        let (mut rig, _) = after_canary("up", AlarmAction::Rollback);
        for (round, reading) in [AlarmReading::Firing, other].into_iter().cycle().take(10).enumerate() {
            rig.alarm = Some(reading);
            assert_eq!(rig.wait(40), "baa");
            assert_eq!(rig.holds() == [("alarm_unknown", true)], round >= 4, "{round}");
        }
        rig.alarm = Some(last);
        assert_eq!(rig.wait(120), releases);
    }
}

#[test]
fn a_comparison_that_was_never_read_holds_the_completion() {
    let downtime = Request::Push {
        release: release("b"),
        policy: None,
        provenance: Default::default(),
        options: PushOptions { also: Default::default(), downtime: true, rename_from: None },
    };
    for (hosts, request, releases) in
        [(1, push("b", None), "b"), (1, Request::Restart, "a"), (3, downtime, "bbb")]
    {
        let mut rig =
            Rig::new(hosts, |it| it.alarms = vec![alarm("$changed > $unchanged", AlarmAction::Rollback)]);
        let Reply::Accepted(rollout) = rig.operate(request) else { panic!("not accepted") };
        assert_eq!(rig.wait(200), releases);
        assert_eq!(rig.holds(), [("alarm_unknown", true)]);
        rig.operate(Request::OpenGate { rollout, gate: "errors".into() });
        rig.wait(1);
        assert_eq!(rig.phase(rollout), "completed");
    }
}

#[test]
fn a_second_canary_does_not_count_as_a_comparison() {
    let mut rig = Rig::new(2, |it| it.alarms = vec![alarm("$changed > $unchanged", AlarmAction::Halt)]);
    let rollout = rig.push("b");
    rig.wait(14);
    assert_eq!(rig.operate(Request::Exclude { host: "h1".parse().unwrap() }), Reply::Done);
    assert_eq!(rig.wait(200), "bb");
    assert_eq!((rig.phase(rollout), rig.service().rollouts[&rollout].waves), ("rolling", 2));
    assert!(rig.holds().contains(&("alarm_unknown", true)), "{:?}", rig.holds());
}

#[test]
fn hosts_on_a_superseded_release_are_not_compared_with() {
    for (seconds, releases, unchanged, hold) in
        [(25, "cba", vec![1], "alarm_watch"), (80, "cbb", vec![], "alarm_unknown")]
    {
        let mut rig = Rig::new(3, |it| it.gates = vec![approval(GatePoint::Done)]);
        rig.push("b");
        rig.wait(seconds);
        rig.set_policy(|it| it.alarms = vec![alarm("$changed > $unchanged", AlarmAction::Halt)]);
        rig.push("c");
        assert_eq!(rig.wait(60), releases);
        let queries = wanted_alarms(&rig.play.fleet);
        assert_eq!(queries.iter().map(|it| it.unchanged.len()).collect::<Vec<_>>(), unchanged);
        assert_eq!(rig.holds(), [(hold, unchanged.is_empty())]);
    }
}

#[test]
fn an_alarm_from_before_the_rollout_holds_its_start() {
    let mut rig = Rig::new(1, |it| it.alarms = vec![alarm("up", AlarmAction::Rollback)]);
    rig.alarm = Some(AlarmReading::Firing);
    rig.push("b");
    rig.wait(120);
    assert_eq!(rig.holds(), [("alarm_firing", true)]);
    rig.alarm = Some(AlarmReading::Quiet);
    assert_eq!(rig.wait(55), "a");
    assert_eq!(rig.wait(30), "b");
}

#[test]
fn an_alarm_with_a_new_source_is_not_armed() {
    let (mut rig, rollout) = after_canary("up", AlarmAction::Rollback);
    rig.set_policy(|it| it.alarms = vec![alarm("down", AlarmAction::Rollback)]);
    rig.alarm = Some(AlarmReading::Firing);
    assert_eq!(rig.wait(120), "baa");
    rig.assert_step_refused(Step::AlarmFired { rollout, alarm: "errors".into() });
}

#[test]
fn a_query_on_changed_hosts_holds_the_start_if_it_fires_for_the_old_release() {
    for (reading, releases) in
        [(AlarmReading::Firing, "aa"), (AlarmReading::Unknown { reason: "no data".into() }, "ba")]
    {
        let mut rig = Rig::new(2, |it| it.alarms = vec![alarm("$changed", AlarmAction::Rollback)]);
        rig.alarm = Some(reading);
        let rollout = rig.push("b");
        assert_eq!(rig.wait(120), releases);
        assert_eq!(rig.service().active, Some(rollout));
    }
}
