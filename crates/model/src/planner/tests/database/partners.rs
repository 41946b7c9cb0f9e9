//! Services on one database that are pushed separately.

use super::*;

#[test]
fn they_share_the_lock_and_the_result() {
    let mut rig = Rig::partners();
    rig.hangs = "h1 bin/migrate";
    rig.ask(WEB, push(plain("m")));
    assert_eq!(rig.ask(WORKER, push(plain("m"))), "");
    rig.assert_held("other_service");
    rig.end_task(MigrationEnd::Unknown { reason: "reboot".into() });
    assert_eq!(rig.ask(WORKER, resolve("m", Verdict::Succeeded)), "h1 m, h3 m, h2 m");
}

#[test]
fn a_failed_migration_counts_for_all() {
    let mut rig = Rig::partners();
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push(plain("m")));
    assert_eq!(rig.refusal(WORKER, push(plain("m"))).word(), "quarantined");
}

#[test]
fn a_contract_waits_for_all_and_binds_all() {
    let mut rig = Rig::partners();
    rig.ask(WEB, push(contracting("m1")));
    assert_eq!(rig.ask(WORKER, Request::Contract), "");
    assert_eq!(rig.ask(WORKER, push(contracting("m1"))), "h3 m1, h1 bin/contract");
    assert_eq!(rig.refusal(WORKER, Request::Rollback).word(), "below floor");
}

#[test]
fn the_downtime_key_holds_the_migration_of_a_partner() {
    let mut rig = Rig::partners();
    rig.ask(WEB, set_policy(|it| it.downtime = true));
    assert_eq!(rig.ask(WORKER, push(plain("m"))), "");
    assert!(rig.ask(WEB, push(plain("m"))).starts_with("h1 stops, h2 stops, h3 stops, h1 bin/migrate"));
}

#[test]
fn a_service_leaves_by_its_own_name_unless_another_names_it() {
    let mut rig = Rig::partners();
    rig.ask(WEB, set_policy(|it| it.schema_of = Some(name(WEB))));
    assert_eq!(rig.service(WEB).database.partners, [name(WORKER)]);
    rig.ask(WORKER, set_policy(|it| it.schema_of = Some(name(WORKER))));
    assert_eq!(rig.service(WEB).database.partners, []);
}

#[test]
fn a_service_with_code_below_the_floor_cannot_join() {
    let mut rig = Rig::new();
    rig.ask(WEB, push_with(schema(1, 1), &[], true));
    rig.refusal(WORKER, set_policy(|it| it.schema_of = Some(name(WEB))));
}
