//! Failed releases and failed reverts.

use super::*;

fn rolling_back(lab: &Lab, rollout: RolloutId) -> RolloutId {
    match lab.rollout(rollout).phase {
        RolloutPhase::RollingBack { by } => by,
        ref phase => panic!("{rollout} is {phase}, not rolling back"),
    }
}

/// `b` is deployed on `h1`, and fails on `h2` while `h3` is changing.
fn failing(policy: Policy) -> (Lab, RolloutId) {
    let mut lab = Lab::serving_with(4, policy);
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.end_wave();
    lab.wave(&[2, 3, 4]);
    lab.grant(2).unwrap();
    lab.begins(2);
    (lab, rollout)
}

#[test]
fn failure_rolls_the_fleet_back() {
    let (mut lab, rollout) = failing(policy(3));
    lab.grant(3).unwrap();
    lab.grant(4).unwrap();
    lab.begins(3);
    lab.fails(2);
    let by = rolling_back(&lab, rollout);
    assert_eq!(lab.active(), by);
    assert_eq!(lab.here(4).change, None, "an unstarted grant is revoked");
    assert!(lab.here(3).change.as_ref().unwrap().revert, "a started change is reverted");
    assert!(!lab.here(2).change.as_ref().unwrap().revert, "h2 is already reverting");
    let parts: Vec<_> = (1..=4).map(|host| lab.part(by, host)).collect();
    assert_eq!(parts, [PartState::Pending, PartState::Pending, PartState::Pending, PartState::Changed]);
    lab.reverts(2);
    lab.moves(3, &[PhaseKind::Reverting]);
    lab.reverts(3);
    assert_step_refused(&lab.step(Step::Complete { rollout: by }), "host not free");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    assert_eq!(lab.step(Step::Complete { rollout: by }), Ok(()));
    assert_eq!(lab.outcome(rollout), Some(&Outcome::RolledBack));
    assert_eq!(Outcome::RolledBack.exit_code(), 1);
    assert!(lab.fleet.declaring(&web()).all(|(_, here)| here.current_id() == Some(&id("a"))));
}

#[test]
fn host_that_finishes_late_is_rolled_back() {
    let (mut lab, rollout) = failing(policy(2));
    lab.grant(3).unwrap();
    lab.begins(3);
    lab.fails(2);
    let by = rolling_back(&lab, rollout);
    lab.changes(3);
    assert_eq!(lab.part(by, 3), PartState::Pending);
}

#[test]
fn outage_after_a_change_fails_only_a_faulty_release() {
    for (cause, fails) in [(Cause::Release, true), (Cause::Surroundings, false)] {
        let (mut lab, rollout) = failing(policy(1));
        lab.report_out(1, cause);
        let rolls_back = matches!(lab.rollout(rollout).phase, RolloutPhase::RollingBack { .. });
        assert_eq!(rolls_back, fails, "{cause:?}");
    }
}

#[test]
fn outage_reattributed_to_the_release_counts_once() {
    let (mut lab, rollout) = failing(Policy { failure_tolerance: 1, ..policy(1) });
    lab.report_out(1, Cause::Surroundings);
    assert_eq!(lab.part(rollout, 1), PartState::Changed);
    for _ in 0..3 {
        lab.report_out(1, Cause::Release);
        assert_eq!(lab.part(rollout, 1), PartState::Failed);
        assert_eq!(lab.rollout(rollout).failures.len(), 1);
        assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Rolling, "one is tolerated");
    }
    let (mut lab, rollout) = failing(policy(1));
    lab.report_out(1, Cause::Surroundings);
    lab.report_out(1, Cause::Release);
    rolling_back(&lab, rollout);
}

#[test]
fn failures_within_tolerance_do_not_roll_back() {
    let (mut lab, rollout) = failing(Policy { failure_tolerance: 1, ..policy(1) });
    lab.fails(2);
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Rolling);
    assert!(lab.service().quarantine.is_empty());
    lab.reverts(2);
    assert_eq!(lab.part(rollout, 2), PartState::Failed);
    lab.grant(3).unwrap();
    lab.changes(3);
    lab.grant(4).unwrap();
    lab.begins(4);
    lab.fails(4);
    rolling_back(&lab, rollout);
}

#[test]
fn rollout_completes_despite_tolerated_failures() {
    let (mut lab, rollout) = failing(Policy { failure_tolerance: 1, ..policy(1) });
    lab.fails(2);
    lab.reverts(2);
    lab.finishes();
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Completed));
}

#[test]
fn failure_on_all_hosts_ignores_the_tolerance() {
    let mut lab = Lab::serving_with(1, Policy { failure_tolerance: 5, ..policy(1) });
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    rolling_back(&lab, rollout);
    assert!(lab.service().quarantine.contains_key(&id("b")));
}

