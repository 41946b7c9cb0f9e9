//! Regression tests for states in which the simulator could not make progress by following the
//! holds' advice.

use super::*;
use crate::{
    advice::Remedy,
    planner::{Hold, HoldReason},
    policy::OnFailure,
};

#[track_caller]
fn assert_advised(fixture: &Fixture, hold_name: &str, remedy: &Remedy) {
    let mut holds = fixture
        .harness
        .holds
        .iter()
        .filter(|(hold, _)| hold.needs_person && hold.why.name() == hold_name);
    assert!(
        holds.any(|(hold, _)| hold.ends_when().remedies().any(|it| it == remedy)),
        "{:?}",
        fixture.harness.holds
    );
}

#[test]
fn deadlocked_downtimes_advise_an_abort() {
    let mut fixture = Fixture::partners();
    for service in [WEB, WORKER] {
        fixture.submit(service, set_policy(|it| it.downtime = true));
    }
    fixture.submit(WEB, push(plain_release("m1")));
    fixture.submit(WORKER, push(plain_release("m2")));
    assert_advised(&fixture, "old_release_runs", &Remedy::Abort(name(WEB)));
    assert_advised(&fixture, "old_release_runs", &Remedy::PushFix(vec![name(WEB), name(WORKER)]));
}

#[test]
fn push_blocking_its_own_contract_advises_an_abort() {
    let mut fixture = Fixture::partners();
    fixture.submit(WORKER, push(contract_release("m1")));
    fixture.submit(WEB, push_with(schema_release(2, 2), &[WORKER], true));
    fixture.submit(WORKER, Request::Contract);
    assert_advised(&fixture, "contract_pending", &Remedy::Abort(name(WEB)));
}

/// Reports that h1, whose change is hanging, is stuck because its rollback failed.
fn report_stuck(fixture: &mut Fixture) {
    let fence =
        fixture.harness.fleet.hosts[&h(1)].services[&name(WEB)].change.as_ref().unwrap().fence;
    let failure = Failure {
        phase: PhaseKind::Reverting,
        cause: Cause::Release,
        reason: "it exits".into(),
        tail: "".into(),
    };
    fixture.report(1, Report::Stuck { fence, failure });
}

#[test]
fn fix_replaces_a_joint_push_with_a_stuck_host() {
    for also in [&[][..], &[WORKER]] {
        let mut fixture = Fixture::partners();
        fixture.hanging_action = "h1 b";
        fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
        report_stuck(&mut fixture);
        fixture.submit(WEB, push_with(plain_release("c"), also, false));
        assert_eq!(fixture.service(WEB).last_completed(), Some(&plain_release("c")));
    }
}

#[test]
fn stuck_host_gets_another_turn_after_stop() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 m1";
    fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
    report_stuck(&mut fixture);
    fixture.submit(WEB, Request::Stop);
    fixture.hanging_action = "";
    fixture.submit(WEB, Request::Start);
    assert_eq!(fixture.phase(WEB), "completed", "{:?}", fixture.harness.holds);
}

#[test]
fn stuck_host_that_has_lost_its_slot_still_has_a_hold() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 b";
    fixture.submit(WEB, push(plain_release("b")));
    report_stuck(&mut fixture);
    fixture.submit(WEB, ABORT);
    fixture.submit(WEB, Request::BreakSlot { host: h(1) });
    assert_advised(&fixture, "host_failed", &Remedy::Restart(name(WEB)));
    fixture.submit(WEB, Request::Restart);
    assert_eq!(fixture.harness.holds, []);
}

#[test]
fn repeated_push_gives_a_stuck_host_another_turn_and_stops_no_other() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 b";
    fixture.submit(WEB, push(plain_release("b")));
    report_stuck(&mut fixture);
    fixture.submit(WEB, ABORT);
    fixture.submit(WEB, Request::BreakSlot { host: h(1) });
    assert_eq!(fixture.submit(WEB, push_with(plain_release("a"), &[], true)), "h1 a");
    assert_eq!(fixture.harness.holds, []);
}

#[test]
fn joint_push_names_its_silent_migrator_after_an_exclusion() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h3 bin/migrate";
    fixture.submit(WORKER, push_with(plain_release("m"), &[WEB], true));
    fixture.silence(3);
    fixture.submit(WORKER, Request::Exclude { host: h(3) });
    let is_named =
        |hold: &Hold| hold.needs_person && hold.why == HoldReason::MigratorSilent { host: h(3) };
    let holds = &fixture.harness.holds;
    assert!(holds.iter().any(|(hold, _)| is_named(hold)), "{holds:?}");
}

#[test]
fn repeated_push_stops_no_host_for_a_new_one_that_has_failed() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push_with(plain_release("b"), &[], true));
    fixture.failing_action = "h4 b";
    assert_eq!(fixture.enrol(4, WEB, false), "h4 b");
    fixture.failing_action = "";
    fixture.wait(2);
    assert_eq!(fixture.submit(WEB, push_with(plain_release("b"), &[], true)), "h4 b");
}

#[test]
fn stuck_host_declining_a_takeover_stays_out() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 a";
    fixture.submit(WEB, Request::Restart);
    report_stuck(&mut fixture);
    fixture.submit(WEB, Request::Restart);
    let fence =
        fixture.harness.fleet.hosts[&h(1)].services[&name(WEB)].change.as_ref().unwrap().fence;
    fixture.report(1, Report::Abandoned { fence, reason: "asked to go back".into() });
    assert_eq!(
        fixture.harness.fleet.hosts[&h(1)].services[&name(WEB)].availability,
        Availability::Out
    );
}

