//! Tests of `before_migrate`, whose failure blocks the migration.

use super::*;

#[test]
fn only_a_host_with_the_hook_migrates_and_contracts() {
    let mut fixture = Fixture::new();
    fixture.enrol(2, WEB, true);
    assert_eq!(
        fixture.submit(WEB, push(contract_release("m1"))),
        "h2 before_migrate, h2 bin/migrate, h1 m1, h2 m1"
    );
    assert_eq!(fixture.submit(WEB, Request::Contract), "h2 before_migrate, h2 bin/contract");
}

#[test]
fn failed_backup_halts_without_quarantine() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    fixture.failing_action = "h1 before_migrate";
    assert_eq!(fixture.submit(WEB, push(plain_release("m"))), "h1 before_migrate");
    assert_eq!((fixture.phase(WEB), fixture.service(WEB).quarantine().len()), ("halted", 0));
    fixture.failing_action = "";
    assert_eq!(
        fixture.submit(WEB, Request::Resume),
        "h1 before_migrate, h1 bin/migrate, h1 m, h2 m"
    );
}

#[test]
fn backup_timeout_needs_no_verdict() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    fixture.hanging_action = "h1 before_migrate";
    fixture.submit(WEB, push(plain_release("m")));
    fixture.end_task(MigrationEnd::Unknown { reason: "deadline passed".into() });
    assert_eq!(fixture.phase(WEB), "halted");
    fixture.submit(WEB, Request::Resume);
    assert_eq!(fixture.phase(WEB), "completed");
}

#[test]
fn failed_backup_ends_downtime_without_a_free_slot() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    fixture.submit(WEB, Request::Drain { host: h(2) });
    fixture.failing_action = "h1 before_migrate";
    assert_eq!(
        fixture.submit(WEB, push_with(schema_release(1, 1), &[], true)),
        "h1 stops, h1 before_migrate, h1 a"
    );
    assert_eq!(fixture.floor(), 0);
}

#[test]
fn nothing_stops_without_a_host_for_the_backup() {
    let mut fixture = Fixture::partners();
    fixture.enrol(3, WORKER, true);
    assert_eq!(fixture.submit(WEB, push_with(plain_release("m"), &[], true)), "");
    fixture.assert_held("no_backup_host");
}
