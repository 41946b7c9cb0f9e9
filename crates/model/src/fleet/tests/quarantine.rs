//! P6: a failed release stays failed.

use super::*;

/// `b` has failed on `h1`, and the fleet is back on `a`.
fn quarantined() -> (Lab, RolloutId) {
    let mut lab = Lab::serving(2);
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    lab.reverts(1);
    let rollback = lab.active();
    assert_eq!(lab.step(Step::Complete { rollout: rollback }), Ok(()));
    (lab, rollout)
}

#[test]
fn failed_release_is_rolled_back_and_quarantined() {
    let (mut lab, rollout) = quarantined();
    assert_eq!(lab.outcome(rollout), Some(&Outcome::RolledBack));
    assert_eq!(lab.service().quarantine[&id("b")].rollout, Some(rollout));
    assert_refused(&lab.push("b"), "quarantined");
    assert_eq!(lab.service().last_completed(), Some(&release("a")));
    assert!(!lab.service().wanted().contains(&&release("b")));
}

#[test]
fn lifting_a_quarantine_requires_a_reason() {
    let (mut lab, _) = quarantined();
    let request = Request::ReleaseQuarantine { release: id("b") };
    let silent = Act::Ask { service: web(), by: by(""), request: request.clone() };
    assert_refused(&lab.apply(silent), "reason missing");
    assert_eq!(lab.ask(request.clone()), Reply::Done);
    assert_refused(&lab.ask(request), "not now");
    assert_eq!(lab.here(1).failed, None);
    lab.completes("b");
}

#[test]
fn quarantined_release_gets_no_slot() {
    let mut lab = Lab::serving_with(3, Policy { on_failure: OnFailure::Pause, ..policy(2) });
    lab.staged("b");
    lab.wave(&[1, 2, 3]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    assert_step_refused(&lab.grant(2), "outdated");
    assert_refused(&lab.ask(Request::Resume), "not now");
}

#[test]
fn late_failure_quarantines_a_superseded_release() {
    let mut lab = Lab::serving(2);
    let old = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    let new = lab.staged("c");
    assert_eq!(lab.outcome(old), Some(&Outcome::Superseded { by: new }));
    lab.fails(1);
    assert!(lab.service().quarantine.contains_key(&id("b")));
    assert_eq!(lab.rollout(new).phase, RolloutPhase::Rolling, "the newer rollout continues");
    lab.reverts(1);
    lab.finishes();
    assert_eq!(lab.outcome(new), Some(&Outcome::Completed));
}

#[test]
fn queued_push_of_a_failed_release_fails() {
    let mut lab = Lab::serving(2);
    let first = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.pushed("c");
    let again = lab.pushed("b");
    lab.fails(1);
    assert!(matches!(lab.rollout(first).phase, RolloutPhase::RollingBack { .. }));
    assert_eq!(lab.outcome(again), Some(&Outcome::Failed));
    assert_eq!(lab.service().next, None);
}

#[test]
fn last_completed_release_is_not_quarantined() {
    let mut lab = Lab::serving(1);
    lab.enrol(2);
    let rollout = lab.staged("a");
    lab.wave(&[2]);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.fails(2);
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Failed));
    assert!(lab.service().quarantine.is_empty(), "there would be nothing to go back to");
    lab.reverts(2);
    assert_eq!(lab.here(2).failed.as_ref().map(|(failed, _)| failed), Some(&id("a")));
}

#[test]
fn joiner_never_gets_a_quarantined_release() {
    let (mut lab, _) = quarantined();
    lab.enrol(3);
    lab.stages("b");
    lab.stages("a");
    assert_eq!(lab.step(Step::Converge { host: h(3) }), Ok(()));
    assert_eq!(lab.here(3).change.as_ref().unwrap().to, Some(release("a")));
}

#[test]
fn quarantined_release_is_not_a_fallback() {
    let mut lab = Lab::serving(3);
    lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.end_wave();
    lab.wave(&[2]);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.fails(2);
    lab.reverts(2);
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    let change = lab.fleet.assignment(&h(1)).services[&web()].change.clone().unwrap();
    assert_eq!((change.from, change.fallback), (Some(release("b")), false));
}

#[test]
fn repeated_push_fails_with_the_original() {
    for staged in [false, true] {
        let mut lab = Lab::serving(3);
        lab.staged("b");
        lab.wave(&[1]);
        lab.grant(1).unwrap();
        lab.begins(1);
        lab.staged("c");
        let again = lab.pushed("b");
        if staged {
            lab.stages("b");
            lab.step(Step::EndStaging { rollout: again, dropped: Vec::new() }).unwrap();
        }
        lab.fails(1);
        let rolls_back = matches!(lab.rollout(again).phase, RolloutPhase::RollingBack { .. });
        assert_eq!((rolls_back, lab.outcome(again).cloned()), (staged, (!staged).then_some(Outcome::Failed)));
    }
}

#[test]
fn unstarted_repeated_push_fails_without_rollback() {
    let mut lab = Lab::serving(3);
    lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.staged("c");
    lab.ask(Request::Abort { leave: false });
    let again = lab.pushed("b");
    assert_eq!(lab.active(), again);
    lab.fails(1);
    assert_eq!(lab.outcome(again), Some(&Outcome::Failed), "there is nothing to roll back");
    assert_eq!(lab.service().active, None);
}
