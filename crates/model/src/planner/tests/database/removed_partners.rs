//! A removed service keeps its policy and its history, but they no longer affect its partners.

use super::*;
use crate::{planner::tests::gates::alarm, policy::AlarmAction};

fn remove_worker(rig: &mut Rig) {
    let mut enrolment = enrolment(3, WORKER, false);
    enrolment.declares.clear();
    assert_eq!(rig.play.apply(Act::Enrol(enrolment)), Reply::Done);
    rig.ask(WORKER, Request::Remove(RemovalRequest::default()));
}

fn edit_policy(rig: &mut Rig, service: &str, edit: impl FnOnce(&mut Policy)) {
    let mut policy = rig.service(service).policy.clone();
    edit(&mut policy);
    rig.ask(service, Request::SetPolicy { policy });
}

fn push_enabling_downtime(rig: &Rig, service: &str) -> Request {
    Request::Push {
        release: plain("b"),
        policy: Some(Policy { downtime: true, ..rig.service(service).policy.clone() }),
        provenance: Provenance::default(),
        options: PushOptions::default(),
    }
}

#[test]
fn removed_partner_causes_no_downtime() {
    let mut rig = Rig::partners();
    edit_policy(&mut rig, WORKER, |it| it.downtime = true);
    remove_worker(&mut rig);
    assert_eq!(rig.ask(WEB, push(plain("m"))), "h1 bin/migrate, h1 m, h2 m");
}

#[test]
fn removed_partners_gates_need_no_operator() {
    let mut rig = Rig::partners();
    edit_policy(&mut rig, WORKER, |it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    let request = push_enabling_downtime(&rig, WEB);
    assert_eq!(rig.refusal(WEB, request.clone()).word(), "not allowed");
    remove_worker(&mut rig);
    assert_eq!(rig.ask(WEB, request), "h1 b, h2 b");
}

#[test]
fn removed_partners_downtime_does_not_hide_a_new_one() {
    let mut rig = Rig::partners();
    rig.enrol(4, "mailer", false);
    edit_policy(&mut rig, "mailer", |it| it.schema_of = Some(name(WEB)));
    edit_policy(&mut rig, WORKER, |it| it.downtime = true);
    edit_policy(&mut rig, WEB, |it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    remove_worker(&mut rig);
    let request = push_enabling_downtime(&rig, "mailer");
    assert_eq!(rig.refusal("mailer", request).word(), "not allowed");
}

#[test]
fn migration_retry_skips_a_removed_partner() {
    let mut rig = Rig::new();
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push_with(plain("m"), &[WORKER], false));
    remove_worker(&mut rig);
    rig.fails = "";
    let retry = Request::RetryMigration { release: plain("m").id };
    assert_eq!(rig.ask(WEB, retry), "h1 bin/migrate, h1 m, h2 m");
}
