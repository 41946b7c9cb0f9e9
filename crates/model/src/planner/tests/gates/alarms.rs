//! When an alarm holds, halts and rolls back.

use super::*;

/// Sets up a rollout whose alarm has been quiet for 30 s after the canary.
fn after_canary(query: &str, action: AlarmAction) -> (Fixture, RolloutId) {
    let mut fixture = Fixture::new(3, |it| it.alarms = vec![alarm(query, action)]);
    let rollout = fixture.push("b");
    assert_eq!(fixture.wait(50), "baa");
    assert_eq!(fixture.holds(), [("alarm_watch", false)]);
    (fixture, rollout)
}

#[test]
fn late_alarm_rolls_canary_back_without_quarantine() {
    for query in ["up", "$changed > $unchanged"] {
        let (mut fixture, rollout) = after_canary(query, AlarmAction::Rollback);
        fixture.alarm = Some(AlarmReading::Firing);
        fixture.wait(59);
        assert_eq!(fixture.holds(), [("alarm_firing", false)]);
        assert_eq!(fixture.wait(30), "aaa");
        assert_eq!(
            (fixture.phase(rollout), fixture.service().quarantine().len()),
            ("rolled back", 0)
        );
    }
}

#[test]
fn only_non_comparing_alarms_watch_the_last_wave() {
    for (query, phase) in [("up", "rolling"), ("$changed > $unchanged", "completed")] {
        let (mut fixture, rollout) = after_canary(query, AlarmAction::Halt);
        assert_eq!(fixture.wait(80), "bbb");
        assert_eq!(fixture.phase(rollout), phase);
        fixture.wait(60);
        assert_eq!(fixture.phase(rollout), "completed");
    }
}

#[test]
fn resume_does_not_pass_a_firing_alarm() {
    let (mut fixture, rollout) = after_canary("up", AlarmAction::Halt);
    fixture.alarm = Some(AlarmReading::Firing);
    fixture.wait(70);
    assert_eq!(fixture.submit(person("ann"), Request::Resume), Reply::Done);
    assert_eq!(fixture.wait(30), "baa");
    assert_eq!(fixture.phase(rollout), "halted");
    fixture.submit_as_operator(Request::OpenGate { rollout, gate: "errors".into() });
    fixture.submit_as_operator(Request::Resume);
    assert_eq!(fixture.wait(60), "bbb");
}

#[test]
fn unknown_or_silent_alarm_only_holds() {
    for reading in [None, Some(AlarmReading::Unknown { reason: "no data".into() })] {
        let (mut fixture, _) = after_canary("up", AlarmAction::Rollback);
        fixture.alarm = reading;
        assert_eq!(fixture.wait(120), "baa");
        assert_eq!(fixture.holds(), [("alarm_unknown", true)]);
        fixture.alarm = Some(AlarmReading::Quiet);
        assert_eq!(fixture.wait(55), "baa");
        assert_eq!(fixture.wait(60), "bbb");
    }
}

#[test]
fn flapping_alarm_only_holds() {
    let (mut fixture, _) = after_canary("up", AlarmAction::Rollback);
    for reading in [AlarmReading::Firing, AlarmReading::Quiet].into_iter().cycle().take(6) {
        fixture.alarm = Some(reading);
        assert_eq!(fixture.wait(50), "baa");
    }
}

#[test]
fn flapping_alarm_needs_person_until_one_state_lasts() {
    let unknown = AlarmReading::Unknown { reason: "no data".into() };
    for (other, last, releases) in
        [(AlarmReading::Quiet, AlarmReading::Quiet, "bbb"), (unknown, AlarmReading::Firing, "aaa")]
    {
        let (mut fixture, _) = after_canary("up", AlarmAction::Rollback);
        for (round, reading) in
            [AlarmReading::Firing, other].into_iter().cycle().take(10).enumerate()
        {
            fixture.alarm = Some(reading);
            assert_eq!(fixture.wait(40), "baa");
            assert_eq!(fixture.holds() == [("alarm_unknown", true)], round >= 4, "{round}");
        }
        fixture.alarm = Some(last);
        assert_eq!(fixture.wait(120), releases);
    }
}

