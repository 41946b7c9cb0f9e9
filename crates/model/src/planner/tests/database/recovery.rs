//! A cluster that is recovered from a backup whose floor may be too low.

use super::*;

pub(super) fn recover(fixture: &mut Fixture) {
    let fleet = &mut fixture.harness.fleet;
    let from = Predecessor {
        cluster: "c1-x".parse().unwrap(),
        last: fleet.revision,
        host: h(1),
        by: Operator::new("ann", "all disks are lost"),
    };
    fleet.rebuild(RebuildParams {
        from,
        newest: fleet.incarnation,
        nonce: 5,
        lost_hosts: Default::default(),
        at: Default::default(),
    });
}

#[test]
fn pending_contract_needs_a_verdict_after_recovery() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("m1")));
    recover(&mut fixture);
    assert_eq!(fixture.wait(100_000), "");
    fixture.assert_held("contract_failed");
    assert_eq!(fixture.expect_refusal(WEB, Request::Rollback).label(), "below floor");
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    assert_eq!(fixture.submit(WEB, Request::Rollback), "h1 a, h2 a");
}

#[test]
fn host_that_runs_newer_code_raises_the_floor() {
    let mut fixture = Fixture::new();
    recover(&mut fixture);
    fixture.report(1, Report::CurrentRelease { release: Some(schema_release(2, 1)) });
    assert_eq!(fixture.run(), "");
    fixture.assert_held("below_floor");
}

#[test]
fn running_a_rolled_back_release_raises_the_floor() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.submit(WEB, Request::Rollback);
    recover(&mut fixture);
    fixture.report(1, Report::CurrentRelease { release: Some(contract_release("m1")) });
    assert_eq!(fixture.run(), "");
    assert_eq!(fixture.floor(), 1);
}

#[test]
fn reported_migration_raises_floor_until_schema_set() {
    let mut fixture = Fixture::partners();
    let fence = crate::Fence {
        incarnation: fixture.harness.fleet.incarnation,
        revision: fixture.harness.fleet.revision,
    };
    let enrol = Mutation::Enrol(Enrolment {
        migrated: [(name(WORKER), (fence, schema_release(1, 1)))].into(),
        ..enrolment(3, WORKER, false)
    });
    recover(&mut fixture);
    fixture.harness.apply(enrol.clone());
    assert_eq!(fixture.floor(), 1);
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    fixture.harness.apply(enrol);
    assert_eq!(fixture.floor(), 0);
}
