//! Failed releases and failed reverts.

use super::*;

fn assert_rolling_back(fixture: &Fixture, rollout: RolloutId) -> RolloutId {
    match fixture.rollout(rollout).phase {
        RolloutPhase::RollingBack { by: rollback } => rollback,
        ref phase => panic!("{rollout} is {phase}, not rolling back"),
    }
}

/// `b` is deployed on `h1`, and `h2` has begun its change.
fn mid_rollout(policy: Policy) -> (Fixture, RolloutId) {
    let mut fixture = Fixture::serving_with(4, policy);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.end_wave();
    fixture.start_wave(&[2, 3, 4]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    (fixture, rollout)
}

#[test]
fn failure_rolls_the_fleet_back() {
    let (mut fixture, rollout) = mid_rollout(policy(3));
    fixture.grant(3).unwrap();
    fixture.grant(4).unwrap();
    fixture.begin_change(3);
    fixture.report_failed(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    assert_eq!(fixture.active(), rollback);
    assert_eq!(fixture.host_service(4).change, None, "an unstarted grant is revoked");
    assert!(
        fixture.host_service(3).change.as_ref().unwrap().revert,
        "a started change is reverted"
    );
    assert!(!fixture.host_service(2).change.as_ref().unwrap().revert, "h2 is already reverting");
    let parts: Vec<_> = (1..=4).map(|host| fixture.part(rollback, host)).collect();
    assert_eq!(
        parts,
        [PartState::Pending, PartState::Pending, PartState::Pending, PartState::Changed]
    );
    fixture.report_reverted(2);
    fixture.report_phases(3, &[PhaseKind::Reverting]);
    fixture.report_reverted(3);
    assert_step_refused(&fixture.step(Step::Complete { rollout: rollback }), "host not free");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    assert_eq!(fixture.step(Step::Complete { rollout: rollback }), Ok(()));
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::RolledBack));
    assert_eq!(Outcome::RolledBack.exit_code(), 1);
    assert!(
        fixture
            .fleet
            .hosts_declaring(&web())
            .all(|(_, host_service)| host_service.current_id() == Some(&id("a")))
    );
}

#[test]
fn host_that_finishes_late_is_rolled_back() {
    let (mut fixture, rollout) = mid_rollout(policy(2));
    fixture.grant(3).unwrap();
    fixture.begin_change(3);
    fixture.report_failed(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    fixture.finish_change(3);
    assert_eq!(fixture.part(rollback, 3), PartState::Pending);
}

#[test]
fn outage_after_a_change_fails_only_a_faulty_release() {
    for (cause, fails) in [(Cause::Release, true), (Cause::Infrastructure, false)] {
        let (mut fixture, rollout) = mid_rollout(policy(1));
        fixture.report_out(1, cause);
        let rolls_back = matches!(fixture.rollout(rollout).phase, RolloutPhase::RollingBack { .. });
        assert_eq!(rolls_back, fails, "{cause:?}");
    }
}

#[test]
fn outage_reattributed_to_the_release_counts_once() {
    let (mut fixture, rollout) = mid_rollout(Policy { failure_tolerance: 1, ..policy(1) });
    fixture.report_out(1, Cause::Infrastructure);
    assert_eq!(fixture.part(rollout, 1), PartState::Changed);
    for _ in 0..3 {
        fixture.report_out(1, Cause::Release);
        assert_eq!(fixture.part(rollout, 1), PartState::Failed);
        assert_eq!(fixture.rollout(rollout).failures.len(), 1);
        assert_eq!(
            fixture.rollout(rollout).phase,
            RolloutPhase::Rolling,
            "one failure is tolerated"
        );
    }
    let (mut fixture, rollout) = mid_rollout(policy(1));
    fixture.report_out(1, Cause::Infrastructure);
    fixture.report_out(1, Cause::Release);
    assert_rolling_back(&fixture, rollout);
}

#[test]
fn failures_within_tolerance_do_not_roll_back() {
    let (mut fixture, rollout) = mid_rollout(Policy { failure_tolerance: 1, ..policy(1) });
    fixture.report_failed(2);
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling);
    assert!(fixture.service().quarantine().is_empty());
    fixture.report_reverted(2);
    assert_eq!(fixture.part(rollout, 2), PartState::Failed);
    fixture.grant(3).unwrap();
    fixture.finish_change(3);
    fixture.grant(4).unwrap();
    fixture.begin_change(4);
    fixture.report_failed(4);
    assert_rolling_back(&fixture, rollout);
}

#[test]
fn rollout_completes_despite_tolerated_failures() {
    let (mut fixture, rollout) = mid_rollout(Policy { failure_tolerance: 1, ..policy(1) });
    fixture.report_failed(2);
    fixture.report_reverted(2);
    fixture.finish_rollout();
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Completed));
}

#[test]
fn failure_on_all_hosts_ignores_the_tolerance() {
    let mut fixture = Fixture::serving_with(1, Policy { failure_tolerance: 5, ..policy(1) });
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    assert_rolling_back(&fixture, rollout);
    assert!(fixture.service().quarantine().contains_key(&id("b")));
}

