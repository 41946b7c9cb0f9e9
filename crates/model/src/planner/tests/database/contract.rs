//! When `bin/contract` runs.

use super::*;

const DAY: u64 = 24 * 3600;

fn with_pending_contract() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("m1")));
    fixture
}

#[test]
fn contract_runs_once_across_leaders_and_pushes() {
    let mut fixture = with_pending_contract();
    assert_eq!(fixture.wait(DAY - 100), "");
    fixture.harness.change_leader();
    fixture.submit(WEB, push(contract_release("b")));
    assert_eq!(fixture.wait(99), "");
    assert_eq!(fixture.wait(1), "h1 bin/contract");
    fixture.submit(WEB, push(contract_release("c")));
    assert_eq!(fixture.wait(DAY), "");
    assert_eq!(fixture.expect_refusal(WEB, push(plain_release("a"))).label(), "below floor");
}

#[test]
fn rollback_cancels_the_contract() {
    let mut fixture = with_pending_contract();
    assert_eq!(fixture.submit(WEB, Request::Rollback), "h1 a, h2 a");
    fixture.expect_refusal(WEB, Request::Contract);
}

#[test]
fn manual_contract_holds_the_next_generation() {
    let mut fixture = with_pending_contract();
    fixture.submit(WEB, set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual));
    fixture.submit(WEB, push(schema_release(2, 1)));
    assert_eq!(fixture.wait(2 * DAY), "");
    fixture.assert_held("contract_pending");
    assert_eq!(
        fixture.submit(WEB, Request::Contract),
        "h1 bin/contract, h1 bin/migrate, h1 m2, h2 m2"
    );
}

#[test]
fn retiring_side_holds_the_contract() {
    let mut fixture = with_pending_contract();
    fixture.report(
        2,
        Report::Overlap(Overlap {
            port: Some(81),
            retiring: Some(plain_release("a").id),
            warm: true,
        }),
    );
    assert_eq!(fixture.submit(WEB, Request::Contract), "");
    fixture.report(2, Report::Overlap(Overlap::default()));
    assert_eq!(fixture.run(), "h1 bin/contract");
}

#[test]
fn failure_needs_a_verdict_and_quarantines_nothing() {
    let mut fixture = with_pending_contract();
    fixture.failing_action = "h1 bin/contract";
    fixture.submit(WEB, Request::Contract);
    fixture.assert_held("contract_failed");
    assert_eq!((fixture.floor(), fixture.service(WEB).quarantine().len()), (1, 0));
    fixture.expect_refusal(WEB, Request::Contract);
    fixture.failing_action = "";
    assert_eq!(fixture.submit(WEB, resolve("m1", Verdict::Retry)), "h1 bin/contract");
}

#[test]
fn schema_set_drops_a_contract_below_the_new_floor() {
    let mut fixture = with_pending_contract();
    fixture.submit(WEB, Request::Stop);
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 2, undo: Vec::new(), keep_migrations: false },
    );
    fixture.submit(WEB, Request::Start);
    assert_eq!(fixture.submit(WEB, push(schema_release(2, 1))), "h1 bin/migrate, h1 m2, h2 m2");
}

#[test]
fn late_partner_does_not_repeat_a_failed_contract() {
    let mut fixture = with_pending_contract();
    fixture.submit(WORKER, push(contract_release("m1")));
    fixture.failing_action = "h1 bin/contract";
    fixture.submit(WEB, Request::Contract);
    fixture.submit(WORKER, set_policy(|it| it.schema_of = Some(name(WEB))));
    assert_eq!(fixture.wait(DAY), "");
}

#[test]
fn hotfix_can_withdraw_the_contract() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("b")));
    assert_eq!(fixture.submit(WEB, push(schema_release(2, 1))), "");
    assert!(fixture.submit(WEB, push(schema_release(1, 0))).ends_with("h2 m1"));
    assert_eq!(fixture.service(WEB).contract(), None);
}

#[test]
fn higher_generation_cannot_skip_a_contract() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h2 b";
    fixture.submit(WEB, push(contract_release("b")));
    assert!(
        fixture
            .expect_refusal(WEB, push(schema_release(2, 0)))
            .to_string()
            .contains("bin/contract of generation 1")
    );
}

#[test]
fn window_holds_only_an_automatic_contract() {
    use crate::{
        planner::WindowReading,
        policy::{Gate, Window},
    };

    let mut fixture = with_pending_contract();
    let gate = Gate { name: "hours".into(), window: Some(Window::default()), ..Gate::default() };
    fixture.submit(
        WORKER,
        set_policy(|policy| (policy.schema_of, policy.gates) = (Some(name(WEB)), vec![gate])),
    );
    fixture.submit(WORKER, Request::Stop);
    assert_eq!(fixture.wait(DAY), "");
    let closed =
        WindowReading::Closed { opens_in: Duration::from_secs(DAY), opens_at: "Monday".into() };
    fixture.harness.sightings.record_window(&Window::default(), closed, fixture.harness.now);
    assert_eq!(fixture.run(), "");
    fixture.assert_held("gate_closed");
    assert_eq!(fixture.submit(WEB, Request::Contract), "h1 bin/contract");
}

/// The contract of `b` has ended with `end`. A restore has then undone the migration of the hotfix
/// `m1`.
fn restored_after(end: MigrationEnd) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("b")));
    fixture.hanging_action = "h1 bin/contract";
    fixture.submit(WEB, Request::Contract);
    fixture.end_task(end);
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.submit(
        WEB,
        Request::SetSchema {
            generation: 1,
            undo: vec![plain_release("m1").id],
            keep_migrations: false,
        },
    );
    fixture
}

#[test]
fn restore_does_not_replace_a_contract_verdict() {
    let reason = || "it was stopped".to_owned();
    for end in
        [MigrationEnd::Unknown { reason: reason() }, MigrationEnd::Failed { reason: reason() }]
    {
        for (request, release) in
            [(push(contract_release("m1")), "m1"), (Request::Revert(Revert::default()), "b")]
        {
            let mut fixture = restored_after(end.clone());
            fixture.submit(WEB, request);
            assert_eq!(fixture.wait(DAY), "");
            fixture.assert_held("contract_failed");
            assert_eq!(fixture.submit(WEB, resolve(release, Verdict::Retry)), "h1 bin/contract");
        }
    }
}

#[test]
fn retry_after_restore_waits_for_a_compatible_release() {
    let mut fixture = restored_after(MigrationEnd::Unknown { reason: "it was stopped".into() });
    assert_eq!(fixture.submit(WEB, resolve("m1", Verdict::Retry)), "");
    assert_eq!(
        fixture.expect_refusal(WEB, push(schema_release(2, 1))),
        Rejection::ContractSkipped { generation: 1 }.into()
    );
    assert_eq!(fixture.submit(WEB, push(contract_release("m1"))), "h1 bin/migrate, h1 m1, h2 m1");
    assert_eq!(fixture.wait(DAY), "h1 bin/contract");
}

#[test]
fn contract_can_be_resolved_after_a_restore() {
    let mut fixture = restored_after(MigrationEnd::Unknown { reason: "it was stopped".into() });
    fixture.submit(WEB, resolve("m1", Verdict::Succeeded));
    fixture.submit(WEB, push(contract_release("m1")));
    assert_eq!(fixture.wait(DAY), "");
    assert_eq!(fixture.submit(WEB, push(schema_release(2, 1))), "h1 bin/migrate, h1 m2, h2 m2");
}
