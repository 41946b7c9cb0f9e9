//! P27: a service runs only on the host that has its data.

use super::{
    losses::{choose, disk, lose_log},
    recovery::recover,
    *,
};
use crate::fleet::{DataReceipt, LEVEL_6, LEVEL_7, LEVEL_8, ReceiptState};

fn with_data(id: &str, mode: &str) -> Release {
    let keys = serde_json::json!({ "data": format!("{mode:?}") });
    let definition = serde_json::json!({ "services": [{ "name": WEB, "line": 1, "keys": keys }] });
    Release { definition: serde_json::from_value(definition).unwrap(), ..plain_release(id) }
}

fn remove(fixture: &mut Fixture, host: u32) -> String {
    let evidence = Evidence::Removed(Operator::new("ann", "gone"));
    fixture.harness.apply(Mutation::Depart { host: h(host), evidence });
    fixture.run()
}

/// h1 runs the exclusive `b`, and h2 stands by.
fn standby() -> Fixture {
    let mut fixture = Fixture::new();
    remove(&mut fixture, 2);
    assert_eq!(fixture.submit(WEB, push(with_data("b", "exclusive"))), "h1 b");
    assert_eq!(fixture.enrol(2, WEB, false), "");
    fixture
}

fn restore_on(host: u32) -> Request {
    Request::MoveData { services: [].into(), to: h(host), stopped_under: [].into() }
}

/// Drains h1, and returns the request that ends the move to h2.
fn copy(fixture: &mut Fixture) -> Request {
    fixture.submit(WEB, Request::Drain { host: h(1) });
    let record = &fixture.harness.fleet.hosts[&h(1)].services[&name(WEB)];
    let stopped_under = [(name(WEB), record.change.as_ref().unwrap().fence)].into();
    Request::MoveData { services: [].into(), to: h(2), stopped_under }
}

fn move_to_h2(fixture: &mut Fixture) {
    let request = copy(fixture);
    assert_eq!(fixture.submit(WEB, request.clone()), "h1 stops, h2 b");
    assert_eq!(fixture.submit(WEB, request), "");
}

#[test]
fn key_needs_one_host_and_one_migration() {
    let refusal = Fixture::new().expect_refusal(WEB, push(with_data("b", "one-host")));
    assert!(matches!(refusal, Refusal::Rejected(Rejection::DataOnSeveralHosts { .. })));

    let mut fixture = standby();
    fixture.submit(WEB, set_policy(|it| it.migrate = crate::policy::MigratePer::Host));
    let refusal = fixture.expect_refusal(WEB, push(with_data("m", "one-host")));
    assert_eq!(refusal, Rejection::DataMigratesPerHost { service: name(WEB) }.into());
}

#[test]
fn first_push_chooses_the_first_host() {
    let mut fixture = Fixture { harness: Harness::new(), log: Vec::new(), ..Fixture::new() };
    for host in [2, 1] {
        fixture.enrol(host, WEB, false);
    }
    let request = push(with_data("b", "exclusive"));

    fixture.harness.fleet.level = LEVEL_6;
    let refusal = fixture.expect_refusal(WEB, request.clone());
    assert!(matches!(refusal, Refusal::Rejected(Rejection::DataOnSeveralHosts { .. })));

    fixture.harness.fleet.level = LEVEL_7;
    assert_eq!(fixture.submit(WEB, request), "h1 b");
}

/// A fleet of h2 and h3, whose first push has failed.
fn after_failed_first_push(release: Release) -> Fixture {
    let mut fixture = Fixture { harness: Harness::new(), failing_action: "h2 b", ..Fixture::new() };
    for host in [2, 3] {
        fixture.enrol(host, WEB, false);
    }
    fixture.submit(WEB, push(release));
    assert!(fixture.service(WEB).completed().is_empty() && fixture.service(WEB).active().is_none());
    fixture
}

#[test]
fn corrected_first_push_gets_the_same_host() {
    let mut fixture = after_failed_first_push(with_data("b", "exclusive"));
    fixture.enrol(1, WEB, false);
    let request = push(with_data("c", "exclusive"));

    fixture.harness.fleet.level = LEVEL_7;
    let refusal = fixture.expect_refusal(WEB, request.clone());
    assert!(matches!(refusal, Refusal::Rejected(Rejection::DataOnSeveralHosts { .. })));

    fixture.harness.fleet.level = LEVEL_8;
    assert_eq!(fixture.submit(WEB, request), "h2 c");
}

#[test]
fn failed_push_without_a_data_host_may_have_left_data_anywhere() {
    let mut fixture = after_failed_first_push(plain_release("b"));
    let refusal = fixture.expect_refusal(WEB, push(with_data("c", "exclusive")));
    assert!(matches!(refusal, Refusal::Rejected(Rejection::DataOnSeveralHosts { .. })));
}

#[test]
fn key_and_move_need_their_level() {
    let mut fixture = standby();
    fixture.harness.fleet.level = LEVEL_5;
    for request in [push(with_data("c", "per-host")), restore_on(1)] {
        assert!(fixture.expect_refusal(WEB, request).to_string().contains("fleet level 6"));
    }
}