#[test]
fn rollout_with_only_failed_hosts_can_be_given_up() {
    let mut fixture = Fixture::serving_with(3, Policy { failure_tolerance: 1, ..policy(1) });
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_reverted(1);
    assert_step_refused(&fixture.step(Step::GiveUp { rollout }), "not now");
    fixture.terminate(2);
    fixture.terminate(3);
    assert_step_refused(&fixture.step(Step::Complete { rollout }), "not now");
    assert_eq!(fixture.step(Step::GiveUp { rollout }), Ok(()));
    assert_rolling_back(&fixture, rollout);
}

#[test]
fn rollout_without_hosts_does_not_complete() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.terminate(1);
    fixture.terminate(2);
    assert_step_refused(&fixture.step(Step::Complete { rollout }), "not now");
    assert_step_refused(&fixture.step(Step::GiveUp { rollout }), "not now");
    fixture.enrol(3);
    assert_eq!(fixture.step(Step::Adopt { rollout, host: h(3) }), Ok(()), "the push is not lost");
}

#[test]
fn on_failure_pause_waits_for_an_operator() {
    let pause = Policy { on_failure: OnFailure::Pause, ..policy(2) };
    let (mut fixture, rollout) = mid_rollout(pause.clone());
    fixture.grant(3).unwrap();
    fixture.report_failed(2);
    let why = Halt::Failed { host: h(2) };
    assert_eq!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { during: HaltedPhase::Rolling, why }
    );
    assert_eq!(fixture.host_service(3).change, None);
    assert_refused(&fixture.push("b"), "quarantined");
    fixture.report_reverted(2);
    fixture.submit(Request::Abort { leave: false });
    let rollback = assert_rolling_back(&fixture, rollout);
    fixture.finish_rollout();
    assert_eq!(
        (fixture.outcome(rollback), fixture.outcome(rollout)),
        (Some(&Outcome::Completed), Some(&Outcome::Aborted))
    );

    let (mut fixture, rollout) = mid_rollout(pause);
    fixture.report_failed(2);
    fixture.report_reverted(2);
    fixture.submit(Request::ReleaseQuarantine { release: id("b") });
    assert_eq!(fixture.submit(Request::Resume), Reply::Done);
    assert_eq!(fixture.part(rollout, 2), PartState::Pending);
    fixture.finish_rollout();
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Completed));
}

#[test]
fn first_rollout_that_fails_leaves_nothing_running() {
    let mut fixture = Fixture::undeployed(2);
    let rollout = fixture.push_and_stage("a");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.end_wave();
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    assert_eq!(fixture.rollout(rollback).target, None);
    fixture.report_reverted(2);
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    assert_eq!(fixture.host_service(1).change.as_ref().unwrap().to, None);
    fixture.finish_change(1);
    assert_eq!(fixture.step(Step::Complete { rollout: rollback }), Ok(()));
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Failed));
    assert_eq!(Outcome::Failed.exit_code(), 1);
    assert_eq!(
        (fixture.host_service(1).current_id(), fixture.host_service(1).availability),
        (None, Availability::Out)
    );
    assert_eq!(fixture.service().last_completed(), None);
}

#[test]
fn stuck_host_fails_the_rollback() {
    let (mut fixture, rollout) = mid_rollout(policy(2));
    fixture.report_failed(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    assert_step_refused(&fixture.step(Step::GiveUp { rollout: rollback }), "not now");
    fixture.report_stuck(2, Cause::Release);
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    assert_step_refused(&fixture.step(Step::GiveUp { rollout: rollback }), "not now");
    fixture.finish_change(1);
    assert_step_refused(&fixture.step(Step::Complete { rollout: rollback }), "not now");
    assert_eq!(fixture.step(Step::GiveUp { rollout: rollback }), Ok(()));
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::RollbackFailed));
    assert_eq!(Outcome::RollbackFailed.exit_code(), 2);
    assert!(fixture.host_service(2).change.is_some(), "its slot stays held");
    assert_eq!(fixture.submit(Request::BreakSlot { host: h(2) }), Reply::Done);
    assert!(fixture.host_service(2).change.is_none());
}

#[test]
fn previously_stuck_host_fails_its_rollback_part() {
    let (mut fixture, rollout) = mid_rollout(Policy { failure_tolerance: 1, ..policy(2) });
    fixture.report_failed(2);
    fixture.report_stuck(2, Cause::Release);
    fixture.grant(3).unwrap();
    fixture.begin_change(3);
    fixture.report_failed(3);
    assert_eq!(fixture.part(assert_rolling_back(&fixture, rollout), 2), PartState::Failed);
}

#[test]
fn stuck_host_without_fallback_triggers_rollback() {
    // `h1` is left on a quarantined release, so it cannot revert when the next one fails.
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_stuck(1, Cause::Release);
    assert_rolling_back(&fixture, rollout);
}