#[test]
fn rollout_with_only_failed_hosts_can_be_given_up() {
    let mut lab = Lab::serving_with(3, Policy { failure_tolerance: 1, ..policy(1) });
    let rollout = lab.staged("b");
    lab.wave(&[1, 2, 3]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    lab.reverts(1);
    assert_step_refused(&lab.step(Step::GiveUp { rollout }), "not now");
    lab.terminate(2);
    lab.terminate(3);
    assert_step_refused(&lab.step(Step::Complete { rollout }), "not now");
    assert_eq!(lab.step(Step::GiveUp { rollout }), Ok(()));
    rolling_back(&lab, rollout);
}

#[test]
fn rollout_without_hosts_does_not_complete() {
    let mut lab = Lab::serving(2);
    let rollout = lab.staged("b");
    lab.wave(&[1, 2]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.terminate(1);
    lab.terminate(2);
    assert_step_refused(&lab.step(Step::Complete { rollout }), "not now");
    assert_step_refused(&lab.step(Step::GiveUp { rollout }), "not now");
    lab.enrol(3);
    assert_eq!(lab.step(Step::Adopt { rollout, host: h(3) }), Ok(()), "the push is not lost");
}

#[test]
fn on_failure_pause_waits_for_an_operator() {
    let pause = Policy { on_failure: OnFailure::Pause, ..policy(2) };
    let (mut lab, rollout) = failing(pause.clone());
    lab.grant(3).unwrap();
    lab.fails(2);
    let why = Halt::Failed { host: h(2) };
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Halted { during: Halting::Rolling, why });
    assert_eq!(lab.here(3).change, None);
    assert_refused(&lab.push("b"), "quarantined");
    lab.reverts(2);
    lab.ask(Request::Abort { leave: false });
    let by = rolling_back(&lab, rollout);
    lab.finishes();
    assert_eq!((lab.outcome(by), lab.outcome(rollout)), (Some(&Outcome::Completed), Some(&Outcome::Aborted)));

    let (mut lab, rollout) = failing(pause);
    lab.fails(2);
    lab.reverts(2);
    lab.ask(Request::ReleaseQuarantine { release: id("b") });
    assert_eq!(lab.ask(Request::Resume), Reply::Done);
    assert_eq!(lab.part(rollout, 2), PartState::Pending);
    lab.finishes();
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Completed));
}

#[test]
fn first_rollout_that_fails_leaves_nothing_running() {
    let mut lab = Lab::bare(2);
    let rollout = lab.staged("a");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.end_wave();
    lab.wave(&[2]);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.fails(2);
    let by = rolling_back(&lab, rollout);
    assert_eq!(lab.rollout(by).target, None);
    lab.reverts(2);
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    assert_eq!(lab.here(1).change.as_ref().unwrap().to, None);
    lab.changes(1);
    assert_eq!(lab.step(Step::Complete { rollout: by }), Ok(()));
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Failed));
    assert_eq!(Outcome::Failed.exit_code(), 1);
    assert_eq!((lab.here(1).current_id(), lab.here(1).availability), (None, Availability::Out));
    assert_eq!(lab.service().last_completed(), None);
}

#[test]
fn stuck_host_fails_the_rollback() {
    let (mut lab, rollout) = failing(policy(2));
    lab.fails(2);
    let by = rolling_back(&lab, rollout);
    assert_step_refused(&lab.step(Step::GiveUp { rollout: by }), "not now");
    lab.stuck(2, Cause::Release);
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    assert_step_refused(&lab.step(Step::GiveUp { rollout: by }), "not now");
    lab.changes(1);
    assert_step_refused(&lab.step(Step::Complete { rollout: by }), "not now");
    assert_eq!(lab.step(Step::GiveUp { rollout: by }), Ok(()));
    assert_eq!(lab.outcome(rollout), Some(&Outcome::RollbackFailed));
    assert_eq!(Outcome::RollbackFailed.exit_code(), 2);
    assert!(lab.here(2).change.is_some(), "its slot stays held");
    assert_eq!(lab.ask(Request::BreakSlot { host: h(2) }), Reply::Done);
    assert!(lab.here(2).change.is_none());
}

#[test]
fn previously_stuck_host_fails_its_rollback_part() {
    let (mut lab, rollout) = failing(Policy { failure_tolerance: 1, ..policy(2) });
    lab.fails(2);
    lab.stuck(2, Cause::Release);
    lab.grant(3).unwrap();
    lab.begins(3);
    lab.fails(3);
    assert_eq!(lab.part(rolling_back(&lab, rollout), 2), PartState::Failed);
}

#[test]
fn stuck_host_without_fallback_triggers_rollback() {
    // `h1` is left on a quarantined release, so it cannot revert when the next one fails.
    let mut lab = Lab::serving(2);
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    lab.stuck(1, Cause::Release);
    rolling_back(&lab, rollout);
}

