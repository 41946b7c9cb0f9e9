//! Tests of `before_migrate`, whose failure blocks the migration.

use super::*;

#[test]
fn only_a_host_with_the_hook_migrates_and_contracts() {
    let mut rig = Rig::new();
    rig.enrol(2, WEB, true);
    assert_eq!(rig.ask(WEB, push(contracting("m1"))), "h2 before_migrate, h2 bin/migrate, h1 m1, h2 m1");
    assert_eq!(rig.ask(WEB, Request::Contract), "h2 before_migrate, h2 bin/contract");
}

#[test]
fn a_veto_halts_and_quarantines_nothing() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    rig.fails = "h1 before_migrate";
    assert_eq!(rig.ask(WEB, push(plain("m"))), "h1 before_migrate");
    assert_eq!((rig.phase(WEB), rig.service(WEB).quarantine.len()), ("halted", 0));
    rig.fails = "";
    assert_eq!(rig.ask(WEB, Request::Resume), "h1 before_migrate, h1 bin/migrate, h1 m, h2 m");
}

#[test]
fn a_hook_that_hangs_is_a_veto_and_needs_no_verdict() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    rig.hangs = "h1 before_migrate";
    rig.ask(WEB, push(plain("m")));
    rig.end_task(MigrationEnd::Unknown { reason: "deadline passed".into() });
    assert_eq!(rig.phase(WEB), "halted");
    rig.ask(WEB, Request::Resume);
    assert_eq!(rig.phase(WEB), "completed");
}

#[test]
fn a_veto_ends_a_downtime_even_if_a_drained_host_has_the_only_slot() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    rig.ask(WEB, Request::Drain { host: h(2) });
    rig.fails = "h1 before_migrate";
    assert_eq!(rig.ask(WEB, push_with(schema(1, 1), &[], true)), "h1 stops, h1 before_migrate, h1 a");
    assert_eq!(rig.floor(), 0);
}

#[test]
fn nothing_stops_without_a_host_for_the_backup() {
    let mut rig = Rig::partners();
    rig.enrol(3, WORKER, true);
    assert_eq!(rig.ask(WEB, push_with(plain("m"), &[], true)), "");
    rig.assert_held("no_backup_host");
}
