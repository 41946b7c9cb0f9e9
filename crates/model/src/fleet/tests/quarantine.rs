//! Promise P6: a failed release stays failed.

use super::*;

/// `b` has failed on `h1`, and the fleet is back on `a`.
fn quarantined() -> (Fixture, RolloutId) {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_reverted(1);
    let rollback = fixture.active();
    assert_eq!(fixture.step(Step::Complete { rollout: rollback }), Ok(()));
    (fixture, rollout)
}

#[test]
fn failed_release_is_rolled_back_and_quarantined() {
    let (mut fixture, rollout) = quarantined();
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::RolledBack));
    assert_eq!(fixture.service().quarantine()[&id("b")].rollout, Some(rollout));
    assert_refused(&fixture.push("b"), "quarantined");
    assert_eq!(fixture.service().last_completed(), Some(&release("a")));
    assert!(!fixture.service().wanted_releases().contains(&&release("b")));
}

#[test]
fn lifting_a_quarantine_requires_a_reason() {
    let (mut fixture, _) = quarantined();
    let request = Request::ReleaseQuarantine { release: id("b") };
    let without_reason = Mutation::Request { service: web(), by: by(""), request: request.clone() };
    assert_refused(&fixture.apply(without_reason), "reason missing");
    assert_eq!(fixture.submit(request.clone()), Reply::Done);
    assert_refused(&fixture.submit(request), "not now");
    assert_eq!(fixture.host_service(1).failed, None);
    fixture.deploy("b");
}

#[test]
fn quarantined_release_gets_no_slot() {
    let mut fixture =
        Fixture::serving_with(3, Policy { on_failure: OnFailure::Pause, ..policy(2) });
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    assert_step_refused(&fixture.grant(2), "outdated");
    assert_refused(&fixture.submit(Request::Resume), "not now");
}

#[test]
fn late_failure_quarantines_a_superseded_release() {
    let mut fixture = Fixture::serving(2);
    let old = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    let new = fixture.push_and_stage("c");
    assert_eq!(fixture.outcome(old), Some(&Outcome::Superseded { by: new }));
    fixture.report_failed(1);
    assert!(fixture.service().quarantine().contains_key(&id("b")));
    assert_eq!(fixture.rollout(new).phase, RolloutPhase::Rolling, "the newer rollout continues");
    fixture.report_reverted(1);
    fixture.finish_rollout();
    assert_eq!(fixture.outcome(new), Some(&Outcome::Completed));
}

#[test]
fn queued_push_of_a_failed_release_fails() {
    let mut fixture = Fixture::serving(2);
    let first = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.push_accepted("c");
    let repeated = fixture.push_accepted("b");
    fixture.report_failed(1);
    assert!(matches!(fixture.rollout(first).phase, RolloutPhase::RollingBack { .. }));
    assert_eq!(fixture.outcome(repeated), Some(&Outcome::Failed));
    assert_eq!(fixture.service().next_id(), None);
}

#[test]
fn last_completed_release_is_not_quarantined() {
    let mut fixture = Fixture::serving(1);
    fixture.enrol(2);
    let rollout = fixture.push_and_stage("a");
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Failed));
    assert!(
        fixture.service().quarantine().is_empty(),
        "a quarantine would leave no rollback target"
    );
    fixture.report_reverted(2);
    assert_eq!(fixture.host_service(2).failed.as_ref().map(|(failed, _)| failed), Some(&id("a")));
}

#[test]
fn joiner_never_gets_a_quarantined_release() {
    let (mut fixture, _) = quarantined();
    fixture.enrol(3);
    fixture.report_staged("b");
    fixture.report_staged("a");
    assert_eq!(fixture.step(Step::Converge { host: h(3) }), Ok(()));
    assert_eq!(fixture.host_service(3).change.as_ref().unwrap().to, Some(release("a")));
}

#[test]
fn quarantined_release_is_not_a_fallback() {
    let mut fixture = Fixture::serving(3);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.end_wave();
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    fixture.report_reverted(2);
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    let change = fixture.fleet.assignment(&h(1)).services[&web()].change.clone().unwrap();
    assert_eq!((change.from, change.fallback), (Some(release("b")), false));
}

#[test]
fn repeated_push_fails_with_the_original() {
    for staged in [false, true] {
        let mut fixture = Fixture::serving(3);
        fixture.push_and_stage("b");
        fixture.start_wave(&[1]);
        fixture.grant(1).unwrap();
        fixture.begin_change(1);
        fixture.push_and_stage("c");
        let repeated = fixture.push_accepted("b");
        if staged {
            fixture.report_staged("b");
            fixture.step(Step::EndStaging { rollout: repeated, dropped: Vec::new() }).unwrap();
        }
        fixture.report_failed(1);
        let rolls_back =
            matches!(fixture.rollout(repeated).phase, RolloutPhase::RollingBack { .. });
        assert_eq!(
            (rolls_back, fixture.outcome(repeated).cloned()),
            (staged, (!staged).then_some(Outcome::Failed))
        );
    }
}

#[test]
fn unstarted_repeated_push_fails_without_rollback() {
    let mut fixture = Fixture::serving(3);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.push_and_stage("c");
    fixture.submit(Request::Abort { leave: false });
    let repeated = fixture.push_accepted("b");
    assert_eq!(fixture.active(), repeated);
    fixture.report_failed(1);
    assert_eq!(fixture.outcome(repeated), Some(&Outcome::Failed), "there is nothing to roll back");
    assert_eq!(fixture.service().active_id(), None);
}
