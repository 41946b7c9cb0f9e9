//! Rollbacks of several services, and the fixes that replace them.

use super::*;
use crate::{
    planner::tests::gates::{approval, person},
    policy::GatePoint,
};

fn joint_revert() -> Request {
    Request::Revert(Revert { also: vec![name(WORKER)], ..Revert::default() })
}

fn on_b() -> Rig {
    let mut rig = Rig::new();
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    rig
}

#[test]
fn a_joint_rollback_changes_all_services_or_none() {
    let mut rig = on_b();
    rig.ask(WORKER, Request::Stop);
    assert_eq!(rig.refusal(WEB, joint_revert()).word(), "stopped");
    rig.ask(WORKER, Request::Start);
    rig.play.apply(Act::Freeze { by: person("olga") });
    assert_eq!(rig.ask(WEB, joint_revert()), "h1 a, h2 a, h3 a");
}

#[test]
fn a_fix_replaces_a_stalled_rollback_of_its_own_service_only() {
    let mut rig = on_b();
    rig.play.ask(&name(WEB), joint_revert());
    rig.report(1, Report::NotStaged { release: plain("a").id, reason: "no host has it".into() });
    rig.play.silent.insert(h(1));
    assert_eq!(rig.ask(WEB, push(plain("b"))), "", "a retry is no fix");
    rig.ask(WEB, push(plain("c")));
    rig.report(1, Report::Staged { release: plain("c").id });
    assert_eq!(rig.run(), "h3 a");
    rig.play.silent.clear();
    assert_eq!(rig.run(), "h1 c, h2 c");
}

#[test]
fn an_undo_does_not_overwrite_the_push_that_causes_it() {
    let mut rig = on_b();
    rig.hangs = "h1 c";
    rig.ask(WORKER, push_with(plain("c"), &[WEB], false));
    rig.ask(WEB, push(plain("a")));
    let policy = Some(Policy { gates: vec![approval(GatePoint::Start)], ..Policy::default() });
    let request = Request::Push {
        release: plain("d"),
        policy,
        provenance: Provenance::default(),
        options: PushOptions::default(),
    };
    let by = Operator { rights: Rights::ALL, ..person("olga") };
    let reply = rig.play.apply(Act::Ask { service: name(WORKER), by, request });
    assert!(rig.run().contains("h3 b"));
    let active = rig.service(WORKER).active().unwrap();
    assert_eq!((Reply::Accepted(active.id), &active.target), (reply, &Some(plain("d"))));
}

#[test]
fn a_rollback_of_one_service_leaves_no_partner_stopped() {
    let mut rig = on_b();
    rig.hangs = "h1 bin/migrate";
    rig.ask(WEB, push_with(plain("m1"), &[WORKER], true));
    rig.ask(WEB, Request::Revert(Revert { to: Some(plain("a").id), ..Revert::default() }));
    rig.end_task(MigrationEnd::Succeeded);
    assert_eq!(rig.run(), "h1 m1, h2 m1, h3 m1, h1 a, h2 a");
}

#[test]
fn a_rollback_does_not_wait_for_equal_configurations() {
    let mut rig = on_b();
    let mut edited = enrolment(2, WEB, false);
    edited.declares.values_mut().for_each(|declaration| declaration.port += 1);
    rig.play.apply(Act::Enrol(edited));
    assert_eq!(rig.ask(WEB, joint_revert()), "h1 a, h2 a, h3 a");
}
