//! Backups, restores, due contracts, retries and the warnings of a push.

use super::*;
use crate::{ContractDigest, advice::Remedy};

fn of_generation(id: &str, generation: u32, tolerates: u32) -> Release {
    Release { schema: schema(generation, tolerates).schema, ..plain(id) }
}

fn revert() -> Request {
    Request::Revert(Revert::default())
}

fn backups(rig: &Rig) -> Vec<Backup> {
    rig.service(WEB).database.history.backups.iter().map(|backup| (**backup).clone()).collect()
}

fn remedies(rig: &Rig) -> Vec<Remedy> {
    rig.play
        .holds
        .iter()
        .flat_map(|(hold, _)| hold.ends_when().remedies().cloned().collect::<Vec<_>>())
        .collect()
}

fn warnings(rig: &Rig, release: &Release) -> String {
    let warnings = rig.preview(release, &[], false).unwrap().remove(0).warnings;
    warnings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[test]
fn after_many_failed_fixes_the_advice_restores_the_first_backup() {
    for (generation, fails) in [(0, "h1 bin/migrate"), (1, "h1 bin/migrate"), (0, "h1 m")] {
        let mut rig = Rig::new();
        rig.enrol(1, WEB, true);
        rig.fails = fails;
        rig.ask(WEB, push_with(of_generation("m", generation, generation), &[WORKER], true));
        let first = backups(&rig)[0].id;
        rig.fails = "h1 bin/migrate";
        for fix in 0..=BACKUPS_KEPT {
            rig.ask(
                WEB,
                push_with(of_generation(&format!("m-{fix}"), generation, generation), &[WORKER], true),
            );
        }
        assert_eq!(backups(&rig).len(), BACKUPS_KEPT);
        let restore = [
            Remedy::Stop(name(WEB)),
            Remedy::Stop(name(WORKER)),
            Remedy::RecordRestore(first, generation.checked_sub(1), name(WEB)),
        ];
        for service in [WEB, WORKER] {
            rig.ask(service, Request::Stop);
            assert!(remedies(&rig).windows(3).any(|steps| steps == restore), "{:?}", remedies(&rig));
        }
        for request in [ABORT, revert(), Request::Resume, push(of_generation("m-late", 1, 1))] {
            rig.refusal(WEB, request);
        }
        assert_eq!(rig.ask(WEB, Request::RecordRestore { backup: first }), "");
        assert_eq!(rig.ask(WEB, Request::Start), "h1 a, h2 a");
        assert_eq!(rig.ask(WORKER, Request::Start), "h3 a");
        assert_eq!(rig.service(WEB).database.history.unfinished, Unfinished::default());
    }
}

#[test]
fn a_fix_whose_backup_fails_is_not_told_to_abort() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    for (id, fails) in [("m", "h1 bin/migrate"), ("m-fix", "h1 before_migrate")] {
        rig.fails = fails;
        rig.ask(WEB, push_with(of_generation(id, 1, 1), &[], true));
    }
    let remedies = remedies(&rig);
    assert!(remedies.contains(&Remedy::Resume(name(WEB))) && !remedies.contains(&Remedy::Abort(name(WEB))));
}

#[test]
fn after_a_restore_only_a_push_brings_later_releases_back() {
    for (generation, hotfix) in [(1, "m-fix"), (1, "fix"), (0, "m-fix"), (0, "fix")] {
        let mut rig = Rig::new();
        rig.enrol(1, WEB, true);
        let breaking = push_with(of_generation("m", generation, generation), &[], true);
        rig.ask(WEB, breaking.clone());
        for id in [hotfix, "last"] {
            rig.ask(WEB, push(of_generation(id, generation, generation)));
        }
        rig.ask(WEB, Request::RecordRestore { backup: backups(&rig)[0].id });
        assert!(remedies(&rig).contains(&Remedy::RollBack(plain("a").id, name(WEB))));
        assert_eq!(rig.enrol(4, WEB, true), "");
        rig.refusal(WEB, Request::Restart);
        rig.refusal(WEB, push(of_generation("last", generation, generation)));
        rig.refusal(WEB, Request::Revert(Revert { to: Some(plain(hotfix).id), ..Revert::default() }));
        assert_eq!(rig.ask(WEB, revert()), "h1 a, h4 a, h2 a");
        assert!(rig.ask(WEB, breaking).contains("bin/migrate"));
    }
}