#[test]
fn exclusive_service_stops_to_migrate_and_ignores_a_silent_standby() {
    let mut fixture = standby();
    fixture.silence(2);
    let actions = fixture.submit(WEB, push(with_data("m", "exclusive")));
    assert_eq!(actions, "h1 stops, h1 bin/migrate, h1 m");
    assert_eq!(fixture.harness.holds, []);
}

#[test]
fn downtime_follows_the_release_that_the_host_runs() {
    for (level, expected) in [(LEVEL_6, false), (LEVEL_7, true)] {
        let mut fixture = standby();
        fixture.submit(WEB, push(with_data("c", "one-host")));
        fixture.harness.fleet.level = level;
        // As after a rollout that was replaced before it completed.
        let report = Report::CurrentRelease { release: Some(with_data("b", "exclusive")) };
        fixture.harness.apply(Mutation::Report { host: h(1), service: name(WEB), report });
        assert_eq!(gets_downtime(&mut fixture, with_data("m", "one-host")), expected);
    }
}

#[test]
fn replaced_exclusive_push_causes_no_downtime() {
    for (level, expected) in [(LEVEL_6, true), (LEVEL_7, false)] {
        let mut fixture = standby();
        fixture.submit(WEB, push(with_data("c", "one-host")));
        fixture.harness.fleet.level = level;
        gets_downtime(&mut fixture, with_data("d", "one-host"));
        gets_downtime(&mut fixture, with_data("e", "exclusive"));
        assert_eq!(gets_downtime(&mut fixture, with_data("m", "one-host")), expected);
    }
}

/// Pushes the release, without letting the planner run.
fn gets_downtime(fixture: &mut Fixture, release: Release) -> bool {
    let by = Operator::new("ann", "");
    fixture.harness.apply(Mutation::Request { service: name(WEB), by, request: push(release) });
    let rollouts = fixture.harness.fleet.services[&name(WEB)].rollouts();
    rollouts.values().next_back().unwrap().downtime.requested
}

#[test]
fn only_a_completed_per_host_release_frees_the_hosts() {
    let mut fixture = standby();
    assert_eq!(fixture.submit(WEB, Request::Rollback), "h1 a");
    fixture.failing_action = "h1 c";
    assert_eq!(fixture.submit(WEB, push(with_data("c", "per-host"))), "h1 c");
    assert_eq!(fixture.submit(WEB, push(with_data("d", "one-host"))), "h1 d");
    assert_eq!(fixture.submit(WEB, push(with_data("e", "per-host"))), "h1 e, h2 e");
    fixture.expect_refusal(WEB, Request::Rollback);
}

#[test]
fn per_host_release_that_waited_for_a_rollback_frees_the_hosts() {
    let mut fixture = standby();
    fixture.hanging_action = "h1 c";
    fixture.submit(WEB, push(with_data("c", "exclusive")));
    fixture.harness.submit(&name(WEB), push(with_data("e", "per-host")));
    fixture.harness.submit(&name(WEB), ABORT);
    fixture.hanging_action = "";
    assert_eq!(fixture.run(), "h1 c, h1 b, h1 e, h2 e");
}

#[test]
fn per_host_release_that_replaced_a_stalled_rollback_frees_the_hosts() {
    let mut fixture = standby();
    fixture.hanging_action = "h1 c";
    fixture.submit(WEB, push(with_data("c", "exclusive")));
    fixture.harness.submit(&name(WEB), push(with_data("e", "per-host")));
    fixture.harness.submit(&name(WEB), ABORT);
    let reason = "no host has it".into();
    fixture.report(1, Report::NotStaged { release: plain_release("b").id, reason });
    fixture.harness.silent.insert(h(1));
    fixture.run();
    fixture.report(1, Report::Staged { release: plain_release("e").id });
    fixture.run();
    fixture.harness.silent.clear();
    fixture.hanging_action = "";
    assert_eq!(fixture.run(), "h1 c, h1 e, h2 e");
}

#[test]
fn rollback_to_per_host_does_not_start_an_old_copy() {
    let mut fixture = Fixture::new();
    remove(&mut fixture, 2);
    fixture.submit(WEB, push(with_data("c", "per-host")));
    fixture.submit(WEB, push(with_data("b", "exclusive")));
    fixture.enrol(2, WEB, false);
    move_to_h2(&mut fixture);

    assert_eq!(fixture.submit(WEB, Request::Rollback), "h2 c");
    assert_eq!(fixture.submit(WEB, push(with_data("d", "exclusive"))), "h2 d");
}

#[test]
fn transfer_leaves_an_operators_drain_in_place() {
    let mut fixture = standby();
    fixture.submit(WEB, Request::Drain { host: h(1) });

    for request in [Request::Drain { host: h(1) }, Request::Admit { host: h(1) }] {
        let by = Operator::new(Operator::DATA_TRANSFER, "save");
        fixture.harness.apply(Mutation::Request { service: name(WEB), by, request });
    }
    assert!(fixture.harness.fleet.hosts[&h(1)].services[&name(WEB)].parked.is_some());
}

