//! Hosts that return after a drain or an exclusion.

use super::*;

#[test]
fn admit_during_rollback_skips_the_aborted_release() {
    let mut fixture = Fixture::serving_with(3, policy(3));
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.drain(1);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.submit(Request::Abort { leave: false });
    assert!(fixture.service().quarantine().is_empty(), "an abort quarantines nothing");
    assert_eq!(fixture.submit(Request::Admit { host: h(1) }), Reply::Done);
    assert_eq!(fixture.host_service(1).change.as_ref().unwrap().to, None);
}

#[test]
fn admit_cancels_an_unstarted_drain() {
    let mut fixture = Fixture::serving(2);
    fixture.submit(Request::Drain { host: h(1) });
    fixture.step(Step::Park { host: h(1) }).unwrap();
    fixture.submit(Request::Admit { host: h(1) });
    assert_eq!(
        (&fixture.host_service(1).change, fixture.host_service(1).availability),
        (&None, Availability::In)
    );
}

#[test]
fn readmitted_host_joins_the_rollback() {
    for (take_out, put_back) in [
        (Request::Drain { host: h(1) }, Request::Admit { host: h(1) }),
        (Request::Exclude { host: h(1) }, Request::Include { host: h(1) }),
    ] {
        let mut fixture = Fixture::serving(3);
        fixture.push_and_stage("b");
        fixture.start_wave(&[1, 2, 3]);
        fixture.grant(1).unwrap();
        fixture.finish_change(1);
        fixture.submit(take_out);
        fixture.grant(2).unwrap();
        fixture.begin_change(2);
        fixture.report_failed(2);
        let rollback = fixture.active();
        assert!(!fixture.rollout(rollback).parts.contains_key(&h(1)), "an operator took h1 out");
        assert_eq!(fixture.submit(put_back), Reply::Done);
        assert_eq!(fixture.part(rollback, 1), PartState::Pending, "h1 serves the failed release");
        fixture.report_reverted(2);
        assert!(fixture.step(Step::Complete { rollout: rollback }).is_err(), "h1 is not back yet");
        fixture.finish_rollout();
        assert_eq!(fixture.host_service(1).current_id(), Some(&id("a")));
    }
}

#[test]
fn admit_does_not_start_a_quarantined_release() {
    let mut fixture =
        Fixture::serving_with(2, Policy { on_failure: OnFailure::Pause, ..policy(2) });
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.drain(1);
    fixture.end_wave();
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    assert!(fixture.service().quarantine().contains_key(&id("b")));
    assert_eq!(fixture.submit(Request::Admit { host: h(1) }), Reply::Done);
    let change = fixture.fleet.assignment(&h(1)).services[&web()].change.clone().unwrap();
    assert_eq!((change.to, change.park), (None, false), "a failed release must not start");
    fixture.finish_change(1);
    assert_eq!(
        (fixture.host_service(1).current_id(), fixture.host_service(1).availability),
        (None, Availability::Out)
    );
    assert!(fixture.host_service(1).counted, "h1 should still count toward capacity");
}

/// `h1` and `h2` have started changing to `b`.
fn both_changing() -> Fixture {
    let mut fixture = Fixture::serving_with(3, policy(2));
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    for host in [1, 2] {
        fixture.grant(host).unwrap();
        fixture.begin_change(host);
    }
    fixture
}

#[test]
fn host_included_mid_change_joins_the_rollback() {
    for excluded_during in [false, true] {
        let mut fixture = both_changing();
        if !excluded_during {
            fixture.submit(Request::Exclude { host: h(1) });
        }
        fixture.report_failed(2);
        fixture.report_reverted(2);
        let rollback = fixture.active();
        if excluded_during {
            fixture.submit(Request::Exclude { host: h(1) });
        }
        fixture.submit(Request::Include { host: h(1) });
        assert_eq!(
            fixture.part(rollback, 1),
            PartState::Pending,
            "excluded during: {excluded_during}"
        );
        // The host finished its change before it received the request to revert.
        fixture.finish_change(1);
        assert_step_refused(&fixture.step(Step::Complete { rollout: rollback }), "host not free");
        fixture.finish_rollout();
        assert_eq!(
            fixture.host_service(1).current_id(),
            Some(&id("a")),
            "the rollback should cover h1"
        );
    }
}

