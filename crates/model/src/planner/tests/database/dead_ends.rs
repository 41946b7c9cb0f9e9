//! Dead ends that the simulator's advice-following operator has found.

use super::*;
use crate::{advice::Remedy, policy::OnFailure};

#[track_caller]
fn assert_advised(rig: &Rig, why: &str, remedy: &Remedy) {
    let mut holds = rig.play.holds.iter().filter(|(hold, _)| hold.needs_person && hold.why.name() == why);
    assert!(
        holds.any(|(hold, _)| hold.ends_when().remedies().any(|it| it == remedy)),
        "{:?}",
        rig.play.holds
    );
}

#[test]
fn downtimes_that_wait_for_each_other_ask_for_an_abort() {
    let mut rig = Rig::partners();
    for service in [WEB, WORKER] {
        rig.ask(service, set_policy(|it| it.downtime = true));
    }
    rig.ask(WEB, push(plain("m1")));
    rig.ask(WORKER, push(plain("m2")));
    assert_advised(&rig, "old_release_runs", &Remedy::Abort(name(WEB)));
    assert_advised(&rig, "old_release_runs", &Remedy::PushFix(vec![name(WEB), name(WORKER)]));
}

#[test]
fn a_push_whose_hosts_block_the_contract_that_it_waits_for_asks_for_an_abort() {
    let mut rig = Rig::partners();
    rig.ask(WORKER, push(contracting("m1")));
    rig.ask(WEB, push_with(schema(2, 2), &[WORKER], true));
    rig.ask(WORKER, Request::Contract);
    assert_advised(&rig, "contract_pending", &Remedy::Abort(name(WEB)));
}

/// Lets h1 get stuck in its hanging change.
fn get_stuck(rig: &mut Rig) {
    let fence = rig.play.fleet.hosts[&h(1)].services[&name(WEB)].change.as_ref().unwrap().fence;
    let failure = Failure {
        phase: PhaseKind::Reverting,
        cause: Cause::Release,
        reason: "it exits".into(),
        tail: "".into(),
    };
    rig.report(1, Report::Stuck { fence, failure });
}

#[test]
fn a_fix_replaces_a_joint_push_with_a_stuck_host() {
    for also in [&[][..], &[WORKER]] {
        let mut rig = Rig::partners();
        rig.hangs = "h1 b";
        rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
        get_stuck(&mut rig);
        rig.ask(WEB, push_with(plain("c"), also, false));
        assert_eq!(rig.service(WEB).last_completed(), Some(&plain("c")));
    }
}

#[test]
fn stuck_host_gets_another_turn_after_stop() {
    let mut rig = Rig::new();
    rig.hangs = "h1 m1";
    rig.ask(WEB, push_with(schema(1, 1), &[], true));
    get_stuck(&mut rig);
    rig.ask(WEB, Request::Stop);
    rig.hangs = "";
    rig.ask(WEB, Request::Start);
    assert_eq!(rig.phase(WEB), "completed", "{:?}", rig.play.holds);
}

#[test]
fn a_stuck_host_that_has_lost_its_slot_still_has_a_hold() {
    let mut rig = Rig::new();
    rig.hangs = "h1 b";
    rig.ask(WEB, push(plain("b")));
    get_stuck(&mut rig);
    rig.ask(WEB, ABORT);
    rig.ask(WEB, Request::BreakSlot { host: h(1) });
    assert_advised(&rig, "host_failed", &Remedy::Restart(name(WEB)));
    rig.ask(WEB, Request::Restart);
    assert_eq!(rig.play.holds, []);
}

#[test]
fn a_stuck_host_that_declines_a_takeover_stays_out_of_service() {
    let mut rig = Rig::new();
    rig.hangs = "h1 a";
    rig.ask(WEB, Request::Restart);
    get_stuck(&mut rig);
    rig.ask(WEB, Request::Restart);
    let fence = rig.play.fleet.hosts[&h(1)].services[&name(WEB)].change.as_ref().unwrap().fence;
    rig.report(1, Report::Abandoned { fence, reason: "asked to go back".into() });
    assert_eq!(rig.play.fleet.hosts[&h(1)].services[&name(WEB)].availability, Availability::Out);
}

#[test]
fn a_host_that_gets_stuck_after_its_turn_asks_for_another_restart() {
    let mut rig = Rig::new();
    rig.hangs = "h1 a";
    rig.ask(WEB, Request::Restart);
    rig.ask(WEB, Request::Pause);
    rig.hangs = "";
    rig.ask(WEB, Request::Drain { host: h(1) });
    rig.hangs = "h1 a";
    rig.ask(WEB, Request::Admit { host: h(1) });
    get_stuck(&mut rig);
    rig.ask(WEB, Request::Resume);
    assert_advised(&rig, "host_stuck", &Remedy::Restart(name(WEB)));
}

