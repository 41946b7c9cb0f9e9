//! Backups, restores, due contracts, retries and the warnings of a push.

use super::*;
use crate::{ContractDigest, advice::Remedy};

fn versioned_release(id: &str, generation: u32, tolerates: u32) -> Release {
    Release { schema: schema_release(generation, tolerates).schema, ..plain_release(id) }
}

fn revert() -> Request {
    Request::Revert(Revert::default())
}

fn backups(fixture: &Fixture) -> Vec<Backup> {
    fixture
        .service(WEB)
        .database()
        .history
        .backups
        .iter()
        .map(|backup| (**backup).clone())
        .collect()
}

fn remedies(fixture: &Fixture) -> Vec<Remedy> {
    let advice = fixture.harness.holds.iter().map(|(hold, _)| hold.ends_when());
    advice.flat_map(|advice| advice.remedies().cloned().collect::<Vec<_>>()).collect()
}

fn warnings(fixture: &Fixture, release: &Release) -> String {
    let warnings = fixture.preview(release, &[], false).unwrap().remove(0).warnings;
    warnings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[test]
fn advice_restores_first_backup_after_failed_fixes() {
    for (generation, failing_action) in [(0, "h1 bin/migrate"), (1, "h1 bin/migrate"), (0, "h1 m")]
    {
        let mut fixture = Fixture::new();
        fixture.enrol(1, WEB, true);
        fixture.failing_action = failing_action;
        fixture.submit(
            WEB,
            push_with(versioned_release("m", generation, generation), &[WORKER], true),
        );
        let first = backups(&fixture)[0].id;
        fixture.failing_action = "h1 bin/migrate";
        for fix in 0..=BACKUPS_KEPT {
            fixture.submit(
                WEB,
                push_with(
                    versioned_release(&format!("m-{fix}"), generation, generation),
                    &[WORKER],
                    true,
                ),
            );
        }
        assert_eq!(backups(&fixture).len(), BACKUPS_KEPT);
        let restore = [
            Remedy::Stop(name(WEB)),
            Remedy::Stop(name(WORKER)),
            Remedy::RecordRestore(first, generation.checked_sub(1), name(WEB)),
        ];
        for service in [WEB, WORKER] {
            fixture.submit(service, Request::Stop);
            assert!(
                remedies(&fixture).windows(3).any(|steps| steps == restore),
                "{:?}",
                remedies(&fixture)
            );
        }
        for request in [ABORT, revert(), Request::Resume, push(versioned_release("m-late", 1, 1))] {
            fixture.expect_refusal(WEB, request);
        }
        assert_eq!(fixture.submit(WEB, Request::RecordRestore { backup: first }), "");
        assert_eq!(fixture.submit(WEB, Request::Start), "h1 a, h2 a");
        assert_eq!(fixture.submit(WORKER, Request::Start), "h3 a");
        assert_eq!(fixture.service(WEB).database().history.unfinished, Unfinished::default());
    }
}

#[test]
fn failed_backup_of_a_fix_advises_resume_not_abort() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    for (id, failing_action) in [("m", "h1 bin/migrate"), ("m-fix", "h1 before_migrate")] {
        fixture.failing_action = failing_action;
        fixture.submit(WEB, push_with(versioned_release(id, 1, 1), &[], true));
    }
    let remedies = remedies(&fixture);
    assert!(
        remedies.contains(&Remedy::Resume(name(WEB)))
            && !remedies.contains(&Remedy::Abort(name(WEB)))
    );
}