#[test]
fn host_stuck_after_its_turn_advises_a_restart() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 a";
    fixture.submit(WEB, Request::Restart);
    fixture.submit(WEB, Request::Pause);
    fixture.hanging_action = "";
    fixture.submit(WEB, Request::Drain { host: h(1) });
    fixture.hanging_action = "h1 a";
    fixture.submit(WEB, Request::Admit { host: h(1) });
    report_stuck(&mut fixture);
    fixture.submit(WEB, Request::Resume);
    assert_advised(&fixture, "host_stuck", &Remedy::Restart(name(WEB)));
}

#[test]
fn takeover_needs_no_budget_after_a_silence() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 a";
    fixture.submit(WEB, Request::Restart);
    report_stuck(&mut fixture);
    fixture.harness.apply(Mutation::MarkSilent { host: h(1) });
    // Keep h1 from beginning its new change before h2 is marked silent.
    fixture.harness.silent.insert(h(1));
    fixture.submit(WEB, Request::Restart);
    fixture.harness.apply(Mutation::MarkSilent { host: h(2) });
    let change = fixture.harness.fleet.hosts[&h(1)].services[&name(WEB)].change.as_ref();
    assert_eq!(change.map(|change| change.phase), Some(PhaseKind::Granted));
}

#[test]
fn downtime_blocked_by_later_partner_advises_an_abort() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h2 stops";
    fixture.submit(WEB, push_with(schema_release(1, 0), &[], true));
    fixture.submit(WORKER, set_policy(|it| it.downtime = true));
    fixture.hanging_action = "";
    fixture.run();
    fixture.submit(WORKER, push(schema_release(2, 2)));
    assert_advised(&fixture, "old_release_runs", &Remedy::Abort(name(WEB)));
}

#[test]
fn retry_covers_a_partner_that_has_rolled_back_alone() {
    let mut fixture = Fixture::partners();
    fixture.submit(WORKER, push(schema_release(1, 0)));
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(schema_release(2, 1), &[WORKER], true));
    fixture.failing_action = "";
    fixture.submit(WEB, Request::RetryMigration { release: schema_release(2, 1).id });
    assert_eq!([WEB, WORKER].map(|service| fixture.phase(service)), ["completed"; 2]);
}

#[test]
fn refusal_from_partner_advises_stopping_both_services() {
    let mut fixture = Fixture::partners();
    fixture.enrol(1, WEB, true);
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(schema_release(1, 1), &[WORKER], true));
    let Refusal::BelowFloor { restore: Some(restore), .. } = fixture.expect_refusal(WORKER, ABORT)
    else {
        panic!("no restore is advised")
    };
    let advice = restore.advice(&name(WORKER));
    assert_eq!(advice.choices()[0][..2], [&Remedy::Stop(name(WORKER)), &Remedy::Stop(name(WEB))]);
}

#[test]
fn contract_without_backup_host_advises_a_push() {
    let mut fixture = Fixture::partners();
    fixture.submit(WORKER, push(contract_release("m1")));
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.enrol(1, WEB, true);
    fixture.submit(WORKER, Request::Contract);
    assert_advised(&fixture, "no_backup_host", &Remedy::PushFix(vec![name(WEB)]));
    assert!(fixture.submit(WEB, push(contract_release("b"))).contains("h1 b"));
    assert!(fixture.submit(WEB, Request::Contract).contains("h1 bin/contract"));
}

#[test]
fn failed_host_on_an_old_release_advises_an_abort() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, Request::Exclude { host: h(1) });
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.submit(WEB, push(schema_release(2, 1)));
    fixture.failing_action = "h1 m1";
    fixture.submit(WEB, Request::Include { host: h(1) });
    fixture.assert_held("host_failed");
    assert_advised(&fixture, "old_release_runs", &Remedy::Abort(name(WEB)));
}

#[test]
fn paused_joint_migration_asks_for_one_retry() {
    let mut fixture = Fixture::partners();
    for service in [WEB, WORKER] {
        fixture.submit(service, set_policy(|it| it.on_failure = OnFailure::Pause));
    }
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(schema_release(1, 0), &[WORKER], true));
    assert_advised(&fixture, "halted", &Remedy::RetryMigration(schema_release(1, 0).id, name(WEB)));
    fixture.failing_action = "";
    fixture.submit(WEB, Request::RetryMigration { release: schema_release(1, 0).id });
    assert_eq!([WEB, WORKER].map(|service| fixture.phase(service)), ["completed"; 2]);
}

#[test]
fn slot_held_by_a_stuck_host_advises_an_abort() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, Request::Exclude { host: h(2) });
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.hanging_action = "h1 m1";
    fixture.submit(WEB, Request::Restart);
    report_stuck(&mut fixture);
    fixture.submit(WEB, push(schema_release(2, 1)));
    fixture.submit(WEB, Request::Include { host: h(2) });
    assert_advised(&fixture, "old_release_runs", &Remedy::Abort(name(WEB)));
}

#[test]
fn only_serving_host_waits_for_a_starting_joiner() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h4 a";
    fixture.enrol(4, WORKER, false);
    assert_eq!(fixture.submit(WORKER, push(plain_release("b"))), "");
    fixture.hanging_action = "";
    assert_eq!(fixture.run(), "h4 a, h3 b, h4 b");
}
