//! Promises P2 (migrate once) and P3 (migrated first): a migration starts once, and must succeed
//! before any host starts its release.

use super::*;
use crate::policy::MigratePer;

fn state(fixture: &Fixture, name: &str, host: u32) -> MigrationState {
    fixture.service().migration(&release(name), &h(host))
}

fn unknown() -> MigrationEnd {
    MigrationEnd::Unknown { reason: "nobody saw".into() }
}

fn failed() -> MigrationEnd {
    MigrationEnd::Failed { reason: "exit code 3".into() }
}

fn resolve(verdict: Verdict) -> Request {
    Request::ResolveMigration { release: id("m1"), verdict }
}

#[test]
fn fleet_migration_lock_is_granted_once() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_accepted("m1");
    assert_step_refused(&fixture.grant_migration(1, "m1"), "no rollout");
    fixture.report_staged("m1");
    fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    assert_step_refused(&fixture.grant_migration(9, "m1"), "unknown host");
    assert_step_refused(&fixture.grant_migration(1, "m2"), "no rollout");
    assert_eq!(fixture.grant_migration(1, "m1"), Ok(()));
    assert_step_refused(&fixture.grant_migration(2, "m1"), "migration locked");
    assert_step_refused(&fixture.step(Step::EndMigrating { rollout }), "not migrated");
    fixture.end_migration(1, MigrationEnd::Succeeded);
    assert_step_refused(&fixture.grant_migration(2, "m1"), "migration locked");
    assert_eq!(fixture.step(Step::EndMigrating { rollout }), Ok(()));
}

#[test]
fn per_host_migrations_run_one_at_a_time() {
    let mut fixture = Fixture::serving_with(2, Policy { migrate: MigratePer::Host, ..policy(1) });
    let rollout = fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    assert_step_refused(&fixture.grant_migration(2, "m1"), "migration locked");
    fixture.end_migration(1, MigrationEnd::Succeeded);
    assert_step_refused(&fixture.grant_migration(1, "m1"), "migration locked");
    assert_step_refused(&fixture.step(Step::EndMigrating { rollout }), "not migrated");
    fixture.run_migration(2, "m1", MigrationEnd::Succeeded);
    assert_eq!(fixture.step(Step::EndMigrating { rollout }), Ok(()));
    fixture.finish_rollout();
}

#[test]
fn replaced_host_needs_its_own_migration() {
    let mut fixture = Fixture::serving_with(2, Policy { migrate: MigratePer::Host, ..policy(1) });
    let rollout = fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", MigrationEnd::Succeeded);
    fixture.run_migration(2, "m1", MigrationEnd::Succeeded);
    assert_eq!(fixture.step(Step::EndMigrating { rollout }), Ok(()));
    fixture.finish_rollout();
    fixture.apply(Mutation::Depart { host: h(2), evidence: Evidence::Removed(by("it burns")) });
    fixture.apply(Mutation::Enrol(enrolment(2, "state-2")));
    assert_eq!(state(&fixture, "m1", 2), MigrationState::Succeeded, "it is back with its own disk");
    fixture.apply(Mutation::Depart { host: h(2), evidence: Evidence::Removed(by("it burns")) });
    fixture.apply(Mutation::Enrol(enrolment(2, "another state")));
    assert_eq!(state(&fixture, "m1", 2), MigrationState::Never);
    assert_eq!(state(&fixture, "m1", 1), MigrationState::Succeeded);
}

#[test]
fn replaced_host_does_not_inherit_an_unknown_result() {
    let mut fixture = Fixture::serving_with(2, Policy { migrate: MigratePer::Host, ..policy(1) });
    let rollout = fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", MigrationEnd::Succeeded);
    fixture.grant_migration(2, "m1").unwrap();
    fixture.terminate(2);
    assert!(matches!(state(&fixture, "m1", 2), MigrationState::Unknown { .. }));
    let phase = fixture.rollout(rollout).phase.clone();
    assert!(
        matches!(phase, RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. }),
        "{phase}"
    );
    fixture.apply(Mutation::Enrol(enrolment(2, "another state")));
    assert_eq!(state(&fixture, "m1", 2), MigrationState::Never);
    assert_eq!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Migrating,
        "no verdict is needed any more"
    );
    assert_refused(&fixture.submit(resolve(Verdict::Succeeded)), "not now");
}

#[test]
fn first_grant_fixes_the_migration_scope() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    fixture
        .submit(Request::SetPolicy { policy: Policy { migrate: MigratePer::Host, ..policy(1) } });
    fixture.end_migration(1, MigrationEnd::Succeeded);
    assert_eq!(state(&fixture, "m1", 2), MigrationState::Succeeded);
}