#[test]
fn repeated_include_keeps_the_rollback_turn() {
    let mut fixture = both_changing();
    fixture.finish_change(1);
    fixture.report_failed(2);
    let rollback = fixture.active();
    fixture.start_wave(&[1]);
    fixture.submit(Request::Include { host: h(1) });
    assert_eq!(fixture.grant(1), Ok(()));
    fixture.submit(Request::Include { host: h(1) });
    assert_eq!(fixture.part(rollback, 1), PartState::Changing);
}

#[test]
fn exclude_then_include_continues_the_rollback_turn() {
    for (mut fixture, expected) in [
        (Fixture::serving(2), PartState::Pending),
        (Fixture::at_newest_level(2), PartState::Changing),
    ] {
        fixture.push_and_stage("b");
        fixture.start_wave(&[1]);
        fixture.grant(1).unwrap();
        fixture.finish_change(1);
        fixture.submit(Request::Abort { leave: false });
        fixture.start_wave(&[1]);
        fixture.grant(1).unwrap();
        fixture.begin_change(1);
        fixture.submit(Request::Exclude { host: h(1) });
        fixture.submit(Request::Include { host: h(1) });
        assert_eq!(fixture.part(fixture.active(), 1), expected, "level {}", fixture.fleet.level);
        fixture.finish_change(1);
        fixture.finish_rollout();
    }
}

#[test]
fn admitted_host_does_not_rejoin_a_push() {
    let mut fixture = Fixture::serving(3);
    let rollout = fixture.push_and_stage("b");
    fixture.submit(Request::Drain { host: h(3) });
    fixture.submit(Request::Admit { host: h(3) });
    assert_eq!(
        fixture.part(rollout, 3),
        PartState::Dropped,
        "the planner adopts it when the canary wave has soaked"
    );
}

#[test]
fn host_admitted_without_a_release_gets_another_turn() {
    let mut fixture =
        Fixture::serving_with(2, Policy { on_failure: OnFailure::Pause, ..policy(2) });
    fixture.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.drain(1);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    fixture.submit(Request::Admit { host: h(1) });
    fixture.finish_change(1);
    assert_eq!(
        (fixture.host_service(1).current_id(), fixture.part(rollout, 1)),
        (None, PartState::Pending)
    );
}

/// `h1` was drained while it ran `a`, and was then admitted. Before it reports its restart, it falls
/// silent, and `b` completes on `h2`.
fn admitted_and_overtaken() -> Fixture {
    let mut fixture = Fixture::at_newest_level(2);
    fixture.submit(Request::SetPolicy { policy: policy(2) });
    fixture.drain(1);
    fixture.submit(Request::Admit { host: h(1) });
    fixture.submit(Request::Exclude { host: h(1) });
    fixture.push_and_stage("b");
    fixture.submit(Request::Include { host: h(1) });
    fixture.apply(Mutation::MarkSilent { host: h(1) });
    fixture.finish_rollout();
    fixture
}

#[test]
fn completion_withdraws_admitted_hosts_old_release() {
    let fixture = admitted_and_overtaken();
    assert_eq!(fixture.host_service(1).change.as_ref().unwrap().to, None);
}

#[test]
fn restarted_host_keeps_the_withdrawn_release() {
    let mut fixture = admitted_and_overtaken();
    fixture.report_phases(1, &[PhaseKind::Starting]);
    assert_eq!(fixture.host_service(1).change.as_ref().unwrap().to, Some(release("a")));
}

#[test]
fn straggler_prevents_completion_from_level_7() {
    for (level, completes) in [(since::STRAGGLERS - 1, true), (since::STRAGGLERS, false)] {
        let mut fixture = Fixture::at_newest_level(2);
        fixture.fleet.level = level;
        let rollout = fixture.push_and_stage("b");
        fixture.submit(Request::Drain { host: h(2) });
        fixture.submit(Request::Admit { host: h(2) });
        fixture.start_wave(&[1]);
        fixture.grant(1).unwrap();
        fixture.finish_change(1);
        assert_eq!(fixture.step(Step::Complete { rollout }).is_ok(), completes, "level {level}");
    }
}
