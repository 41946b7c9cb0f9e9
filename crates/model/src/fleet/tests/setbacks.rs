//! Hosts that revert because of infrastructure failures.

use super::*;

/// The host starts its change, hits an infrastructure failure, and reverts.
fn cause_setback(fixture: &mut Fixture, host: u32) {
    fixture.grant(host).unwrap();
    fixture.begin_change(host);
    let fence = fixture.fence(host);
    fixture.report(host, Report::Failed { fence, failure: failure(Cause::Infrastructure) });
    fixture.report_reverted(host);
}

#[test]
fn repeated_setbacks_halt_without_quarantine() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    for _ in 0..4 {
        cause_setback(&mut fixture, 1);
        assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling);
    }
    cause_setback(&mut fixture, 1);
    let why = Halt::Setback { host: h(1), times: 5, reason: "probe answered 503".into() };
    let text = "h1 rolled back 5 times in a row because of infrastructure failures, most recently: probe answered 503";
    assert_eq!(why.to_string(), text);
    assert_eq!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { during: HaltedPhase::Rolling, why }
    );
    assert!(fixture.service().quarantine().is_empty());
    assert!(fixture.grant(1).is_err(), "a halted rollout grants nothing");
    // An operator has fixed the host.
    assert_eq!(fixture.submit(Request::Resume), Reply::Done);
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling);
    cause_setback(&mut fixture, 1);
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling, "resume resets the count");
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    assert_eq!(fixture.host_service(1).setbacks, 0);
}

#[test]
fn setbacks_count_within_one_rollout() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    for _ in 0..4 {
        cause_setback(&mut fixture, 1);
    }
    let rollout = fixture.push_and_stage("c");
    fixture.start_wave(&[1]);
    cause_setback(&mut fixture, 1);
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling);
}

#[test]
fn replacing_a_queued_push_keeps_the_setback_count() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    for next in ["c", "d", "e", "f", "c"] {
        cause_setback(&mut fixture, 1);
        fixture.push_accepted(next);
    }
    assert!(matches!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { why: Halt::Setback { .. }, .. }
    ));
}

#[test]
fn release_failure_ends_a_halted_restart() {
    let mut fixture = Fixture::serving_with(2, policy(2));
    let Reply::Accepted(restart) = fixture.submit(Request::Restart) else { panic!("not accepted") };
    fixture.report_staged("a");
    fixture.step(Step::EndStaging { rollout: restart, dropped: Vec::new() }).unwrap();
    fixture.start_wave(&[1, 2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    for _ in 0..5 {
        cause_setback(&mut fixture, 1);
    }
    assert!(matches!(
        fixture.rollout(restart).phase,
        RolloutPhase::Halted { why: Halt::Setback { .. }, .. }
    ));
    fixture.report_failed(2);
    assert_eq!(fixture.outcome(restart), Some(&Outcome::Failed));
}

#[test]
fn setbacks_outside_rollouts_increase_the_backoff() {
    let mut fixture = Fixture::serving(2);
    fixture.submit(Request::Exclude { host: h(1) });
    fixture.deploy("b");
    fixture.submit(Request::Include { host: h(1) });
    for times in 1..3 {
        fixture.step(Step::Converge { host: h(1) }).unwrap();
        fixture.begin_change(1);
        let fence = fixture.fence(1);
        fixture.report(1, Report::Failed { fence, failure: failure(Cause::Infrastructure) });
        fixture.report_reverted(1);
        assert_eq!(fixture.host_service(1).abandoned, times, "the backoff grows");
    }
}

#[test]
fn release_failure_rolls_back_a_halted_rollout() {
    let mut fixture = Fixture::serving_with(3, policy(2));
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.end_wave();
    fixture.start_wave(&[2, 3]);
    fixture.grant(3).unwrap();
    fixture.begin_change(3);
    for _ in 0..5 {
        cause_setback(&mut fixture, 2);
    }
    assert!(matches!(fixture.rollout(rollout).phase, RolloutPhase::Halted { .. }));
    fixture.report_failed(3);
    assert!(
        matches!(fixture.rollout(rollout).phase, RolloutPhase::RollingBack { .. }),
        "{:?}",
        fixture.rollout(rollout).phase
    );
}