#[test]
fn releases_newer_than_a_restore_must_migrate_again() {
    for (generation, hotfix) in [(1, "m-fix"), (1, "fix"), (0, "m-fix"), (0, "fix")] {
        let mut fixture = Fixture::new();
        fixture.enrol(1, WEB, true);
        let breaking = push_with(versioned_release("m", generation, generation), &[], true);
        fixture.submit(WEB, breaking.clone());
        for id in [hotfix, "last"] {
            fixture.submit(WEB, push(versioned_release(id, generation, generation)));
        }
        fixture.submit(WEB, Request::RecordRestore { backup: backups(&fixture)[0].id });
        assert!(
            remedies(&fixture).contains(&Remedy::RollBack(plain_release("a").id, vec![name(WEB)]))
        );
        assert_eq!(fixture.enrol(4, WEB, true), "");
        fixture.expect_refusal(WEB, Request::Restart);
        fixture.expect_refusal(WEB, push(versioned_release("last", generation, generation)));
        fixture.expect_refusal(
            WEB,
            Request::Revert(Revert { to: Some(plain_release(hotfix).id), ..Revert::default() }),
        );
        assert_eq!(fixture.submit(WEB, revert()), "h1 a, h4 a, h2 a");
        assert!(fixture.submit(WEB, breaking).contains("bin/migrate"));
    }
}

#[test]
fn explicit_start_migrates_a_restored_database_again() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.submit(WEB, Request::Stop);
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    assert_eq!(remedies(&fixture), [Remedy::RollBack(plain_release("a").id, vec![name(WEB)])]);
    assert!(fixture.submit(WEB, Request::Start).ends_with("h1 bin/migrate, h1 m1, h2 m1"));
}

#[test]
fn contract_stays_due_after_a_rollback() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("m1")));
    assert!(warnings(&fixture, &plain_release("a")).contains("cancelled for now"));
    assert!(warnings(&fixture, &versioned_release("b", 1, 0)).contains("has no bin/contract"));
    fixture.submit(WEB, revert());
    assert!(
        fixture
            .expect_refusal(WEB, push_with(schema_release(2, 1), &[], true))
            .to_string()
            .contains("has never run")
    );
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.submit(WEB, push(schema_release(2, 1)));
    assert_eq!(
        fixture.submit(WEB, Request::Contract),
        "h1 bin/contract, h1 bin/migrate, h1 m2, h2 m2"
    );
}

#[test]
fn changed_contract_of_same_generation_is_reported() {
    let with_digest = |id, digest| {
        let mut release = contract_release(id);
        release.schema.as_mut().unwrap().contract_digest = ContractDigest(Some(digest));
        release
    };
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(with_digest("b", 1)));
    assert!(warnings(&fixture, &with_digest("c", 2)).contains("replaces a different one"));
    fixture.submit(WEB, Request::Contract);
    assert!(warnings(&fixture, &with_digest("c", 2)).contains("will not run"));
    assert!(!warnings(&fixture, &with_digest("c", 1)).contains("contract"));
}

#[test]
fn first_migration_without_a_backup_host_is_reported() {
    let mut fixture = Fixture::new();
    fixture.enrol(2, WEB, true);
    assert!(!warnings(&fixture, &plain_release("m")).contains("backup"));
    fixture.harness.apply(Mutation::Depart { host: h(2), evidence: Evidence::Terminated });
    assert!(warnings(&fixture, &plain_release("m")).contains("without a backup"));
    fixture.submit(WEB, push(plain_release("m")));
    assert!(!warnings(&fixture, &plain_release("m2")).contains("backup"));
}

#[test]
fn migrating_one_service_suggests_a_joint_push() {
    assert!(
        warnings(&Fixture::new(), &plain_release("m")).contains("--service web --service worker")
    );
    assert!(!warnings(&Fixture::new(), &plain_release("b")).contains("worker"));
    assert!(!warnings(&Fixture::partners(), &plain_release("m")).contains("worker"));
}

#[test]
fn short_soak_warns_without_other_health_checks() {
    let mut fixture = Fixture::new();
    assert!(warnings(&fixture, &plain_release("b")).contains("only a soak of 5"));
    let mut notifying = enrolment(1, WEB, false);
    notifying.declares.values_mut().for_each(|declaration| declaration.notifies = true);
    fixture.harness.apply(Mutation::Enrol(notifying));
    assert_eq!(warnings(&fixture, &plain_release("b")), "");
}

