//! Operator requests.

use super::*;

#[test]
fn overrides_require_a_reason() {
    let table = [
        Request::ResolveMigration { release: id("m1"), verdict: Verdict::Retry },
        Request::ReleaseQuarantine { release: id("b") },
        Request::BreakSlot { host: h(1) },
        Request::BreakMigrationLock,
        Request::BreakGrant {
            lock: Lock::Migration,
            fence: Fence { incarnation: Incarnation(1), revision: Revision(1) },
        },
        Request::Exclude { host: h(1) },
    ];
    for request in table {
        let mut lab = Lab::serving(1);
        let act = Act::Ask { service: web(), by: by(" "), request: request.clone() };
        assert_refused(&lab.apply(act), "reason missing");
    }
}

#[test]
fn pause_resume_and_abort_need_a_rollout() {
    for request in [Request::Pause, Request::Resume, Request::Abort { leave: false }] {
        assert_refused(&Lab::serving(1).ask(request), "no rollout");
    }
    let mut lab = Lab::serving(1);
    lab.pushed("b");
    assert_refused(&lab.ask(Request::Resume), "not now");
}

#[test]
fn pause_revokes_only_unstarted_grants() {
    let mut lab = Lab::serving_with(3, policy(2));
    let rollout = lab.staged("b");
    lab.wave(&[1, 2, 3]);
    lab.grant(1).unwrap();
    lab.grant(2).unwrap();
    lab.begins(1);
    lab.ask(Request::Pause);
    assert_eq!((lab.here(2).change.clone(), lab.part(rollout, 2)), (None, PartState::Pending));
    assert_step_refused(&lab.grant(2), "outdated");
    lab.changes(1);
    lab.ask(Request::Resume);
    lab.finishes();
}

#[test]
fn early_abort_needs_no_rollback() {
    type Prepare = fn(&mut Lab);
    let table: &[(&str, Prepare)] = &[
        ("staging", |lab| {
            lab.pushed("b");
        }),
        ("migrating", |lab| {
            lab.staged("m1");
        }),
        ("migration unknown", |lab| {
            lab.staged("m1");
            lab.migrates(1, "m1", MigrationEnd::Unknown { reason: "lost".into() });
        }),
        ("rolling, no wave yet", |lab| {
            lab.staged("b");
        }),
    ];
    for (what, prepare) in table {
        let mut lab = Lab::serving(2);
        prepare(&mut lab);
        let rollout = lab.active();
        assert_eq!(lab.ask(Request::Abort { leave: false }), Reply::Done, "{what}");
        assert_eq!(lab.outcome(rollout), Some(&Outcome::Aborted), "{what}");
        assert_eq!((lab.service().active, lab.service().mixed), (None, false), "{what}");
        assert!(lab.service().quarantine.is_empty(), "{what}");
    }
}

fn half_way() -> (Lab, RolloutId) {
    let mut lab = Lab::serving_with(3, policy(2));
    let rollout = lab.staged("b");
    lab.wave(&[1, 2, 3]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.grant(2).unwrap();
    lab.begins(2);
    (lab, rollout)
}

#[test]
fn abort_rolls_back_and_cannot_be_aborted() {
    let (mut lab, rollout) = half_way();
    lab.ask(Request::Abort { leave: false });
    assert!(lab.here(2).change.as_ref().unwrap().revert);
    assert_refused(&lab.ask(Request::Abort { leave: false }), "busy");
    lab.moves(2, &[PhaseKind::Reverting]);
    lab.reverts(2);
    lab.finishes();
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Aborted));
    assert_eq!(lab.here(1).current_id(), Some(&id("a")));
    assert!(lab.service().quarantine.is_empty());
}

#[test]
fn abort_with_leave_marks_the_fleet_mixed() {
    let (mut lab, rollout) = half_way();
    lab.ask(Request::Abort { leave: true });
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Aborted));
    assert!(lab.service().mixed);
    lab.changes(2);
    lab.completes("c");
    assert!(!lab.service().mixed);
}

#[test]
fn rollback_targets_the_previous_release() {
    let mut lab = Lab::serving(2);
    assert_refused(&lab.ask(Request::Rollback), "nothing before");
    lab.completes("b");
    let Reply::Accepted(rollout) = lab.ask(Request::Rollback) else { panic!("refused") };
    assert_eq!(lab.rollout(rollout).target, Some(release("a")));
    lab.stages("a");
    lab.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    lab.finishes();
    assert_eq!(lab.service().last_completed(), Some(&release("a")));
    assert!(lab.service().quarantine.is_empty());
}

#[test]
fn rollback_reverts_active_and_drops_queued_push() {
    let (mut lab, rollout) = half_way();
    let next = lab.pushed("c");
    let Reply::Accepted(rollback) = lab.ask(Request::Rollback) else { panic!("refused") };
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::RollingBack { by: rollback });
    assert_eq!((lab.outcome(next), lab.service().next), (Some(&Outcome::Aborted), None));
    assert_eq!(lab.ask(Request::Rollback), Reply::Joined(rollback));
}

