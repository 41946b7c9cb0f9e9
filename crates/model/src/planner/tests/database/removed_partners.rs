//! A removed service keeps its policy and its history, but they no longer affect its partners.

use super::*;
use crate::{planner::tests::gates::alarm, policy::AlarmAction};

pub(super) fn remove_worker(fixture: &mut Fixture) {
    let mut enrolment = enrolment(3, WORKER, false);
    enrolment.declares.clear();
    assert_eq!(fixture.harness.apply(Mutation::Enrol(enrolment)), Reply::Done);
    fixture.submit(WORKER, Request::Remove(RemovalRequest::default()));
}

fn edit_policy(fixture: &mut Fixture, service: &str, edit: impl FnOnce(&mut Policy)) {
    let mut policy = fixture.service(service).policy.clone();
    edit(&mut policy);
    fixture.submit(service, Request::SetPolicy { policy });
}

fn push_enabling_downtime(fixture: &Fixture, service: &str) -> Request {
    Request::Push {
        release: plain_release("b"),
        policy: Some(Policy { downtime: true, ..fixture.service(service).policy.clone() }),
        provenance: Provenance::default(),
        options: PushOptions::default(),
    }
}

#[test]
fn removed_partner_causes_no_downtime() {
    let mut fixture = Fixture::partners();
    edit_policy(&mut fixture, WORKER, |it| it.downtime = true);
    remove_worker(&mut fixture);
    assert_eq!(fixture.submit(WEB, push(plain_release("m"))), "h1 bin/migrate, h1 m, h2 m");
}

#[test]
fn only_a_partner_with_a_host_awaits_a_contract() {
    let mut fixture = Fixture::partners();
    assert!(!fixture.service(WEB).is_contract_awaited(|_| true));
    edit_policy(&mut fixture, WEB, |it| it.contract_after = crate::policy::ContractAfter::Manual);
    fixture.submit(WEB, push(contract_release("m1")));
    assert!(fixture.service(WEB).is_contract_awaited(|partner| *partner == name(WORKER)));
    assert!(!fixture.service(WEB).is_contract_awaited(|partner| *partner != name(WORKER)));
}

#[test]
fn removed_partners_gates_need_no_operator() {
    let mut fixture = Fixture::partners();
    edit_policy(&mut fixture, WORKER, |it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    let request = push_enabling_downtime(&fixture, WEB);
    assert_eq!(fixture.expect_refusal(WEB, request.clone()).label(), "not allowed");
    remove_worker(&mut fixture);
    assert_eq!(fixture.submit(WEB, request), "h1 b, h2 b");
}

#[test]
fn enabling_downtime_needs_operator_despite_removed_partner() {
    let mut fixture = Fixture::partners();
    fixture.enrol(4, "mailer", false);
    edit_policy(&mut fixture, "mailer", |it| it.schema_of = Some(name(WEB)));
    edit_policy(&mut fixture, WORKER, |it| it.downtime = true);
    edit_policy(&mut fixture, WEB, |it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    remove_worker(&mut fixture);
    let request = push_enabling_downtime(&fixture, "mailer");
    assert_eq!(fixture.expect_refusal("mailer", request).label(), "not allowed");
}

#[test]
fn migration_retry_skips_a_removed_partner() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], false));
    remove_worker(&mut fixture);
    fixture.failing_action = "";
    let retry = Request::RetryMigration { release: plain_release("m").id };
    assert_eq!(fixture.submit(WEB, retry), "h1 bin/migrate, h1 m, h2 m");
}
