//! A cluster that is recovered from a backup whose floor may be too low.

use super::*;

fn recover(rig: &mut Rig) {
    let fleet = &mut rig.play.fleet;
    let from = Predecessor {
        cluster: "c1-x".parse().unwrap(),
        last: fleet.revision,
        host: h(1),
        by: Operator::new("ann", "all disks are lost"),
    };
    fleet.rebuild(RebuildParams {
        from,
        newest: fleet.incarnation,
        drawn: 5,
        gone: Default::default(),
        at: Default::default(),
    });
}

#[test]
fn a_waiting_contract_may_have_run() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("m1")));
    recover(&mut rig);
    assert_eq!(rig.wait(100_000), "");
    rig.assert_held("contract_failed");
    assert_eq!(rig.refusal(WEB, Request::Rollback).word(), "below floor");
    rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    assert_eq!(rig.ask(WEB, Request::Rollback), "h1 a, h2 a");
}

#[test]
fn a_host_that_runs_newer_code_raises_the_floor() {
    let mut rig = Rig::new();
    recover(&mut rig);
    rig.report(1, Report::Runs { release: Some(schema(2, 1)) });
    assert_eq!(rig.run(), "");
    rig.assert_held("below_floor");
}

#[test]
fn a_release_that_the_backup_knows_as_rolled_back_raises_it_too() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("m1")));
    rig.ask(WEB, Request::Rollback);
    recover(&mut rig);
    rig.report(1, Report::Runs { release: Some(contracting("m1")) });
    assert_eq!(rig.run(), "");
    assert_eq!(rig.floor(), 1);
}

#[test]
fn a_hosts_note_of_a_migration_raises_it_until_schema_set() {
    let mut rig = Rig::partners();
    let fence = crate::Fence { incarnation: rig.play.fleet.incarnation, revision: rig.play.fleet.revision };
    let enrol = Act::Enrol(Enrolment {
        migrated: [(name(WORKER), (fence, schema(1, 1)))].into(),
        ..enrolment(3, WORKER, false)
    });
    recover(&mut rig);
    rig.play.apply(enrol.clone());
    assert_eq!(rig.floor(), 1);
    rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    rig.play.apply(enrol);
    assert_eq!(rig.floor(), 0);
}
