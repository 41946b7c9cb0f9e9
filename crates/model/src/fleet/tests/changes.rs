//! One host's change, from its grant to its end.

use PhaseKind::{
    Aborting, Draining, Granted, Joining, Parked, Probing, Reverting, Soaking, Starting, Stopping,
    Stuck,
};

use super::*;

/// `h1` has a slot for `b`.
fn granted() -> Fixture {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture
}

#[test]
fn only_valid_phase_transitions_are_accepted() {
    let phases = [Draining, Stopping, Starting, Probing, Joining, Soaking];
    for (at, from) in phases.into_iter().enumerate() {
        for to in PhaseKind::ALL {
            let mut fixture = granted();
            fixture.report_phases(1, &phases[..=at]);
            let fence = fixture.fence(1);
            let reply = fixture.report(1, Report::PhaseChanged { fence, from, to, reason: None });
            let is_next = phases.get(at + 1) == Some(&to);
            let skips = matches!((from, to), (Starting | Probing, Soaking));
            let is_revert = to == Reverting || (from, to) == (Draining, Aborting);
            let is_repeat = (from, to) == (Draining, Draining);
            let is_valid = is_next || skips || is_revert || is_repeat;
            assert_eq!(reply == Reply::Done, is_valid, "{from} to {to}: {reply:?}");
        }
    }
}

#[test]
fn change_starts_once_and_only_with_its_grant() {
    let mut fixture = granted();
    let fence = fixture.fence(1);
    let moved = |fence, from, to| Report::PhaseChanged { fence, from, to, reason: None };
    let older = Fence { revision: Revision(1), ..fence };
    assert_refused(&fixture.report(1, moved(older, Granted, Draining)), "outdated");
    assert_refused(&fixture.report(1, moved(fence, Granted, Stopping)), "outdated");
    assert_refused(&fixture.report(1, moved(fence, Stopping, Starting)), "outdated");
    assert_refused(&fixture.report(2, moved(fence, Granted, Draining)), "outdated");
    assert_eq!(fixture.report(1, moved(fence, Granted, Draining)), Reply::Done);
    assert_eq!(fixture.host_service(1).availability, Availability::Out);
    assert_refused(&fixture.report(1, moved(fence, Granted, Draining)), "outdated");
}

#[test]
fn change_ends_once_and_frees_the_slot() {
    let mut fixture = granted();
    let rollout = fixture.active();
    let fence = fixture.fence(1);
    fixture.report_phases(1, &[Draining, Stopping, Starting, Probing, Joining, Soaking]);
    fixture.finish_change(1);
    assert_refused(&fixture.report(1, Report::Changed { fence }), "outdated");
    let host_service = fixture.host_service(1);
    assert_eq!(
        (host_service.current_id(), host_service.availability, &host_service.change),
        (Some(&id("b")), Availability::In, &None)
    );
    assert_eq!(fixture.part(rollout, 1), PartState::Changed);
}

#[test]
fn infrastructure_failure_gives_the_host_another_turn() {
    let mut fixture = granted();
    let rollout = fixture.active();
    let fence = fixture.fence(1);
    fixture.begin_change(1);
    fixture.report(1, Report::Failed { fence, failure: failure(Cause::Infrastructure) });
    assert_eq!(fixture.part(rollout, 1), PartState::Changing);
    fixture.report_reverted(1);
    assert_eq!(fixture.part(rollout, 1), PartState::Pending);
    let host_service = fixture.host_service(1);
    assert_eq!(
        (host_service.abandoned, host_service.abandoned_reason.as_deref()),
        (1, Some("probe answered 503"))
    );
    assert_eq!(
        (host_service.current_id(), host_service.availability),
        (Some(&id("a")), Availability::In)
    );
    assert!(fixture.service().quarantine().is_empty());
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    assert_eq!(fixture.host_service(1).abandoned, 0);
}

#[test]
fn abandoned_drain_keeps_the_host_in_service() {
    let mut fixture = granted();
    let rollout = fixture.active();
    let fence = fixture.fence(1);
    fixture.report_phases(1, &[Draining, Aborting]);
    assert_eq!(fixture.host_service(1).availability, Availability::Out);
    assert_eq!(fixture.report(1, Report::Abandoned { fence, reason: "drain".into() }), Reply::Done);
    assert_eq!(fixture.part(rollout, 1), PartState::Pending);
    assert_eq!(
        (fixture.host_service(1).abandoned, fixture.host_service(1).availability),
        (1, Availability::In)
    );
}

#[test]
fn declined_grant_keeps_the_availability() {
    let mut fixture = granted();
    fixture.report_out(1, Cause::Infrastructure);
    let fence = fixture.fence(1);
    assert_eq!(
        fixture.report(1, Report::Abandoned { fence, reason: "not staged".into() }),
        Reply::Done
    );
    assert_eq!(
        fixture.host_service(1).availability,
        Availability::Out,
        "declining does not restore service"
    );
}

#[test]
fn repeated_failure_report_counts_once() {
    let mut fixture = Fixture::serving_with(3, Policy { failure_tolerance: 1, ..policy(1) });
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    let fence = fixture.fence(1);
    let repeated = Report::Failed { fence, failure: failure(Cause::Release) };
    assert_refused(&fixture.report(1, repeated), "outdated");
    assert_eq!(fixture.rollout(rollout).failures.len(), 1);
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling);
}