#[test]
fn comparison_that_was_never_read_holds_completion() {
    let downtime = Request::Push {
        release: release("b"),
        policy: None,
        provenance: Default::default(),
        options: PushOptions { also: Default::default(), downtime: true, rename_from: None },
    };
    for (hosts, request, releases) in
        [(1, push("b", None), "b"), (1, Request::Restart, "a"), (3, downtime, "bbb")]
    {
        let mut fixture = Fixture::new(hosts, |it| {
            it.alarms = vec![alarm("$changed > $unchanged", AlarmAction::Rollback)];
        });
        let Reply::Accepted(rollout) = fixture.submit_as_operator(request) else {
            panic!("not accepted")
        };
        assert_eq!(fixture.wait(200), releases);
        assert_eq!(fixture.holds(), [("alarm_unknown", true)]);
        fixture.submit_as_operator(Request::OpenGate { rollout, gate: "errors".into() });
        fixture.wait(1);
        assert_eq!(fixture.phase(rollout), "completed");
    }
}

#[test]
fn second_canary_does_not_count_as_a_comparison() {
    let mut fixture =
        Fixture::new(2, |it| it.alarms = vec![alarm("$changed > $unchanged", AlarmAction::Halt)]);
    let rollout = fixture.push("b");
    fixture.wait(14);
    assert_eq!(
        fixture.submit_as_operator(Request::Exclude { host: "h1".parse().unwrap() }),
        Reply::Done
    );
    assert_eq!(fixture.wait(200), "bb");
    assert_eq!(
        (fixture.phase(rollout), fixture.service().rollouts()[&rollout].waves),
        ("rolling", 2)
    );
    assert!(fixture.holds().contains(&("alarm_unknown", true)), "{:?}", fixture.holds());
}

#[test]
fn comparison_excludes_hosts_on_a_superseded_release() {
    for (seconds, releases, unchanged, hold) in
        [(25, "cba", vec![1], "alarm_watch"), (80, "cbb", vec![], "alarm_unknown")]
    {
        let mut fixture = Fixture::new(3, |it| it.gates = vec![approval(GatePoint::Done)]);
        fixture.push("b");
        fixture.wait(seconds);
        fixture
            .set_policy(|it| it.alarms = vec![alarm("$changed > $unchanged", AlarmAction::Halt)]);
        fixture.push("c");
        assert_eq!(fixture.wait(60), releases);
        let queries = wanted_alarms(&fixture.harness.fleet);
        assert_eq!(queries.iter().map(|it| it.unchanged.len()).collect::<Vec<_>>(), unchanged);
        assert_eq!(fixture.holds(), [(hold, unchanged.is_empty())]);
    }
}

#[test]
fn alarm_from_before_the_rollout_holds_its_start() {
    let mut fixture = Fixture::new(1, |it| it.alarms = vec![alarm("up", AlarmAction::Rollback)]);
    fixture.alarm = Some(AlarmReading::Firing);
    fixture.push("b");
    fixture.wait(120);
    assert_eq!(fixture.holds(), [("alarm_firing", true)]);
    fixture.alarm = Some(AlarmReading::Quiet);
    assert_eq!(fixture.wait(55), "a");
    assert_eq!(fixture.wait(30), "b");
}

#[test]
fn alarm_with_a_new_source_is_not_armed() {
    let (mut fixture, rollout) = after_canary("up", AlarmAction::Rollback);
    fixture.set_policy(|it| it.alarms = vec![alarm("down", AlarmAction::Rollback)]);
    fixture.alarm = Some(AlarmReading::Firing);
    assert_eq!(fixture.wait(120), "baa");
    fixture.assert_step_refused(Step::AlarmFired { rollout, alarm: "errors".into() });
}

#[test]
fn changed_hosts_query_firing_early_holds_the_start() {
    for (reading, releases) in
        [(AlarmReading::Firing, "aa"), (AlarmReading::Unknown { reason: "no data".into() }, "ba")]
    {
        let mut fixture =
            Fixture::new(2, |it| it.alarms = vec![alarm("$changed", AlarmAction::Rollback)]);
        fixture.alarm = Some(reading);
        let rollout = fixture.push("b");
        assert_eq!(fixture.wait(120), releases);
        assert_eq!(fixture.service().active_id(), Some(rollout));
    }
}
