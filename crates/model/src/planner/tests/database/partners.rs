//! Services on one database that are pushed separately.

use super::*;

#[test]
fn partners_share_the_migration_lock_and_result() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push(plain_release("m")));
    assert_eq!(fixture.submit(WORKER, push(plain_release("m"))), "");
    fixture.assert_held("other_service");
    fixture.end_task(MigrationEnd::Unknown { reason: "reboot".into() });
    assert_eq!(fixture.submit(WORKER, resolve("m", Verdict::Succeeded)), "h1 m, h3 m, h2 m");
}

#[test]
fn failed_migration_quarantines_for_all_partners() {
    let mut fixture = Fixture::partners();
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push(plain_release("m")));
    assert_eq!(fixture.expect_refusal(WORKER, push(plain_release("m"))).label(), "quarantined");
}

#[test]
fn contract_waits_for_partners_and_raises_their_floor() {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, push(contract_release("m1")));
    assert_eq!(fixture.submit(WORKER, Request::Contract), "");
    assert_eq!(fixture.submit(WORKER, push(contract_release("m1"))), "h3 m1, h1 bin/contract");
    assert_eq!(fixture.expect_refusal(WORKER, Request::Rollback).label(), "below floor");
}

#[test]
fn downtime_policy_holds_the_migration_of_a_partner() {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, set_policy(|it| it.downtime = true));
    assert_eq!(fixture.submit(WORKER, push(plain_release("m"))), "");
    assert!(
        fixture
            .submit(WEB, push(plain_release("m")))
            .starts_with("h1 stops, h2 stops, h3 stops, h1 bin/migrate")
    );
}

#[test]
fn service_leaves_a_database_by_naming_itself() {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, set_policy(|it| it.schema_of = Some(name(WEB))));
    assert_eq!(fixture.service(WEB).database().partners, [name(WORKER)]);
    fixture.submit(WORKER, set_policy(|it| it.schema_of = Some(name(WORKER))));
    assert_eq!(fixture.service(WEB).database().partners, []);
}

#[test]
fn service_with_code_below_the_floor_cannot_join() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
    fixture.expect_refusal(WORKER, set_policy(|it| it.schema_of = Some(name(WEB))));
}