#[test]
fn push_during_a_transfer_needs_no_person() {
    for mut fixture in [standby(), Fixture::new()] {
        let by = Operator::new(Operator::DATA_TRANSFER, "save");
        fixture.harness.apply(Mutation::DrainHost { host: h(1), services: [name(WEB)].into(), by });
        fixture.run();
        fixture.submit(WEB, push(plain_release("c")));

        fixture.assert_held("changing");
        for (hold, _) in &fixture.harness.holds {
            assert!(!hold.needs_person, "{hold:?}");
            assert!(!hold.ends_when().to_string().contains("admit"), "{hold:?}");
        }
        assert!(fixture.submit(WEB, Request::Admit { host: h(1) }).contains("h1 c"));
    }
}

#[test]
fn move_needs_the_drain_of_its_copy() {
    let mut fixture = standby();
    fixture.expect_refusal(WEB, restore_on(2));
    let outdated = copy(&mut fixture);
    fixture.submit(WEB, Request::Admit { host: h(1) });
    copy(&mut fixture);
    fixture.expect_refusal(WEB, outdated);

    move_to_h2(&mut fixture);
    assert_eq!(fixture.submit(WEB, Request::Admit { host: h(1) }), "");
}

#[test]
fn reinstalled_host_waits_for_a_restore() {
    let mut fixture = standby();
    fixture.silence(1);
    fixture.assert_held("data_host_lost");
    assert_eq!(remove(&mut fixture, 1), "");

    fixture.harness.silent.clear();
    fixture
        .harness
        .apply(Mutation::Enrol(Enrolment { state: "new".into(), ..enrolment(1, WEB, false) }));
    assert_eq!(fixture.run(), "");
    fixture.assert_held("data_host_lost");
    assert_eq!(fixture.submit(WEB, restore_on(1)), "h1 b");
}

#[test]
fn removed_host_serves_again_unless_it_was_replaced() {
    let mut fixture = standby();
    remove(&mut fixture, 1);
    assert_eq!(fixture.enrol(1, WEB, false), "h1 b");

    remove(&mut fixture, 1);
    assert_eq!(fixture.submit(WEB, restore_on(2)), "h2 b");
    fixture.enrol(1, WEB, false);
    fixture.report(1, Report::CurrentRelease { release: Some(with_data("b", "exclusive")) });
    assert_eq!(fixture.run(), "h1 stops");
}

#[test]
fn move_survives_a_lost_log() {
    let mut fixture = standby();
    move_to_h2(&mut fixture);
    assert_eq!(lose_log(&mut fixture), "");
    assert_eq!(fixture.submit(WEB, push(plain_release("c"))), "h2 c");
}

#[test]
fn move_survives_an_older_backup_with_either_choice() {
    for choice in [None, Some(2)] {
        let mut fixture = standby();
        let backup = fixture.harness.fleet.clone();
        move_to_h2(&mut fixture);
        let disks = [1, 2].map(|host| disk(&fixture, host));

        fixture.harness.fleet = backup;
        recover(&mut fixture);
        fixture.harness.fleet.prefer_log();
        for disk in disks {
            fixture.harness.apply(Mutation::Enrol(disk));
            assert_eq!(fixture.run(), "");
        }
        assert_eq!(choose(&mut fixture, choice), Reply::Done);
        assert_eq!(fixture.submit(WEB, push(plain_release("c"))), "h2 c");
    }
}

fn receipt_state(fixture: &Fixture, host: u32) -> ReceiptState {
    let assignment = fixture.harness.fleet.assignment(&h(host));
    assignment.services[&name(WEB)].data_receipt.unwrap()
}

fn confirm_receipt(fixture: &mut Fixture, host: u32) -> DataReceipt {
    let ReceiptState::Awaited { since } = receipt_state(fixture, host) else { panic!("recorded") };
    let receipt = DataReceipt { since, written: crate::Timestamp(1) };
    fixture.report(host, Report::DataReceived(receipt));
    receipt
}

#[test]
fn receipt_outlasts_the_log_and_the_hosts_membership() {
    for loses_log in [false, true] {
        let mut fixture = standby();
        move_to_h2(&mut fixture);
        let receipt = confirm_receipt(&mut fixture, 2);
        if loses_log {
            lose_log(&mut fixture);
        } else {
            remove(&mut fixture, 2);
            fixture.enrol(2, WEB, false);
        }
        assert_eq!(receipt_state(&fixture, 2), ReceiptState::Recorded(receipt));

        fixture.report(2, Report::DataMissing(receipt));
        assert_eq!(fixture.run(), "h2 stops");
        fixture.assert_held("data_host_lost");
    }
}

#[test]
fn admit_repeats_a_failed_first_start() {
    for (level, expected) in [(LEVEL_6, ""), (LEVEL_7, "h2 b")] {
        let mut fixture = standby();
        remove(&mut fixture, 1);
        fixture.failing_action = "h2 b";
        fixture.submit(WEB, restore_on(2));
        fixture.assert_held("host_failed");

        fixture.failing_action = "";
        fixture.harness.fleet.level = level;
        assert_eq!(
            fixture.submit(WEB, Request::Admit { host: h(2) }) + &fixture.wait(60),
            expected
        );
    }
}
