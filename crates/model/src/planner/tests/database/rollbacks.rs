//! Rollbacks of several services, and the fixes that replace them.

use super::*;
use crate::{
    planner::tests::gates::{approval, person},
    policy::GatePoint,
};

fn joint_revert() -> Request {
    Request::Revert(Revert { also: vec![name(WORKER)], ..Revert::default() })
}

fn running_b() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    fixture
}

#[test]
fn joint_rollback_changes_all_services_or_none() {
    let mut fixture = running_b();
    fixture.submit(WORKER, Request::Stop);
    assert_eq!(fixture.expect_refusal(WEB, joint_revert()).label(), "stopped");
    fixture.submit(WORKER, Request::Start);
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    assert_eq!(fixture.submit(WEB, joint_revert()), "h1 a, h2 a, h3 a");
}

#[test]
fn fix_replaces_only_its_own_stalled_rollback() {
    let mut fixture = running_b();
    fixture.harness.submit(&name(WEB), joint_revert());
    fixture.report(
        1,
        Report::NotStaged { release: plain_release("a").id, reason: "no host has it".into() },
    );
    fixture.harness.silent.insert(h(1));
    assert_eq!(
        fixture.submit(WEB, push(plain_release("b"))),
        "",
        "a retry does not count as a fix"
    );
    fixture.submit(WEB, push(plain_release("c")));
    fixture.report(1, Report::Staged { release: plain_release("c").id });
    assert_eq!(fixture.run(), "h3 a");
    fixture.harness.silent.clear();
    assert_eq!(fixture.run(), "h1 c, h2 c");
}

#[test]
fn undo_does_not_overwrite_the_push_that_causes_it() {
    let mut fixture = running_b();
    fixture.hanging_action = "h1 c";
    fixture.submit(WORKER, push_with(plain_release("c"), &[WEB], false));
    fixture.submit(WEB, push(plain_release("a")));
    let policy = Some(Policy { gates: vec![approval(GatePoint::Start)], ..Policy::default() });
    let request = Request::Push {
        release: plain_release("d"),
        policy,
        provenance: Provenance::default(),
        options: PushOptions::default(),
    };
    let by = Operator { rights: Rights::ALL, ..person("olga") };
    let reply = fixture.harness.apply(Mutation::Request { service: name(WORKER), by, request });
    assert!(fixture.run().contains("h3 b"));
    let active = fixture.service(WORKER).active().unwrap();
    assert_eq!((Reply::Accepted(active.id), &active.target), (reply, &Some(plain_release("d"))));
}

#[test]
fn rollback_of_one_service_leaves_no_partner_stopped() {
    let mut fixture = running_b();
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(plain_release("m1"), &[WORKER], true));
    fixture.submit(
        WEB,
        Request::Revert(Revert { to: Some(plain_release("a").id), ..Revert::default() }),
    );
    fixture.end_task(MigrationEnd::Succeeded);
    assert_eq!(fixture.run(), "h1 m1, h2 m1, h3 m1, h1 a, h2 a");
}

#[test]
fn rollback_can_be_left_if_a_restore_has_undone_both_releases() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(plain_release("m1")));
    fixture.hanging_action = "h2 m2";
    fixture.submit(WEB, push_with(plain_release("m2"), &[], true));
    let rollback = Revert { to: Some(plain_release("m1").id), ..Revert::default() };
    fixture.harness.submit(&name(WEB), Request::Revert(rollback));
    fixture.harness.submit(&name(WEB), Request::Pause);
    fixture.hanging_action = "";
    fixture.run();
    let leave = Request::Abort { leave: true };
    assert_eq!(fixture.expect_refusal(WEB, leave.clone()), Rejection::LeaveAfterMigration.into());

    let undo = vec![plain_release("m1").id];
    fixture.submit(WEB, Request::SetSchema { generation: 0, undo, keep_migrations: false });
    assert!(fixture.expect_refusal(WEB, ABORT).to_string().contains("abort --leave"));
    assert_eq!(fixture.submit(WEB, leave), "");
    assert_eq!(fixture.enrol(4, WEB, false), "", "a new host must not start the undone release");
}

#[test]
fn rollback_does_not_wait_for_equal_configurations() {
    let mut fixture = running_b();
    let mut edited = enrolment(2, WEB, false);
    edited.declares.values_mut().for_each(|declaration| declaration.port += 1);
    fixture.harness.apply(Mutation::Enrol(edited));
    assert_eq!(fixture.submit(WEB, joint_revert()), "h1 a, h2 a, h3 a");
}