#[test]
fn an_explicit_start_migrates_a_restored_database_again() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(schema(1, 0)));
    rig.ask(WEB, Request::Stop);
    rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    assert_eq!(remedies(&rig), [Remedy::RollBack(plain("a").id, name(WEB))]);
    assert!(rig.ask(WEB, Request::Start).ends_with("h1 bin/migrate, h1 m1, h2 m1"));
}

#[test]
fn a_contract_stays_due_after_a_rollback() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("m1")));
    assert!(warnings(&rig, &plain("a")).contains("cancelled for now"));
    assert!(warnings(&rig, &of_generation("b", 1, 0)).contains("has no bin/contract"));
    rig.ask(WEB, revert());
    assert!(rig.refusal(WEB, push_with(schema(2, 1), &[], true)).to_string().contains("has never run"));
    rig.ask(WEB, push(contracting("m1")));
    rig.ask(WEB, push(schema(2, 1)));
    assert_eq!(rig.ask(WEB, Request::Contract), "h1 bin/contract, h1 bin/migrate, h1 m2, h2 m2");
}

#[test]
fn a_changed_contract_of_the_same_generation_is_reported() {
    let with_digest = |id, digest| {
        let mut release = contracting(id);
        release.schema.as_mut().unwrap().contract_digest = ContractDigest(Some(digest));
        release
    };
    let mut rig = Rig::new();
    rig.ask(WEB, push(with_digest("b", 1)));
    assert!(warnings(&rig, &with_digest("c", 2)).contains("replaces a different one"));
    rig.ask(WEB, Request::Contract);
    assert!(warnings(&rig, &with_digest("c", 2)).contains("will not run"));
    assert!(!warnings(&rig, &with_digest("c", 1)).contains("contract"));
}

#[test]
fn the_first_migration_without_a_backup_host_is_reported() {
    let mut rig = Rig::new();
    rig.enrol(2, WEB, true);
    assert!(!warnings(&rig, &plain("m")).contains("backup"));
    rig.play.apply(Act::Depart { host: h(2), evidence: Evidence::Terminated });
    assert!(warnings(&rig, &plain("m")).contains("without a backup"));
    rig.ask(WEB, push(plain("m")));
    assert!(!warnings(&rig, &plain("m2")).contains("backup"));
}

#[test]
fn a_migration_for_one_of_two_services_names_the_joint_push() {
    assert!(warnings(&Rig::new(), &plain("m")).contains("--service web --service worker"));
    assert!(!warnings(&Rig::new(), &plain("b")).contains("worker"));
    assert!(!warnings(&Rig::partners(), &plain("m")).contains("worker"));
}

#[test]
fn a_short_soak_is_reported_unless_something_else_checks_the_service() {
    let mut rig = Rig::new();
    assert!(warnings(&rig, &plain("b")).contains("only a soak of 5"));
    let mut notifying = enrolment(1, WEB, false);
    notifying.declares.values_mut().for_each(|declaration| declaration.notifies = true);
    rig.play.apply(Act::Enrol(notifying));
    assert_eq!(warnings(&rig, &plain("b")), "");
}

#[test]
fn one_request_retries_a_failed_migration_for_all_services() {
    for downtime in [false, true] {
        let mut rig = Rig::new();
        let retry = Request::RetryMigration { release: plain("m").id };
        rig.fails = "h1 bin/migrate";
        rig.ask(WEB, push_with(plain("m"), &[WORKER], downtime));
        assert_eq!(rig.ask(WEB, retry.clone()), "h1 bin/migrate");
        rig.fails = "";
        assert_eq!(rig.ask(WORKER, retry.clone()), "h1 bin/migrate, h1 m, h2 m, h3 m");
        rig.refusal(WEB, retry);
    }
}

