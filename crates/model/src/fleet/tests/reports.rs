//! Host reports outside a change, and their effect on rollbacks.

use super::*;
use crate::policy::MigratePer;

#[test]
fn empty_host_stops_counting_only_before_first_release() {
    let mut fixture = Fixture::undeployed(2);
    fixture.report(1, Report::CurrentRelease { release: Some(release("z")) });
    assert!(!fixture.host_service(1).counted, "h1 was never in service");
    fixture.report_availability(1, Availability::In, Cause::Infrastructure);
    assert!(fixture.host_service(1).counted);
    fixture.report(1, Report::CurrentRelease { release: Some(release("y")) });
    assert!(fixture.host_service(1).counted, "h1 still runs a release");
    fixture.report(1, Report::CurrentRelease { release: None });
    assert!(!fixture.host_service(1).counted, "no release has completed yet");
    let mut fixture = Fixture::serving(2);
    fixture.report(1, Report::CurrentRelease { release: None });
    assert!(fixture.host_service(1).counted, "h1 lacks the completed release");
}

#[test]
fn host_admitted_without_a_release_counts_as_out() {
    let mut fixture = Fixture::undeployed(2);
    fixture.push_and_stage("a");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.drain(1);
    fixture.submit(Request::Abort { leave: false });
    fixture.submit(Request::Admit { host: h(1) });
    assert_eq!(
        fixture.host_service(1).change.as_ref().unwrap().to,
        None,
        "the first release is rolled back"
    );
    fixture.finish_change(1);
    assert_eq!(
        (fixture.host_service(1).current_id(), fixture.host_service(1).availability),
        (None, Availability::Out)
    );
    assert!(fixture.host_service(1).counted, "h1 should still count toward capacity");
}

#[test]
fn unchanged_availability_records_no_event() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.report_out(2, Cause::Release);
    let before = fixture.fleet.events.len();
    assert_eq!(
        fixture.report_availability(1, Availability::In, Cause::Infrastructure),
        Reply::Done
    );
    assert_eq!(fixture.report_out(2, Cause::Release), Reply::Done);
    assert_eq!(fixture.fleet.events.len(), before);
}

#[test]
fn staging_errors_are_bounded() {
    let mut fixture = Fixture::undeployed(1);
    for n in 10..30 {
        let release = id(&format!("r{n}"));
        let reason = "no space".to_owned();
        fixture.report(1, Report::NotStaged { release, reason });
    }
    let kept: Vec<_> =
        fixture.host_service(1).staging_errors.keys().map(ToString::to_string).collect();
    assert_eq!((kept.len(), kept[0].as_str()), (16, "r14"));
}

#[test]
fn repeated_setbacks_do_not_halt_a_rollback() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.submit(Request::Abort { leave: false });
    let rollback = fixture.active();
    fixture.start_wave(&[1]);
    for _ in 0..6 {
        fixture.grant(1).unwrap();
        fixture.begin_change(1);
        let fence = fixture.fence(1);
        fixture.report(1, Report::Failed { fence, failure: failure(Cause::Infrastructure) });
        fixture.report_reverted(1);
        assert_eq!(
            fixture.rollout(rollback).phase,
            RolloutPhase::Rolling,
            "the rollback keeps retrying"
        );
    }
}

#[test]
fn release_failure_is_final_and_not_a_setback() {
    let mut fixture = Fixture::serving_with(3, Policy { failure_tolerance: 1, ..policy(1) });
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_reverted(1);
    assert_eq!((fixture.host_service(1).abandoned, fixture.host_service(1).setbacks), (0, 0));
    fixture.report(1, Report::CurrentRelease { release: Some(release("b")) });
    assert_eq!(
        fixture.part(rollout, 1),
        PartState::Failed,
        "a manual start does not clear the failure"
    );
}

/// `h3` joined during the rollout of `m2`, and must roll back to `m1`, whose migration it never
/// ran.
fn rollback_with_unmigrated_joiner() -> (Fixture, RolloutId) {
    let mut fixture = Fixture::serving_with(2, Policy { migrate: MigratePer::Host, ..policy(3) });
    for name in ["m1", "m2"] {
        let rollout = fixture.push_and_stage(name);
        fixture.run_migration(1, name, MigrationEnd::Succeeded);
        fixture.run_migration(2, name, MigrationEnd::Succeeded);
        assert_eq!(fixture.step(Step::EndMigrating { rollout }), Ok(()));
        if name == "m1" {
            fixture.finish_rollout();
        }
    }
    let rollout = fixture.active();
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.end_wave();
    fixture.enrol(3);
    fixture.report_staged("m1");
    fixture.report_staged("m2");
    assert_eq!(fixture.step(Step::Adopt { rollout, host: h(3) }), Ok(()));
    fixture.run_migration(3, "m2", MigrationEnd::Succeeded);
    fixture.start_wave(&[3]);
    fixture.grant(3).unwrap();
    fixture.finish_change(3);
    fixture.end_wave();
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    let rollback = fixture.active();
    assert!(fixture.rollout(rollback).is_undo());
    (fixture, rollback)
}

#[test]
fn rollback_continues_after_a_host_migration_fails() {
    let unknown = MigrationEnd::Unknown { reason: "nobody saw".into() };
    let failed = MigrationEnd::Failed { reason: "exit code 3".into() };
    for end in [unknown, failed] {
        let (mut fixture, rollback) = rollback_with_unmigrated_joiner();
        fixture.run_migration(3, "m1", end.clone());
        if matches!(end, MigrationEnd::Unknown { .. }) {
            assert!(matches!(fixture.rollout(rollback).phase, RolloutPhase::Halted { .. }));
            let verdict = Verdict::Failed;
            fixture.submit(Request::ResolveMigration { release: id("m1"), verdict });
        }
        assert_eq!(fixture.part(rollback, 3), PartState::Failed, "{end:?}");
        assert_eq!(
            fixture.rollout(rollback).phase,
            RolloutPhase::Rolling,
            "{end:?}: the other hosts should still roll back"
        );
        assert!(!fixture.service().quarantine().contains_key(&id("m1")), "{end:?}");
    }
}

#[test]
fn late_report_does_not_blame_the_next_release() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    let unhealthy = |release_id: &str| Report::Availability {
        availability: Availability::Out,
        cause: Cause::Release,
        reason: "exited with code 1".into(),
        tail: "".into(),
        release: Some(id(release_id)),
    };
    assert_eq!(fixture.report(1, unhealthy("a")), Reply::Done);
    assert!(
        fixture.service().quarantine().is_empty(),
        "the report is about release a, so b should not be quarantined"
    );
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Rolling);
    assert_eq!(fixture.report(1, unhealthy("b")), Reply::Done);
    assert!(fixture.service().quarantine().contains_key(&id("b")));
}
