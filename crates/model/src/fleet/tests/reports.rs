//! Host reports outside a change, and their effect on rollbacks.

use super::*;
use crate::policy::MigratePer;

#[test]
fn runs_report_changes_counting_only_without_releases() {
    let mut lab = Lab::bare(2);
    lab.report(1, Report::Runs { release: Some(release("z")) });
    assert!(!lab.here(1).counted, "it was never in service");
    lab.availability(1, Availability::In, Cause::Surroundings);
    assert!(lab.here(1).counted);
    lab.report(1, Report::Runs { release: Some(release("y")) });
    assert!(lab.here(1).counted, "it runs something");
    lab.report(1, Report::Runs { release: None });
    assert!(!lab.here(1).counted, "no release has completed yet");
    let mut lab = Lab::serving(2);
    lab.report(1, Report::Runs { release: None });
    assert!(lab.here(1).counted, "P1: h1 lacks the completed release");
}

#[test]
fn host_admitted_without_a_release_counts_as_out() {
    let mut lab = Lab::bare(2);
    lab.staged("a");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.parks(1);
    lab.ask(Request::Abort { leave: false });
    lab.ask(Request::Admit { host: h(1) });
    assert_eq!(lab.here(1).change.as_ref().unwrap().to, None, "the first release is rolled back");
    lab.changes(1);
    assert_eq!((lab.here(1).current_id(), lab.here(1).availability), (None, Availability::Out));
    assert!(lab.here(1).counted, "P1");
}

#[test]
fn unchanged_availability_records_no_event() {
    let mut lab = Lab::serving(2);
    lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.report_out(2, Cause::Release);
    let before = lab.fleet.events.len();
    assert_eq!(lab.availability(1, Availability::In, Cause::Surroundings), Reply::Done);
    assert_eq!(lab.report_out(2, Cause::Release), Reply::Done);
    assert_eq!(lab.fleet.events.len(), before);
}

#[test]
fn staging_errors_are_bounded() {
    let mut lab = Lab::bare(1);
    for n in 10..30 {
        let release = id(&format!("r{n}"));
        let reason = "no space".to_owned();
        lab.report(1, Report::NotStaged { release, reason });
    }
    let kept: Vec<_> = lab.here(1).stage_trouble.keys().map(ToString::to_string).collect();
    assert_eq!((kept.len(), kept[0].as_str()), (16, "r14"));
}

#[test]
fn repeated_setbacks_do_not_halt_a_rollback() {
    let mut lab = Lab::serving(2);
    lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.ask(Request::Abort { leave: false });
    let rollback = lab.active();
    lab.wave(&[1]);
    for _ in 0..6 {
        lab.grant(1).unwrap();
        lab.begins(1);
        let fence = lab.fence(1);
        lab.report(1, Report::Failed { fence, failure: failure(Cause::Surroundings) });
        lab.reverts(1);
        assert_eq!(lab.rollout(rollback).phase, RolloutPhase::Rolling, "the rollback keeps retrying");
    }
}

#[test]
fn release_failure_is_final_and_not_a_setback() {
    let mut lab = Lab::serving_with(3, Policy { failure_tolerance: 1, ..policy(1) });
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.begins(1);
    lab.fails(1);
    lab.reverts(1);
    assert_eq!((lab.here(1).abandoned, lab.here(1).setbacks), (0, 0));
    lab.report(1, Report::Runs { release: Some(release("b")) });
    assert_eq!(lab.part(rollout, 1), PartState::Failed, "a manual start does not clear the failure");
}

/// `h3` joined during the rollout of `m2`, and must roll back to `m1`, whose migration it never ran.
fn rollback_with_unmigrated_joiner() -> (Lab, RolloutId) {
    let mut lab = Lab::serving_with(2, Policy { migrate: MigratePer::Host, ..policy(3) });
    for name in ["m1", "m2"] {
        let rollout = lab.staged(name);
        lab.migrates(1, name, MigrationEnd::Succeeded);
        lab.migrates(2, name, MigrationEnd::Succeeded);
        assert_eq!(lab.step(Step::EndMigrating { rollout }), Ok(()));
        if name == "m1" {
            lab.finishes();
        }
    }
    let rollout = lab.active();
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.end_wave();
    lab.enrol(3);
    lab.stages("m1");
    lab.stages("m2");
    assert_eq!(lab.step(Step::Adopt { rollout, host: h(3) }), Ok(()));
    lab.migrates(3, "m2", MigrationEnd::Succeeded);
    lab.wave(&[3]);
    lab.grant(3).unwrap();
    lab.changes(3);
    lab.end_wave();
    lab.wave(&[2]);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.fails(2);
    let rollback = lab.active();
    assert!(lab.rollout(rollback).is_undo());
    (lab, rollback)
}

#[test]
fn rollback_continues_after_a_host_migration_fails() {
    let unknown = MigrationEnd::Unknown { reason: "nobody saw".into() };
    let failed = MigrationEnd::Failed { reason: "exit code 3".into() };
    for end in [unknown, failed] {
        let (mut lab, rollback) = rollback_with_unmigrated_joiner();
        lab.migrates(3, "m1", end.clone());
        if matches!(end, MigrationEnd::Unknown { .. }) {
            assert!(matches!(lab.rollout(rollback).phase, RolloutPhase::Halted { .. }));
            let verdict = Verdict::Failed;
            lab.ask(Request::ResolveMigration { release: id("m1"), verdict });
        }
        assert_eq!(lab.part(rollback, 3), PartState::Failed, "{end:?}");
        assert_eq!(lab.rollout(rollback).phase, RolloutPhase::Rolling, "{end:?}: the others go back");
        assert!(!lab.service().quarantine.contains_key(&id("m1")), "{end:?}");
    }
}

#[test]
fn late_report_does_not_blame_the_next_release() {
    let mut lab = Lab::serving(2);
    let rollout = lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    let unhealthy = |of: &str| Report::Availability {
        availability: Availability::Out,
        cause: Cause::Release,
        reason: "exited with code 1".into(),
        tail: "".into(),
        of: Some(id(of)),
    };
    assert_eq!(lab.report(1, unhealthy("a")), Reply::Done);
    assert!(lab.service().quarantine.is_empty(), "a had exited, before it was changed to b");
    assert_eq!(lab.rollout(rollout).phase, RolloutPhase::Rolling);
    assert_eq!(lab.report(1, unhealthy("b")), Reply::Done);
    assert!(lab.service().quarantine.contains_key(&id("b")));
}
