//! Hosts that revert because of infrastructure failures.

use super::*;

/// The host starts its change, hits an infrastructure failure, and reverts.
fn cause_setback(lab: &mut Lab, host: u32) {
    lab.grant(host).unwrap();
    lab.begins(host);
    let fence = lab.fence(host);
    lab.report(host, Report::Failed { fence, failure: failure(Cause::Surroundings) });
    lab.reverts(host);
}

#[test]
fn repeated_setbacks_halt_without_quarantine() {
    let mut lab = Lab::serving(2);
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    for _ in 0..4 {
        cause_setback(&mut lab, 1);
        assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Rolling);
    }
    cause_setback(&mut lab, 1);
    let why = Halt::SetBack { host: h(1), times: 5, reason: "probe answered 503".into() };
    let text = "h1 rolled back 5 times in a row because of infrastructure failures, most recently: probe answered 503";
    assert_eq!(why.to_string(), text);
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Halted { during: Halting::Rolling, why });
    assert!(lab.service().quarantine.is_empty());
    assert!(lab.grant(1).is_err(), "a halted rollout grants nothing");
    // An operator has fixed the host.
    assert_eq!(lab.ask(Request::Resume), Reply::Done);
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Rolling);
    cause_setback(&mut lab, 1);
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Rolling, "resume resets the count");
    lab.grant(1).unwrap();
    lab.changes(1);
    assert_eq!(lab.here(1).setbacks, 0);
}

#[test]
fn setbacks_count_within_one_rollout() {
    let mut lab = Lab::serving(2);
    lab.staged("b");
    lab.wave(&[1]);
    for _ in 0..4 {
        cause_setback(&mut lab, 1);
    }
    let rollout = lab.staged("c");
    lab.wave(&[1]);
    cause_setback(&mut lab, 1);
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Rolling);
}

#[test]
fn replacing_a_queued_push_keeps_the_setback_count() {
    let mut lab = Lab::serving(2);
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    for next in ["c", "d", "e", "f", "c"] {
        cause_setback(&mut lab, 1);
        lab.pushed(next);
    }
    assert!(matches!(lab.rollout(rollout).phase, RolloutPhase::Halted { why: Halt::SetBack { .. }, .. }));
}

#[test]
fn release_failure_ends_a_halted_restart() {
    let mut lab = Lab::serving_with(2, policy(2));
    let Reply::Accepted(restart) = lab.ask(Request::Restart) else { panic!("not accepted") };
    lab.stages("a");
    lab.step(Step::EndStaging { rollout: restart, dropped: Vec::new() }).unwrap();
    lab.wave(&[1, 2]);
    lab.grant(2).unwrap();
    lab.begins(2);
    for _ in 0..5 {
        cause_setback(&mut lab, 1);
    }
    assert!(matches!(lab.rollout(restart).phase, RolloutPhase::Halted { why: Halt::SetBack { .. }, .. }));
    lab.fails(2);
    assert_eq!(lab.outcome(restart), Some(&Outcome::Failed));
}

#[test]
fn setbacks_outside_rollouts_increase_the_backoff() {
    let mut lab = Lab::serving(2);
    lab.ask(Request::Exclude { host: h(1) });
    lab.completes("b");
    lab.ask(Request::Include { host: h(1) });
    for times in 1..3 {
        lab.step(Step::Converge { host: h(1) }).unwrap();
        lab.begins(1);
        let fence = lab.fence(1);
        lab.report(1, Report::Failed { fence, failure: failure(Cause::Surroundings) });
        lab.reverts(1);
        assert_eq!(lab.here(1).abandoned, times, "the backoff grows");
    }
}

#[test]
fn release_failure_rolls_back_a_halted_rollout() {
    let mut lab = Lab::serving_with(3, policy(2));
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.end_wave();
    lab.wave(&[2, 3]);
    lab.grant(3).unwrap();
    lab.begins(3);
    for _ in 0..5 {
        cause_setback(&mut lab, 2);
    }
    assert!(matches!(lab.rollout(rollout).phase, RolloutPhase::Halted { .. }));
    lab.fails(3);
    assert!(
        matches!(lab.rollout(rollout).phase, RolloutPhase::RollingBack { .. }),
        "{:?}",
        lab.rollout(rollout).phase
    );
}