#[test]
fn one_request_retries_failed_migration_for_all_services() {
    for downtime in [false, true] {
        let mut fixture = Fixture::new();
        let retry = Request::RetryMigration { release: plain_release("m").id };
        fixture.failing_action = "h1 bin/migrate";
        fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], downtime));
        assert_eq!(fixture.submit(WEB, retry.clone()), "h1 bin/migrate");
        fixture.failing_action = "";
        assert_eq!(fixture.submit(WORKER, retry.clone()), "h1 bin/migrate, h1 m, h2 m, h3 m");
        fixture.expect_refusal(WEB, retry);
    }
}

#[test]
fn retry_does_not_replace_a_newer_release() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], false));
    fixture.submit(WORKER, push(plain_release("b")));
    fixture.expect_refusal(WEB, Request::RetryMigration { release: plain_release("m").id });
}

#[test]
fn operator_can_skip_a_failed_migration() {
    for downtime in [false, true] {
        let mut fixture = Fixture::new();
        fixture.failing_action = "h1 bin/migrate";
        fixture.submit(WEB, push_with(plain_release("m"), &[], downtime));
        let resumed = fixture.submit(WEB, resolve("m", Verdict::Succeeded));
        assert_eq!(
            if downtime { resumed } else { fixture.submit(WEB, push(plain_release("m"))) },
            "h1 m, h2 m"
        );
    }
}

#[test]
fn restart_takes_over_a_host_that_gets_stuck_later() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 a";
    fixture.submit(WEB, Request::Restart);
    let fence =
        fixture.harness.fleet.assignment(&h(1)).services[&name(WEB)].change.as_ref().unwrap().fence;
    let failure = Failure {
        phase: PhaseKind::Probing,
        cause: Cause::Release,
        reason: "typo".into(),
        tail: "".into(),
    };
    fixture.report(1, Report::Failed { fence, failure: failure.clone() });
    fixture.harness.silent.insert(h(1));
    assert_eq!(fixture.submit(WEB, Request::Restart), "");
    fixture.report(1, Report::Stuck { fence, failure });
    fixture.run();
    fixture.harness.silent.clear();
    fixture.hanging_action = "";
    assert_eq!(fixture.run(), "h1 a, h2 a");
}

#[test]
fn restore_of_a_later_backup_corrects_an_earlier_one() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    for id in ["m1", "m2"] {
        fixture.submit(WEB, push_with(plain_release(id), &[], true));
    }
    fixture.submit(WEB, Request::Stop);
    for backup in backups(&fixture) {
        fixture.submit(WEB, Request::RecordRestore { backup: backup.id });
    }
    assert_eq!(fixture.submit(WEB, revert()), "h1 stops, h2 stops, h1 m1, h2 m1");
}

#[test]
fn advice_names_newer_backup_after_harmless_failure() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push(plain_release("m")));
    fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
    let advice = fixture.harness.holds[0].0.ends_when().to_string();
    assert!(advice.contains(&format!("backup {} from", backups(&fixture)[1].id)), "{advice}");
}

#[test]
fn migrating_while_stopped_for_restore_needs_an_operator() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.submit(WEB, Request::Quarantine { release: plain_release("a").id });
    fixture.submit(WEB, Request::Stop);
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    for is_operator in [false, true] {
        let mutation = Mutation::Request {
            service: name(WEB),
            by: Operator::default(),
            request: push(schema_release(1, 0)),
        };
        fixture.harness.apply(mutation.with_operator_role(is_operator));
        assert_eq!(fixture.run().ends_with("h2 m1"), is_operator);
    }
}

#[test]
fn schema_set_or_new_backup_clears_the_restore_record() {
    let set_schema = Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false };
    for request in [set_schema, push(plain_release("m2"))] {
        let mut fixture = Fixture::new();
        fixture.enrol(1, WEB, true);
        fixture.submit(WEB, push(plain_release("m1")));
        let backup = backups(&fixture)[0].id;
        fixture.submit(WEB, Request::RecordRestore { backup });
        assert_eq!(fixture.service(WEB).database().history.restored, Some(backup));
        fixture.submit(WEB, request);
        assert_eq!(fixture.service(WEB).database().history.restored, None);
    }
}