#[test]
fn rollback_skips_unaffected_hosts() {
    let (mut lab, rollout) = failing(policy(2));
    lab.report_out(4, Cause::Surroundings);
    lab.enrol(5);
    lab.fails(2);
    let by = rolling_back(&lab, rollout);
    let hosts: Vec<_> = lab.rollout(by).parts.keys().cloned().collect();
    assert_eq!(hosts, [h(1), h(2), h(3)], "h4 was already unhealthy, h5 is new");
}

#[test]
fn rollback_completes_after_the_stuck_host_departs() {
    let (mut lab, rollout) = failing(policy(2));
    lab.fails(2);
    let by = rolling_back(&lab, rollout);
    lab.stuck(2, Cause::Release);
    lab.terminate(2);
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    assert_eq!(lab.step(Step::Complete { rollout: by }), Ok(()));
    assert_eq!(lab.outcome(rollout), Some(&Outcome::RolledBack));
}

#[test]
fn breaking_a_slot_retries_the_rollback() {
    let (mut lab, rollout) = failing(policy(2));
    lab.fails(2);
    let by = rolling_back(&lab, rollout);
    lab.stuck(2, Cause::Release);
    lab.ask(Request::BreakSlot { host: h(2) });
    assert_eq!(lab.part(by, 2), PartState::Pending);
    lab.finishes();
    assert_eq!(lab.outcome(rollout), Some(&Outcome::RolledBack));
}

#[test]
fn host_reporting_the_failed_release_joins_rollback() {
    // The slot of `h2` is broken mid-change. The fleet still records the old release, but the host finishes the change.
    let (mut lab, rollout) = failing(policy(2));
    lab.ask(Request::BreakSlot { host: h(2) });
    lab.grant(3).unwrap();
    lab.begins(3);
    lab.fails(3);
    let by = rolling_back(&lab, rollout);
    assert!(!lab.rollout(by).parts.contains_key(&h(2)), "h2 is recorded on the old release");
    lab.report(2, Report::Runs { release: Some(release("b")) });
    assert_eq!(lab.part(by, 2), PartState::Pending);
    assert_step_refused(&lab.step(Step::Complete { rollout: by }), "host not free");
}

#[test]
fn rollback_to_no_release_spends_no_budget() {
    let mut lab = Lab::bare(4);
    let rollout = lab.staged("a");
    lab.wave(&[1, 2, 3, 4]);
    for host in 1..=4 {
        lab.grant(host).unwrap();
    }
    for host in 1..=3 {
        lab.changes(host);
    }
    lab.begins(4);
    lab.fails(4);
    lab.reverts(4);
    lab.finishes();
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Failed), "with one slot, and three hosts to take down");
}

#[test]
fn default_rollout_is_the_one_being_rolled_back() {
    let mut lab = Lab::serving(2);
    assert_eq!(
        lab.service().default_rollout(),
        lab.service().rollouts.keys().next_back().copied(),
        "the last one"
    );
    let aborted = lab.staged("b");
    lab.wave(&[1, 2]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.ask(Request::Abort { leave: false });
    assert_ne!(lab.active(), aborted, "the rollback is active");
    assert_eq!(lab.service().default_rollout(), Some(aborted));
    lab.finishes();
    assert_eq!(lab.service().active, None);
    assert_eq!(lab.service().default_rollout(), Some(aborted));
    assert_eq!(lab.outcome(aborted).map(Outcome::exit_code), Some(1));
    lab.ask(Request::Rollback);
    let newer = lab.pushed("c");
    assert_eq!(lab.service().default_rollout(), Some(newer));
}

#[test]
fn host_failure_does_not_end_a_rollback() {
    let (mut lab, rollout) = failing(policy(2));
    lab.fails(2);
    lab.reverts(2);
    let by = rolling_back(&lab, rollout);
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    assert_eq!((lab.part(by, 1), lab.outcome(by)), (PartState::Failed, None));
    assert!(!lab.service().quarantine.contains_key(&id("a")), "it was good before");
}

#[test]
fn halt_keeps_naming_the_first_failed_host() {
    let (mut lab, rollout) = failing(Policy { on_failure: OnFailure::Pause, ..policy(2) });
    lab.grant(3).unwrap();
    lab.begins(3);
    lab.fails(2);
    lab.ask(Request::SetPolicy { policy: policy(2) });
    lab.fails(3);
    let why = Halt::Failed { host: h(2) };
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Halted { during: Halting::Rolling, why });
    assert_eq!(lab.part(rollout, 3), PartState::Failed);
}

#[test]
fn breaking_a_slot_does_not_retry_a_failed_host() {
    let (mut lab, rollout) = failing(Policy { failure_tolerance: 1, ..policy(1) });
    lab.fails(2);
    assert_eq!(lab.ask(Request::BreakSlot { host: h(2) }), Reply::Done);
    assert_eq!(lab.part(rollout, 2), PartState::Failed);
}