#[test]
fn restart_takes_every_host_through_a_change() {
    let mut lab = Lab::bare(1);
    assert_refused(&lab.ask(Request::Restart), "not now");
    let mut lab = Lab::serving(2);
    let Reply::Accepted(rollout) = lab.ask(Request::Restart) else { panic!("refused") };
    assert_refused(&lab.ask(Request::Restart), "busy");
    lab.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    assert_eq!((lab.part(rollout, 1), lab.part(rollout, 2)), (PartState::Pending, PartState::Pending));
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    assert_eq!(lab.outcome(rollout), Some(&Outcome::Failed));
    assert!(lab.service().quarantine.is_empty(), "it was good before");
    lab.reverts(1);
}

#[test]
fn aborted_restart_does_not_mark_the_fleet_mixed() {
    let mut lab = Lab::serving(2);
    let Reply::Accepted(rollout) = lab.ask(Request::Restart) else { panic!("refused") };
    lab.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    assert_eq!(lab.ask(Request::Abort { leave: true }), Reply::Done);
    assert_eq!((lab.outcome(rollout), lab.service().mixed), (Some(&Outcome::Aborted), false));
}

#[test]
fn breaking_a_slot_invalidates_its_fence() {
    let (mut lab, rollout) = half_way();
    assert_refused(&lab.ask(Request::BreakSlot { host: h(3) }), "not now");
    let fence = lab.fence(2);
    lab.ask(Request::BreakSlot { host: h(2) });
    assert_refused(&lab.report(2, Report::Changed { fence }), "outdated");
    assert_eq!(lab.part(rollout, 2), PartState::Pending);
}

#[test]
fn break_grant_requires_the_current_fence() {
    let (mut lab, _) = half_way();
    let fence = lab.fence(2);
    let break_grant = |lock, fence| Request::BreakGrant { lock, fence };
    let slot = |n| Lock::SlotOf(h(n));
    // Try another host's fence, and one that was never issued.
    let Reply::Refused(refusal) = lab.ask(break_grant(slot(3), fence)) else { panic!("expected a refusal") };
    let held =
        format!("assumed the slot of h3 with fence {fence}, but it is held by h2 with fence {fence} now");
    assert_eq!(refusal.to_string(), held);
    // The slot is broken and granted again before the operator confirms.
    assert_eq!(lab.ask(break_grant(slot(2), fence)), Reply::Done);
    lab.grant(2).unwrap();
    let new_fence = lab.fence(2);
    assert_ne!(new_fence, fence);
    let Reply::Refused(refusal) = lab.ask(break_grant(slot(2), fence)) else { panic!("expected a refusal") };
    assert!(refusal.to_string().ends_with(&format!("held by h2 with fence {new_fence} now")), "{refusal}");
    assert_eq!(lab.fence(2), new_fence, "the newer grant must survive");
    assert_eq!(lab.ask(break_grant(slot(2), new_fence)), Reply::Done);
    let Reply::Refused(refusal) = lab.ask(break_grant(Lock::Migration, new_fence)) else {
        panic!("expected a refusal")
    };
    let unheld = format!("assumed the migration lock with fence {new_fence}, but it is held by nobody now");
    assert_eq!(refusal.to_string(), unheld);
}

#[test]
fn exclude_or_drain_drops_a_pending_host() {
    for request in [Request::Exclude { host: h(3) }, Request::Drain { host: h(3) }] {
        let (mut lab, rollout) = half_way();
        lab.ask(request.clone());
        assert_eq!(lab.part(rollout, 3), PartState::Dropped, "{request:?}");
        lab.changes(2);
        assert_eq!(lab.step(Step::Complete { rollout }), Ok(()), "{request:?}");
    }
}

#[test]
fn exclude_or_drain_drops_an_abandoning_host() {
    for request in [Request::Exclude { host: h(2) }, Request::Drain { host: h(2) }] {
        let (mut lab, rollout) = half_way();
        lab.ask(request.clone());
        let fence = lab.fence(2);
        lab.moves(2, &[PhaseKind::Aborting]);
        lab.report(2, Report::Abandoned { fence, reason: "drain".into() });
        assert_eq!(lab.part(rollout, 2), PartState::Dropped, "{request:?}");
    }
}

#[test]
fn exclude_revokes_an_unstarted_grant() {
    let mut lab = Lab::serving(2);
    lab.staged("b");
    lab.wave(&[1, 2]);
    lab.grant(1).unwrap();
    lab.ask(Request::Exclude { host: h(1) });
    assert_eq!(lab.here(1).change, None);
    assert_step_refused(&lab.grant(1), "outdated");
}

#[test]
fn reverting_host_gets_another_turn_after_resume() {
    let mut lab = Lab::serving_with(2, Policy { on_failure: OnFailure::Pause, ..policy(1) });
    let rollout = lab.staged("b");
    lab.wave(&[1, 2]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    lab.ask(Request::ReleaseQuarantine { release: id("b") });
    lab.ask(Request::Resume);
    assert_eq!(lab.part(rollout, 1), PartState::Changing);
    lab.reverts(1);
    assert_eq!(lab.part(rollout, 1), PartState::Pending);
}

#[test]
fn pause_keeps_maintenance_grants() {
    let mut lab = Lab::serving_with(3, policy(2));
    lab.staged("b");
    lab.ask(Request::Drain { host: h(3) });
    lab.step(Step::Park { host: h(3) }).unwrap();
    lab.ask(Request::Pause);
    assert!(lab.here(3).change.is_some(), "an operator waits for the host");
}