#[test]
fn a_takeover_needs_no_budget_after_a_silence() {
    let mut rig = Rig::new();
    rig.hangs = "h1 a";
    rig.ask(WEB, Request::Restart);
    get_stuck(&mut rig);
    rig.play.apply(Act::Silent { host: h(1) });
    // The host has no time to begin before the other one falls silent.
    rig.play.silent.insert(h(1));
    rig.ask(WEB, Request::Restart);
    rig.play.apply(Act::Silent { host: h(2) });
    let change = rig.play.fleet.hosts[&h(1)].services[&name(WEB)].change.as_ref();
    assert_eq!(change.map(|change| change.phase), Some(PhaseKind::Granted));
}

#[test]
fn a_downtime_that_must_go_before_the_partner_that_blocks_it_asks_for_an_abort() {
    let mut rig = Rig::partners();
    rig.hangs = "h2 stops";
    rig.ask(WEB, push_with(schema(1, 0), &[], true));
    rig.ask(WORKER, set_policy(|it| it.downtime = true));
    rig.hangs = "";
    rig.run();
    rig.ask(WORKER, push(schema(2, 2)));
    assert_advised(&rig, "old_release_runs", &Remedy::Abort(name(WEB)));
}

#[test]
fn a_retry_covers_a_partner_that_has_rolled_back_alone() {
    let mut rig = Rig::partners();
    rig.ask(WORKER, push(schema(1, 0)));
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push_with(schema(2, 1), &[WORKER], true));
    rig.fails = "";
    rig.ask(WEB, Request::RetryMigration { release: schema(2, 1).id });
    assert_eq!([WEB, WORKER].map(|service| rig.phase(service)), ["completed"; 2]);
}

#[test]
fn a_refusal_from_a_partner_advises_stopping_both_services() {
    let mut rig = Rig::partners();
    rig.enrol(1, WEB, true);
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push_with(schema(1, 1), &[WORKER], true));
    let Refusal::BelowFloor { restore: Some(restore), .. } = rig.refusal(WORKER, ABORT) else {
        panic!("no restore is advised")
    };
    let advice = restore.advice(&name(WORKER));
    assert_eq!(advice.choices()[0][..2], [&Remedy::Stop(name(WORKER)), &Remedy::Stop(name(WEB))]);
}

#[test]
fn a_contract_without_a_backup_host_asks_for_a_push_to_the_partner() {
    let mut rig = Rig::partners();
    rig.ask(WORKER, push(contracting("m1")));
    rig.ask(WEB, push(contracting("m1")));
    rig.enrol(1, WEB, true);
    rig.ask(WORKER, Request::Contract);
    assert_advised(&rig, "no_backup_host", &Remedy::PushFix(vec![name(WEB)]));
    assert!(rig.ask(WEB, push(contracting("b"))).contains("h1 b"));
    assert!(rig.ask(WEB, Request::Contract).contains("h1 bin/contract"));
}

#[test]
fn a_host_that_keeps_an_old_release_after_a_failure_asks_for_an_abort() {
    let mut rig = Rig::new();
    rig.ask(WEB, Request::Exclude { host: h(1) });
    rig.ask(WEB, push(schema(1, 0)));
    rig.ask(WEB, push(schema(2, 1)));
    rig.fails = "h1 m1";
    rig.ask(WEB, Request::Include { host: h(1) });
    rig.assert_held("host_failed");
    assert_advised(&rig, "old_release_runs", &Remedy::Abort(name(WEB)));
}

#[test]
fn a_paused_joint_migration_asks_for_one_retry() {
    let mut rig = Rig::partners();
    for service in [WEB, WORKER] {
        rig.ask(service, set_policy(|it| it.on_failure = OnFailure::Pause));
    }
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push_with(schema(1, 0), &[WORKER], true));
    assert_advised(&rig, "halted", &Remedy::RetryMigration(schema(1, 0).id, name(WEB)));
    rig.fails = "";
    rig.ask(WEB, Request::RetryMigration { release: schema(1, 0).id });
    assert_eq!([WEB, WORKER].map(|service| rig.phase(service)), ["completed"; 2]);
}

#[test]
fn a_host_that_needs_the_slot_of_a_stuck_one_asks_for_an_abort() {
    let mut rig = Rig::new();
    rig.ask(WEB, Request::Exclude { host: h(2) });
    rig.ask(WEB, push(schema(1, 0)));
    rig.hangs = "h1 m1";
    rig.ask(WEB, Request::Restart);
    get_stuck(&mut rig);
    rig.ask(WEB, push(schema(2, 1)));
    rig.ask(WEB, Request::Include { host: h(2) });
    assert_advised(&rig, "old_release_runs", &Remedy::Abort(name(WEB)));
}

#[test]
fn the_only_serving_host_waits_for_a_new_one_that_is_starting() {
    let mut rig = Rig::new();
    rig.hangs = "h4 a";
    rig.enrol(4, WORKER, false);
    assert_eq!(rig.ask(WORKER, push(plain("b"))), "");
    rig.hangs = "";
    assert_eq!(rig.run(), "h4 a, h3 b, h4 b");
}