#[test]
fn failure_ends_the_rollout_and_quarantines() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", failed());
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::FailedInMigration));
    assert_eq!(Outcome::FailedInMigration.exit_code(), 1);
    assert_refused(&fixture.push("m1"), "quarantined");
    assert!(
        fixture
            .fleet
            .hosts_declaring(&web())
            .all(|(_, host_service)| host_service.current_id() == Some(&id("a")))
    );
}

#[test]
fn failure_after_abort_still_quarantines() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    fixture.submit(Request::Abort { leave: false });
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::Aborted));
    fixture.end_migration(1, failed());
    assert_refused(&fixture.push("m1"), "quarantined");
}

#[test]
fn unknown_result_halts_the_rollout() {
    type LoseResult = fn(&mut Fixture);
    let table: &[(&str, LoseResult)] = &[
        ("reported", |fixture| drop(fixture.end_migration(1, unknown()))),
        ("terminated", |fixture| drop(fixture.terminate(1))),
        ("lock broken", |fixture| drop(fixture.submit(Request::BreakMigrationLock))),
    ];
    for (case, lose_result) in table {
        let mut fixture = Fixture::serving(2);
        let rollout = fixture.push_and_stage("m1");
        fixture.grant_migration(1, "m1").unwrap();
        lose_result(&mut fixture);
        let why = Halt::MigrationUnknown { host: h(1) };
        let halted = RolloutPhase::Halted { during: HaltedPhase::Migrating, why };
        assert_eq!(fixture.rollout(rollout).phase, halted, "{case}");
        assert_eq!(fixture.service().migration_lock(), None, "{case}");
        assert!(matches!(state(&fixture, "m1", 2), MigrationState::Unknown { .. }), "{case}");
        assert_step_refused(&fixture.grant_migration(2, "m1"), "no rollout");
        assert_refused(&fixture.submit(Request::Resume), "not now");
    }
}

#[test]
fn silent_host_keeps_the_migration_lock() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    fixture.mark_silent(1);
    assert_step_refused(&fixture.grant_migration(2, "m1"), "migration locked");
    assert_eq!(fixture.end_migration(1, MigrationEnd::Succeeded), Reply::Done);
}

#[test]
fn report_with_a_stale_fence_is_refused() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    let fence = fixture.service().migration_lock().unwrap().fence;
    fixture.submit(Request::BreakMigrationLock);
    fixture.submit(resolve(Verdict::Retry));
    fixture.grant_migration(1, "m1").unwrap();
    let end = MigrationEnd::Succeeded;
    assert_refused(
        &fixture.report(1, Report::MigrationEnded { fence, end: end.clone(), tail: "".into() }),
        "outdated",
    );
    assert_refused(&fixture.report(1, Report::MigrationStarted { fence }), "outdated");
    let fence = fixture.service().migration_lock().unwrap().fence;
    assert_refused(
        &fixture.report(2, Report::MigrationEnded { fence, end, tail: "".into() }),
        "outdated",
    );
}

#[test]
fn operator_resolves_an_unknown_result() {
    for verdict in [Verdict::Succeeded, Verdict::Failed, Verdict::Retry] {
        let mut fixture = Fixture::serving(2);
        let rollout = fixture.push_and_stage("m1");
        assert_refused(&fixture.submit(resolve(verdict)), "not now");
        fixture.run_migration(1, "m1", unknown());
        assert_eq!(fixture.submit(resolve(verdict)), Reply::Done, "{verdict:?}");
        match verdict {
            Verdict::Succeeded => {
                assert_eq!(fixture.step(Step::EndMigrating { rollout }), Ok(()));
            }
            Verdict::Failed => {
                assert_eq!(fixture.outcome(rollout), Some(&Outcome::FailedInMigration));
                assert_refused(&fixture.push("m1"), "quarantined");
            }
            Verdict::Retry => fixture.run_migration(2, "m1", MigrationEnd::Succeeded),
        }
        assert_refused(&fixture.submit(resolve(verdict)), "not now");
    }
}

#[test]
fn unknown_result_also_halts_a_repeated_push() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", unknown());
    fixture.submit(Request::Abort { leave: false });
    let rollout = fixture.push_and_stage("m1");
    let why = Halt::MigrationUnknown { host: h(1) };
    assert_eq!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { during: HaltedPhase::Migrating, why }
    );
    fixture.submit(resolve(Verdict::Failed));
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::FailedInMigration));
}