#[test]
fn a_retry_does_not_replace_a_newer_release() {
    let mut rig = Rig::new();
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push_with(plain("m"), &[WORKER], false));
    rig.ask(WORKER, push(plain("b")));
    rig.refusal(WEB, Request::RetryMigration { release: plain("m").id });
}

#[test]
fn an_operator_can_skip_a_failed_migration() {
    for downtime in [false, true] {
        let mut rig = Rig::new();
        rig.fails = "h1 bin/migrate";
        rig.ask(WEB, push_with(plain("m"), &[], downtime));
        let resumed = rig.ask(WEB, resolve("m", Verdict::Succeeded));
        assert_eq!(if downtime { resumed } else { rig.ask(WEB, push(plain("m"))) }, "h1 m, h2 m");
    }
}

#[test]
fn a_restart_takes_over_a_host_that_gets_stuck_after_the_request() {
    let mut rig = Rig::new();
    rig.hangs = "h1 a";
    rig.ask(WEB, Request::Restart);
    let fence = rig.play.fleet.assignment(&h(1)).services[&name(WEB)].change.as_ref().unwrap().fence;
    let failure =
        Failure { phase: PhaseKind::Probing, cause: Cause::Release, reason: "typo".into(), tail: "".into() };
    rig.report(1, Report::Failed { fence, failure: failure.clone() });
    rig.play.silent.insert(h(1));
    assert_eq!(rig.ask(WEB, Request::Restart), "");
    rig.report(1, Report::Stuck { fence, failure });
    rig.run();
    rig.play.silent.clear();
    rig.hangs = "";
    assert_eq!(rig.run(), "h1 a, h2 a");
}

#[test]
fn a_restore_of_a_later_backup_corrects_an_earlier_one() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    for id in ["m1", "m2"] {
        rig.ask(WEB, push_with(plain(id), &[], true));
    }
    rig.ask(WEB, Request::Stop);
    for backup in backups(&rig) {
        rig.ask(WEB, Request::RecordRestore { backup: backup.id });
    }
    assert_eq!(rig.ask(WEB, revert()), "h1 stops, h2 stops, h1 m1, h2 m1");
}

#[test]
fn the_advice_mentions_a_newer_backup_after_a_harmless_failure() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push(plain("m")));
    rig.ask(WEB, push_with(schema(1, 1), &[], true));
    let advice = rig.play.holds[0].0.ends_when().to_string();
    assert!(advice.contains(&format!("backup {} from", backups(&rig)[1].id)), "{advice}");
}

#[test]
fn only_an_operator_ends_a_stop_by_migrating_the_restored_database() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(schema(1, 0)));
    rig.ask(WEB, Request::Quarantine { release: plain("a").id });
    rig.ask(WEB, Request::Stop);
    rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    for is_operator in [false, true] {
        let ask = Act::Ask { service: name(WEB), by: Operator::default(), request: push(schema(1, 0)) };
        rig.play.apply(ask.with_operator_role(is_operator));
        assert_eq!(rig.run().ends_with("h2 m1"), is_operator);
    }
}

#[test]
fn a_restore_is_recorded_until_the_schema_is_set_or_a_backup_is_taken() {
    let set_schema = Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false };
    for request in [set_schema, push(plain("m2"))] {
        let mut rig = Rig::new();
        rig.enrol(1, WEB, true);
        rig.ask(WEB, push(plain("m1")));
        let backup = backups(&rig)[0].id;
        rig.ask(WEB, Request::RecordRestore { backup });
        assert_eq!(rig.service(WEB).database.history.restored, Some(backup));
        rig.ask(WEB, request);
        assert_eq!(rig.service(WEB).database.history.restored, None);
    }
}