#[test]
fn rollback_skips_unaffected_hosts() {
    let (mut fixture, rollout) = mid_rollout(policy(2));
    fixture.report_out(4, Cause::Infrastructure);
    fixture.enrol(5);
    fixture.report_failed(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    let hosts: Vec<_> = fixture.rollout(rollback).parts.keys().cloned().collect();
    assert_eq!(hosts, [h(1), h(2), h(3)], "h4 was already unhealthy, h5 is new");
}

#[test]
fn rollback_completes_after_the_stuck_host_departs() {
    let (mut fixture, rollout) = mid_rollout(policy(2));
    fixture.report_failed(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    fixture.report_stuck(2, Cause::Release);
    fixture.terminate(2);
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    assert_eq!(fixture.step(Step::Complete { rollout: rollback }), Ok(()));
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::RolledBack));
}

#[test]
fn breaking_a_slot_retries_the_rollback() {
    let (mut fixture, rollout) = mid_rollout(policy(2));
    fixture.report_failed(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    fixture.report_stuck(2, Cause::Release);
    fixture.submit(Request::BreakSlot { host: h(2) });
    assert_eq!(fixture.part(rollback, 2), PartState::Pending);
    fixture.finish_rollout();
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::RolledBack));
}

#[test]
fn host_reporting_the_failed_release_joins_rollback() {
    // The slot of `h2` is broken mid-change. The fleet still records the old release, but the host
    // finishes the change.
    let (mut fixture, rollout) = mid_rollout(policy(2));
    fixture.submit(Request::BreakSlot { host: h(2) });
    fixture.grant(3).unwrap();
    fixture.begin_change(3);
    fixture.report_failed(3);
    let rollback = assert_rolling_back(&fixture, rollout);
    assert!(
        !fixture.rollout(rollback).parts.contains_key(&h(2)),
        "h2 is recorded on the old release"
    );
    fixture.report(2, Report::CurrentRelease { release: Some(release("b")) });
    assert_eq!(fixture.part(rollback, 2), PartState::Pending);
    assert_step_refused(&fixture.step(Step::Complete { rollout: rollback }), "host not free");
}

#[test]
fn rollback_to_no_release_spends_no_budget() {
    let mut fixture = Fixture::undeployed(4);
    let rollout = fixture.push_and_stage("a");
    fixture.start_wave(&[1, 2, 3, 4]);
    for host in 1..=4 {
        fixture.grant(host).unwrap();
    }
    for host in 1..=3 {
        fixture.finish_change(host);
    }
    fixture.begin_change(4);
    fixture.report_failed(4);
    fixture.report_reverted(4);
    fixture.finish_rollout();
    assert_eq!(
        fixture.outcome(rollout),
        Some(&Outcome::Failed),
        "all three hosts should stop, although max_unavailable is 1"
    );
}

#[test]
fn default_rollout_is_the_one_being_rolled_back() {
    let mut fixture = Fixture::serving(2);
    assert_eq!(
        fixture.service().default_rollout(),
        fixture.service().rollouts().keys().next_back().copied(),
        "the default should be the latest rollout"
    );
    let aborted = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.submit(Request::Abort { leave: false });
    assert_ne!(fixture.active(), aborted, "the rollback is active");
    assert_eq!(fixture.service().default_rollout(), Some(aborted));
    fixture.finish_rollout();
    assert_eq!(fixture.service().active_id(), None);
    assert_eq!(fixture.service().default_rollout(), Some(aborted));
    assert_eq!(fixture.outcome(aborted).map(Outcome::exit_code), Some(1));
    fixture.submit(Request::Rollback);
    let newer = fixture.push_accepted("c");
    assert_eq!(fixture.service().default_rollout(), Some(newer));
}

#[test]
fn host_failure_does_not_end_a_rollback() {
    let (mut fixture, rollout) = mid_rollout(policy(2));
    fixture.report_failed(2);
    fixture.report_reverted(2);
    let rollback = assert_rolling_back(&fixture, rollout);
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    assert_eq!((fixture.part(rollback, 1), fixture.outcome(rollback)), (PartState::Failed, None));
    assert!(
        !fixture.service().quarantine().contains_key(&id("a")),
        "a completed release should not be quarantined"
    );
}

#[test]
fn halt_keeps_naming_the_first_failed_host() {
    let (mut fixture, rollout) = mid_rollout(Policy { on_failure: OnFailure::Pause, ..policy(2) });
    fixture.grant(3).unwrap();
    fixture.begin_change(3);
    fixture.report_failed(2);
    fixture.submit(Request::SetPolicy { policy: policy(2) });
    fixture.report_failed(3);
    let why = Halt::Failed { host: h(2) };
    assert_eq!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { during: HaltedPhase::Rolling, why }
    );
    assert_eq!(fixture.part(rollout, 3), PartState::Failed);
}

#[test]
fn breaking_a_slot_does_not_retry_a_failed_host() {
    let (mut fixture, rollout) = mid_rollout(Policy { failure_tolerance: 1, ..policy(1) });
    fixture.report_failed(2);
    assert_eq!(fixture.submit(Request::BreakSlot { host: h(2) }), Reply::Done);
    assert_eq!(fixture.part(rollout, 2), PartState::Failed);
}
