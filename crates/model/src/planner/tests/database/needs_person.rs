//! Tests of `needs_person` for database holds.

use super::*;

#[track_caller]
fn needs_person(rig: &Rig, name: &str) -> bool {
    rig.assert_held(name);
    rig.play.holds.iter().any(|(hold, _)| hold.why.name() == name && hold.needs_person)
}

#[test]
fn a_pending_contract_does_only_if_it_is_manual() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("m1")));
    rig.ask(WEB, push(schema(2, 1)));
    assert!(!needs_person(&rig, "contract_pending"));
    rig.ask(WEB, set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual));
    assert!(needs_person(&rig, "contract_pending"));
}

#[test]
fn an_old_release_does_unless_it_is_being_replaced() {
    let mut rig = Rig::partners();
    rig.ask(WEB, push(contracting("m1")));
    rig.ask(WEB, Request::Contract);
    assert!(needs_person(&rig, "old_release_runs"));
    rig.hangs = "h3 m1";
    rig.ask(WORKER, push(contracting("m1")));
    assert!(!needs_person(&rig, "old_release_runs"));
    rig.silence(3);
    assert!(needs_person(&rig, "old_release_runs"));
}

#[test]
fn a_blocked_joint_push_does_only_in_the_service_that_blocks_it() {
    let mut rig = Rig::partners();
    rig.hangs = "h1 b";
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    rig.silence(1);
    assert!(needs_person(&rig, "host_silent") && !needs_person(&rig, "other_service"));
}
