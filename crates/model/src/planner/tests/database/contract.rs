//! When `bin/contract` runs.

use super::*;

const DAY: u64 = 24 * 3600;

fn waiting() -> Rig {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("m1")));
    rig
}

#[test]
fn it_runs_once_after_its_wait_which_outlives_leaders_and_pushes() {
    let mut rig = waiting();
    assert_eq!(rig.wait(DAY - 100), "");
    rig.play.change_leader();
    rig.ask(WEB, push(contracting("b")));
    assert_eq!(rig.wait(99), "");
    assert_eq!(rig.wait(1), "h1 bin/contract");
    rig.ask(WEB, push(contracting("c")));
    assert_eq!(rig.wait(DAY), "");
    assert_eq!(rig.refusal(WEB, push(plain("a"))).word(), "below floor");
}

#[test]
fn a_rollback_cancels_it() {
    let mut rig = waiting();
    assert_eq!(rig.ask(WEB, Request::Rollback), "h1 a, h2 a");
    rig.refusal(WEB, Request::Contract);
}

#[test]
fn a_manual_contract_holds_the_next_generation() {
    let mut rig = waiting();
    rig.ask(WEB, set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual));
    rig.ask(WEB, push(schema(2, 1)));
    assert_eq!(rig.wait(2 * DAY), "");
    rig.assert_held("contract_pending");
    assert_eq!(rig.ask(WEB, Request::Contract), "h1 bin/contract, h1 bin/migrate, h1 m2, h2 m2");
}

#[test]
fn a_retiring_side_holds_it() {
    let mut rig = waiting();
    rig.report(2, Report::Overlap(Overlap { port: Some(81), retiring: Some(plain("a").id), warm: true }));
    assert_eq!(rig.ask(WEB, Request::Contract), "");
    rig.report(2, Report::Overlap(Overlap::default()));
    assert_eq!(rig.run(), "h1 bin/contract");
}

#[test]
fn a_failure_needs_a_verdict_and_quarantines_nothing() {
    let mut rig = waiting();
    rig.fails = "h1 bin/contract";
    rig.ask(WEB, Request::Contract);
    rig.assert_held("contract_failed");
    assert_eq!((rig.floor(), rig.service(WEB).quarantine.len()), (1, 0));
    rig.refusal(WEB, Request::Contract);
    rig.fails = "";
    assert_eq!(rig.ask(WEB, resolve("m1", Verdict::Retry)), "h1 bin/contract");
}

#[test]
fn schema_set_drops_a_contract_below_the_new_floor() {
    let mut rig = waiting();
    rig.ask(WEB, Request::Stop);
    rig.ask(WEB, Request::SetSchema { generation: 2, undo: Vec::new(), keep_migrations: false });
    rig.ask(WEB, Request::Start);
    assert_eq!(rig.ask(WEB, push(schema(2, 1))), "h1 bin/migrate, h1 m2, h2 m2");
}

#[test]
fn a_late_partner_does_not_repeat_a_failed_contract() {
    let mut rig = waiting();
    rig.ask(WORKER, push(contracting("m1")));
    rig.fails = "h1 bin/contract";
    rig.ask(WEB, Request::Contract);
    rig.ask(WORKER, set_policy(|it| it.schema_of = Some(name(WEB))));
    assert_eq!(rig.wait(DAY), "");
}

#[test]
fn a_hotfix_supersedes_a_push_that_waits_and_can_withdraw_the_contract() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("b")));
    assert_eq!(rig.ask(WEB, push(schema(2, 1))), "");
    assert!(rig.ask(WEB, push(schema(1, 0))).ends_with("h2 m1"));
    assert_eq!(rig.service(WEB).contract, None);
}

#[test]
fn a_higher_generation_cannot_supersede_a_release_with_a_contract() {
    let mut rig = Rig::new();
    rig.hangs = "h2 b";
    rig.ask(WEB, push(contracting("b")));
    assert!(rig.refusal(WEB, push(schema(2, 0))).to_string().contains("bin/contract of generation 1"));
}

#[test]
fn its_timer_waits_for_a_window_but_an_operator_does_not() {
    use crate::{
        planner::WindowReading,
        policy::{Gate, Window},
    };

    let mut rig = waiting();
    let gate = Gate { name: "hours".into(), window: Some(Window::default()), ..Gate::default() };
    rig.ask(WORKER, set_policy(|policy| (policy.schema_of, policy.gates) = (Some(name(WEB)), vec![gate])));
    rig.ask(WORKER, Request::Stop);
    assert_eq!(rig.wait(DAY), "");
    let closed = WindowReading::Closed { opens_in: Duration::from_secs(DAY), opens_at: "Monday".into() };
    rig.play.sightings.record_window(&Window::default(), closed, rig.play.now);
    assert_eq!(rig.run(), "");
    rig.assert_held("gate_closed");
    assert_eq!(rig.ask(WEB, Request::Contract), "h1 bin/contract");
}

/// The contract of `b` has ended with `end`. A restore has then undone the migration of the hotfix `m1`.
fn restored_after(end: MigrationEnd) -> Rig {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("b")));
    rig.hangs = "h1 bin/contract";
    rig.ask(WEB, Request::Contract);
    rig.end_task(end);
    rig.ask(WEB, push(contracting("m1")));
    rig.ask(WEB, Request::SetSchema { generation: 1, undo: vec![plain("m1").id], keep_migrations: false });
    rig
}

#[test]
fn a_restore_of_its_own_generation_does_not_replace_a_verdict() {
    let reason = || "it was stopped".to_owned();
    for end in [MigrationEnd::Unknown { reason: reason() }, MigrationEnd::Failed { reason: reason() }] {
        for (request, release) in [(push(contracting("m1")), "m1"), (Request::Revert(Revert::default()), "b")]
        {
            let mut rig = restored_after(end.clone());
            rig.ask(WEB, request);
            assert_eq!(rig.wait(DAY), "");
            rig.assert_held("contract_failed");
            assert_eq!(rig.ask(WEB, resolve(release, Verdict::Retry)), "h1 bin/contract");
        }
    }
}

#[test]
fn a_retry_after_a_restore_waits_for_a_release_that_fits() {
    let mut rig = restored_after(MigrationEnd::Unknown { reason: "it was stopped".into() });
    assert_eq!(rig.ask(WEB, resolve("m1", Verdict::Retry)), "");
    assert_eq!(rig.refusal(WEB, push(schema(2, 1))), Rejection::ContractSkipped { generation: 1 }.into());
    assert_eq!(rig.ask(WEB, push(contracting("m1"))), "h1 bin/migrate, h1 m1, h2 m1");
    assert_eq!(rig.wait(DAY), "h1 bin/contract");
}

#[test]
fn it_can_be_resolved_as_succeeded_after_a_restore() {
    let mut rig = restored_after(MigrationEnd::Unknown { reason: "it was stopped".into() });
    rig.ask(WEB, resolve("m1", Verdict::Succeeded));
    rig.ask(WEB, push(contracting("m1")));
    assert_eq!(rig.wait(DAY), "");
    assert_eq!(rig.ask(WEB, push(schema(2, 1))), "h1 bin/migrate, h1 m2, h2 m2");
}