#[test]
fn failure_of_an_unstarted_change_is_refused() {
    let mut fixture = granted();
    let fence = fixture.fence(1);
    assert_refused(
        &fixture.report(1, Report::Failed { fence, failure: failure(Cause::Release) }),
        "outdated",
    );
    assert_refused(
        &fixture.report(1, Report::Stuck { fence, failure: failure(Cause::Release) }),
        "outdated",
    );
}

#[test]
fn stuck_host_keeps_its_slot_until_it_recovers() {
    let mut fixture = granted();
    let rollout = fixture.active();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_stuck(1, Cause::Release);
    let RolloutPhase::RollingBack { by } = fixture.rollout(rollout).phase else {
        panic!("not rolled back")
    };
    assert_eq!(fixture.part(by, 1), PartState::Failed);
    assert_eq!(fixture.host_service(1).change.as_ref().unwrap().phase, Stuck);
    fixture.report_reverted(1);
    assert_eq!(fixture.part(by, 1), PartState::Changed, "it came back by itself");
}

#[test]
fn stuck_target_counts_as_running_after_its_slot_is_broken() {
    let mut fixture = granted();
    fixture.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    let target = fixture.host_service(1).change.as_ref().unwrap().to.clone();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_stuck(1, Cause::Release);
    let fence = fixture.fence(1);
    assert_eq!(
        fixture.submit(Request::BreakGrant { lock: Lock::SlotOf(h(1)), fence }),
        Reply::Done
    );
    assert!(target.is_some());
    assert_eq!(fixture.host_service(1).leftover, target);

    let report = Report::Availability {
        availability: Availability::In,
        cause: Cause::Infrastructure,
        reason: String::new(),
        tail: "".into(),
        release: None,
    };
    assert_eq!(fixture.report(1, report), Reply::Done);
    assert_eq!(fixture.host_service(1).leftover, None, "the host has recovered");
}

#[test]
fn stuck_after_infrastructure_failure_holds_rollout() {
    // The previous release may fail too, which must not count against the new one.
    for revert_cause in [Cause::Infrastructure, Cause::Release] {
        let mut fixture = granted();
        let rollout = fixture.active();
        let fence = fixture.fence(1);
        fixture.begin_change(1);
        fixture.report(1, Report::Failed { fence, failure: failure(Cause::Infrastructure) });
        fixture.report_stuck(1, revert_cause);
        assert_eq!(fixture.part(rollout, 1), PartState::Changing);
        assert!(fixture.service().quarantine().is_empty());
        assert!(fixture.rollout(rollout).failures.is_empty());
        assert_step_refused(&fixture.step(Step::EndWave { rollout }), "outdated");
    }
}

#[test]
fn maintenance_takes_slot_until_host_is_admitted() {
    let mut fixture = Fixture::serving(2);
    assert_step_refused(&fixture.step(Step::Park { host: h(1) }), "not now");
    fixture.submit(Request::Drain { host: h(1) });
    assert_eq!(fixture.step(Step::Park { host: h(1) }), Ok(()));
    let fence = fixture.fence(1);
    assert_refused(&fixture.report(1, Report::Parked { fence }), "outdated");
    fixture.report_phases(1, &[Draining, Stopping]);
    assert_eq!(fixture.report(1, Report::Parked { fence }), Reply::Done);
    let change = fixture.host_service(1).change.clone().unwrap();
    assert_eq!((change.phase, change.purpose), (Parked, Purpose::Park));
    fixture.submit(Request::Drain { host: h(2) });
    assert_step_refused(&fixture.step(Step::Park { host: h(2) }), "no free slot");
    assert_eq!(fixture.submit(Request::Admit { host: h(1) }), Reply::Done);
    assert!(!fixture.fleet.assignment(&h(1)).services[&web()].change.as_ref().unwrap().park);
    fixture.report_phases(1, &[Starting, Probing, Joining, Soaking]);
    fixture.finish_change(1);
    assert_eq!(
        (fixture.host_service(1).current_id(), fixture.host_service(1).availability),
        (Some(&id("a")), Availability::In)
    );
    assert_eq!(fixture.step(Step::Park { host: h(2) }), Ok(()));
}

#[test]
fn emptied_host_counts_once_a_release_has_completed() {
    let mut fixture = Fixture::undeployed(2);
    fixture.push_and_stage("a");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.submit(Request::Abort { leave: false });
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.submit(Request::Exclude { host: h(1) });
    fixture.finish_rollout();
    fixture.deploy("b");
    assert!(fixture.host_service(1).counted, "it was in service");
    fixture.finish_change(1);
    assert_eq!(
        (fixture.host_service(1).current_id(), fixture.host_service(1).counted),
        (None, true)
    );
}

#[test]
fn excluded_host_can_be_drained_too() {
    let mut fixture = Fixture::serving(2);
    fixture.submit(Request::Exclude { host: h(1) });
    fixture.submit(Request::Drain { host: h(1) });
    assert_eq!(fixture.step(Step::Park { host: h(1) }), Ok(()));
}

#[test]
fn running_release_is_reported_only_between_changes() {
    let mut fixture = granted();
    let report = Report::CurrentRelease { release: Some(release("z")) };
    assert_refused(&fixture.report(1, report.clone()), "outdated");
    fixture.finish_change(1);
    let rollout = fixture.active();
    assert_eq!(fixture.report(1, report), Reply::Done);
    assert_eq!(fixture.host_service(1).current_id(), Some(&id("z")));
    assert_eq!(fixture.part(rollout, 1), PartState::Pending, "h1 must change again");
}