#[test]
fn unstarted_migration_can_be_granted_again() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    fixture.end_migration(1, MigrationEnd::NotStarted { reason: "the release is gone".into() });
    assert_eq!(fixture.grant_migration(2, "m1"), Ok(()));
}

#[test]
fn not_started_report_after_a_start_means_unknown() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", MigrationEnd::NotStarted { reason: "no record".into() });
    assert!(matches!(state(&fixture, "m1", 2), MigrationState::Unknown { .. }));
}

#[test]
fn no_host_starts_a_release_that_is_not_migrated() {
    // A new host joins a fleet with per-host migrations.
    let mut fixture = Fixture::serving_with(1, Policy { migrate: MigratePer::Host, ..policy(1) });
    fixture.deploy("m1");
    fixture.enrol(2);
    fixture.report_staged("m1");
    assert_step_refused(&fixture.step(Step::Converge { host: h(2) }), "not migrated");
    fixture.grant_migration(2, "m1").unwrap();
    assert_step_refused(&fixture.step(Step::Converge { host: h(2) }), "not migrated");
    fixture.end_migration(2, MigrationEnd::Succeeded);
    assert_eq!(fixture.step(Step::Converge { host: h(2) }), Ok(()));
}

#[test]
fn failure_on_a_joiner_does_not_quarantine() {
    let mut fixture = Fixture::serving_with(1, Policy { migrate: MigratePer::Host, ..policy(1) });
    fixture.deploy("m1");
    fixture.enrol(2);
    fixture.report_staged("m1");
    fixture.run_migration(2, "m1", failed());
    assert!(fixture.service().quarantine().is_empty());
    assert_eq!(fixture.submit(resolve(Verdict::Retry)), Reply::Done);
    assert_eq!(fixture.grant_migration(2, "m1"), Ok(()));
}

#[test]
fn failure_rolls_changed_hosts_back() {
    let mut fixture = Fixture::serving_with(2, Policy { migrate: MigratePer::Host, ..policy(2) });
    let rollout = fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", MigrationEnd::Succeeded);
    fixture.mark_silent(2);
    fixture.step(Step::EndMigrating { rollout }).unwrap();
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.run_migration(2, "m1", unknown());
    assert_eq!(fixture.submit(resolve(Verdict::Failed)), Reply::Done);
    let RolloutPhase::RollingBack { by } = fixture.rollout(rollout).phase else {
        panic!("not rolled back")
    };
    assert_eq!(fixture.part(by, 1), PartState::Pending, "h1 was changed, and is not forgotten");
}

#[test]
fn abort_with_an_unknown_result_rolls_back() {
    let mut fixture = Fixture::serving_with(2, Policy { migrate: MigratePer::Host, ..policy(2) });
    let rollout = fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", MigrationEnd::Succeeded);
    fixture.mark_silent(2);
    fixture.step(Step::EndMigrating { rollout }).unwrap();
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.run_migration(2, "m1", unknown());
    fixture.submit(Request::Abort { leave: false });
    assert!(matches!(fixture.rollout(rollout).phase, RolloutPhase::RollingBack { .. }));
}

#[test]
fn failed_verdict_ends_a_staging_push() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", unknown());
    fixture.submit(Request::Abort { leave: false });
    let rollout = fixture.push_accepted("m1");
    fixture.submit(resolve(Verdict::Failed));
    assert_eq!(fixture.outcome(rollout), Some(&Outcome::FailedInMigration));
}

#[test]
fn result_outlives_the_pruned_output() {
    let mut fixture = Fixture::serving(1);
    for n in 1..=60 {
        let name = format!("m{n}");
        fixture.push_and_stage(&name);
        fixture.run_migration(1, &name, failed());
    }
    let tail = |name: &str| match state(&fixture, name, 1) {
        MigrationState::Failed { tail, .. } => tail.to_string(),
        other => panic!("{name}: {other:?}"),
    };
    assert_eq!((tail("m1"), tail("m60")), (String::new(), "log".to_owned()));
    assert!(fixture.service().quarantine().contains_key(&id("m1")));
}

#[test]
fn states_are_listed_per_fleet_or_per_host() {
    let running = |host| MigrationState::Running { host: h(host), started: false };
    for (migrate, expected) in [(MigratePer::Fleet, None), (MigratePer::Host, Some(h(1)))] {
        let mut fixture = Fixture::serving_with(2, Policy { migrate, ..policy(1) });
        fixture.push_and_stage("m1");
        fixture.grant_migration(1, "m1").unwrap();
        let record = &fixture.service().migrations()[&id("m1")];
        assert_eq!(record.states().collect::<Vec<_>>(), [(expected.as_ref(), &running(1))]);
    }
}
