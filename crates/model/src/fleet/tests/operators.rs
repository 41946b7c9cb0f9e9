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
        let mut fixture = Fixture::serving(1);
        let mutation = Mutation::Request { service: web(), by: by(" "), request: request.clone() };
        assert_refused(&fixture.apply(mutation), "reason missing");
    }
}

#[test]
fn pause_resume_and_abort_need_a_rollout() {
    for request in [Request::Pause, Request::Resume, Request::Abort { leave: false }] {
        assert_refused(&Fixture::serving(1).submit(request), "no rollout");
    }
    let mut fixture = Fixture::serving(1);
    fixture.push_accepted("b");
    assert_refused(&fixture.submit(Request::Resume), "not now");
}

#[test]
fn pause_revokes_only_unstarted_grants() {
    let mut fixture = Fixture::serving_with(3, policy(2));
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.grant(1).unwrap();
    fixture.grant(2).unwrap();
    fixture.begin_change(1);
    fixture.submit(Request::Pause);
    assert_eq!(
        (fixture.host_service(2).change.clone(), fixture.part(rollout, 2)),
        (None, PartState::Pending)
    );
    assert_step_refused(&fixture.grant(2), "outdated");
    fixture.finish_change(1);
    fixture.submit(Request::Resume);
    fixture.finish_rollout();
}

#[test]
fn early_abort_needs_no_rollback() {
    type Prepare = fn(&mut Fixture);
    let table: &[(&str, Prepare)] = &[
        ("staging", |fixture| {
            fixture.push_accepted("b");
        }),
        ("migrating", |fixture| {
            fixture.push_and_stage("m1");
        }),
        ("migration unknown", |fixture| {
            fixture.push_and_stage("m1");
            fixture.run_migration(1, "m1", MigrationEnd::Unknown { reason: "lost".into() });
        }),
        ("rolling, no wave yet", |fixture| {
            fixture.push_and_stage("b");
        }),
    ];
    for (case, prepare) in table {
        let mut fixture = Fixture::serving(2);
        prepare(&mut fixture);
        let rollout = fixture.active();
        assert_eq!(fixture.submit(Request::Abort { leave: false }), Reply::Done, "{case}");
        assert_eq!(fixture.outcome(rollout), Some(&Outcome::Aborted), "{case}");
        assert_eq!(
            (fixture.service().active_id(), fixture.service().is_mixed()),
            (None, false),
            "{case}"
        );
        assert!(fixture.service().quarantine().is_empty(), "{case}");
    }
}

fn mid_rollout() -> (Fixture, RolloutId) {
    let mut fixture = Fixture::serving_with(3, policy(2));
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    (fixture, rollout)
}

#[test]
fn abort_rolls_back_and_cannot_be_aborted() {
    let (mut fixture, rollout) = mid_rollout();
    fixture.submit(Request::Abort { leave: false });
    assert!(fixture.host_service(2).change.as_ref().unwrap().revert);
    assert_refused(&fixture.submit(Request::Abort { leave: false }), "busy");
    fixture.report_phases(2, &[PhaseKind::Reverting]);
    fixture.report_reverted(2);
    fixture.finish_rollout();
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Aborted));
    assert_eq!(fixture.host_service(1).current_id(), Some(&id("a")));
    assert!(fixture.service().quarantine().is_empty());
}

#[test]
fn abort_with_leave_marks_the_fleet_mixed() {
    let (mut fixture, rollout) = mid_rollout();
    fixture.submit(Request::Abort { leave: true });
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Aborted));
    assert!(fixture.service().is_mixed());
    fixture.finish_change(2);
    fixture.deploy("c");
    assert!(!fixture.service().is_mixed());
}

#[test]
fn rollback_targets_the_previous_release() {
    let mut fixture = Fixture::serving(2);
    assert_refused(&fixture.submit(Request::Rollback), "nothing before");
    fixture.deploy("b");
    let Reply::Accepted(rollout) = fixture.submit(Request::Rollback) else { panic!("refused") };
    assert_eq!(fixture.rollout(rollout).target, Some(release("a")));
    fixture.report_staged("a");
    fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    fixture.finish_rollout();
    assert_eq!(fixture.service().last_completed(), Some(&release("a")));
    assert!(fixture.service().quarantine().is_empty());
}

#[test]
fn rollback_reverts_active_and_drops_queued_push() {
    let (mut fixture, rollout) = mid_rollout();
    let next = fixture.push_accepted("c");
    let Reply::Accepted(rollback) = fixture.submit(Request::Rollback) else { panic!("refused") };
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::RollingBack { by: rollback });
    assert_eq!(
        (fixture.outcome(next), fixture.service().next_id()),
        (Some(&Outcome::Aborted), None)
    );
    assert_eq!(fixture.submit(Request::Rollback), Reply::Joined(rollback));
}

#[test]
fn restart_takes_every_host_through_a_change() {
    let mut fixture = Fixture::undeployed(1);
    assert_refused(&fixture.submit(Request::Restart), "not now");
    let mut fixture = Fixture::serving(2);
    let Reply::Accepted(rollout) = fixture.submit(Request::Restart) else { panic!("refused") };
    assert_refused(&fixture.submit(Request::Restart), "busy");
    fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    assert_eq!(
        (fixture.part(rollout, 1), fixture.part(rollout, 2)),
        (PartState::Pending, PartState::Pending)
    );
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Failed));
    assert!(
        fixture.service().quarantine().is_empty(),
        "a completed release should not be quarantined"
    );
    fixture.report_reverted(1);
}

