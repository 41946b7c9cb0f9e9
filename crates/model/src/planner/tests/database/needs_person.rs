//! Tests of `needs_person` for database holds.

use super::*;

#[track_caller]
fn needs_person(fixture: &Fixture, name: &str) -> bool {
    fixture.assert_held(name);
    fixture.harness.holds.iter().any(|(hold, _)| hold.why.name() == name && hold.needs_person)
}

#[test]
fn only_a_manual_contract_needs_a_person() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.submit(WEB, push(schema_release(2, 1)));
    assert!(!needs_person(&fixture, "contract_pending"));
    fixture.submit(WEB, set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual));
    assert!(needs_person(&fixture, "contract_pending"));
}

#[test]
fn old_release_needs_a_person_unless_being_replaced() {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.submit(WEB, Request::Contract);
    assert!(needs_person(&fixture, "old_release_runs"));
    fixture.hanging_action = "h3 m1";
    fixture.submit(WORKER, push(contract_release("m1")));
    assert!(!needs_person(&fixture, "old_release_runs"));
    fixture.silence(3);
    assert!(needs_person(&fixture, "old_release_runs"));
}

#[test]
fn only_the_blocking_service_needs_a_person() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h1 b";
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    fixture.silence(1);
    assert!(needs_person(&fixture, "host_silent") && !needs_person(&fixture, "other_service"));
}