#[test]
fn aborted_restart_does_not_mark_the_fleet_mixed() {
    let mut fixture = Fixture::serving(2);
    let Reply::Accepted(rollout) = fixture.submit(Request::Restart) else { panic!("refused") };
    fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    assert_eq!(fixture.submit(Request::Abort { leave: true }), Reply::Done);
    assert_eq!(
        (fixture.outcome(rollout), fixture.service().is_mixed()),
        (Some(&Outcome::Aborted), false)
    );
}

#[test]
fn breaking_a_slot_invalidates_its_fence() {
    let (mut fixture, rollout) = mid_rollout();
    assert_refused(&fixture.submit(Request::BreakSlot { host: h(3) }), "not now");
    let fence = fixture.fence(2);
    fixture.submit(Request::BreakSlot { host: h(2) });
    assert_refused(&fixture.report(2, Report::Changed { fence }), "outdated");
    assert_eq!(fixture.part(rollout, 2), PartState::Pending);
}

#[test]
fn break_grant_requires_the_current_fence() {
    let (mut fixture, _) = mid_rollout();
    let fence = fixture.fence(2);
    let break_grant = |lock, fence| Request::BreakGrant { lock, fence };
    let slot = |n| Lock::SlotOf(h(n));
    // Try another host's fence, and one that was never issued.
    let Reply::Refused(refusal) = fixture.submit(break_grant(slot(3), fence)) else {
        panic!("expected a refusal")
    };
    let held_message = format!(
        "assumed the slot of h3 with fence {fence}, but it is held by h2 with fence {fence} now"
    );
    assert_eq!(refusal.to_string(), held_message);
    // The slot is broken and granted again before the operator confirms.
    assert_eq!(fixture.submit(break_grant(slot(2), fence)), Reply::Done);
    fixture.grant(2).unwrap();
    let new_fence = fixture.fence(2);
    assert_ne!(new_fence, fence);
    let Reply::Refused(refusal) = fixture.submit(break_grant(slot(2), fence)) else {
        panic!("expected a refusal")
    };
    assert!(
        refusal.to_string().ends_with(&format!("held by h2 with fence {new_fence} now")),
        "{refusal}"
    );
    assert_eq!(fixture.fence(2), new_fence, "the newer grant must survive");
    assert_eq!(fixture.submit(break_grant(slot(2), new_fence)), Reply::Done);
    let Reply::Refused(refusal) = fixture.submit(break_grant(Lock::Migration, new_fence)) else {
        panic!("expected a refusal")
    };
    let free_message =
        format!("assumed the migration lock with fence {new_fence}, but it is held by nobody now");
    assert_eq!(refusal.to_string(), free_message);
}

#[test]
fn exclude_or_drain_drops_a_pending_host() {
    for request in [Request::Exclude { host: h(3) }, Request::Drain { host: h(3) }] {
        let (mut fixture, rollout) = mid_rollout();
        fixture.submit(request.clone());
        assert_eq!(fixture.part(rollout, 3), PartState::Dropped, "{request:?}");
        fixture.finish_change(2);
        assert_eq!(fixture.step(Step::Complete { rollout }), Ok(()), "{request:?}");
    }
}

#[test]
fn exclude_or_drain_drops_an_abandoning_host() {
    for request in [Request::Exclude { host: h(2) }, Request::Drain { host: h(2) }] {
        let (mut fixture, rollout) = mid_rollout();
        fixture.submit(request.clone());
        let fence = fixture.fence(2);
        fixture.report_phases(2, &[PhaseKind::Aborting]);
        fixture.report(2, Report::Abandoned { fence, reason: "drain".into() });
        assert_eq!(fixture.part(rollout, 2), PartState::Dropped, "{request:?}");
    }
}

#[test]
fn exclude_revokes_an_unstarted_grant() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.submit(Request::Exclude { host: h(1) });
    assert_eq!(fixture.host_service(1).change, None);
    assert_step_refused(&fixture.grant(1), "outdated");
}

#[test]
fn reverting_host_gets_another_turn_after_resume() {
    let mut fixture =
        Fixture::serving_with(2, Policy { on_failure: OnFailure::Pause, ..policy(1) });
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.submit(Request::ReleaseQuarantine { release: id("b") });
    fixture.submit(Request::Resume);
    assert_eq!(fixture.part(rollout, 1), PartState::Changing);
    fixture.report_reverted(1);
    assert_eq!(fixture.part(rollout, 1), PartState::Pending);
}

#[test]
fn pause_keeps_maintenance_grants() {
    let mut fixture = Fixture::serving_with(3, policy(2));
    fixture.push_and_stage("b");
    fixture.submit(Request::Drain { host: h(3) });
    fixture.step(Step::Park { host: h(3) }).unwrap();
    fixture.submit(Request::Pause);
    assert!(
        fixture.host_service(3).change.is_some(),
        "a pause should not revoke the grant for a drain"
    );
}
