//! A host learns that the service's data has moved away.

use super::*;
use crate::{
    Timestamp,
    fleet::{DataReceipt, ReceiptState},
    host::Event,
};

#[test]
fn stops_at_any_moment_of_a_change_and_stays_stopped() {
    let checked = Setup { has_balancer: true, probe: true, ..NO_CHECKS };
    for setup in [NO_CHECKS, checked] {
        for moment in (1..240).map(|step| Duration::from_millis(step * step)) {
            let mut world = serving(setup, Some("a"));
            world.grant(grant(5, Some("a"), Some("b")));
            world.run(moment);
            world.feed(Event::DataMoved(true));
            world.run(secs(5));
            assert_eq!(world.running(), None, "{moment:?}");

            world.crash();
            world.run(secs(30));
            assert_eq!(world.running(), None, "{moment:?}");
        }
    }
}

#[test]
fn a_leader_can_start_it_again() {
    let mut world = serving(NO_CHECKS, Some("a"));
    world.feed(Event::DataMoved(true));
    assert!(world.run_until(secs(5), |world| world.disk.serving.is_none()));

    world.feed(Event::DataMoved(false));
    world.assignment.stage = vec![release("a")];
    world.assign();
    world.run(secs(10));
    world.grant(grant(5, None, Some("a")));
    world.run(secs(60));
    assert_eq!(world.running(), Some("a"), "{:?}", world.actions);
}

/// A receipt that the test's host has not written.
fn lost_receipt() -> DataReceipt {
    DataReceipt { since: fence(4), written: Timestamp(u64::MAX) }
}

#[test]
fn disk_from_before_the_move_uses_no_grant() {
    for served in [None, Some("a")] {
        for replays_the_move in [false, true] {
            let mut world = serving(NO_CHECKS, served);
            if replays_the_move {
                world.assignment.data_receipt = Some(ReceiptState::Awaited { since: fence(4) });
                world.assign();
            }

            world.assignment.data_receipt = Some(ReceiptState::Recorded(lost_receipt()));
            world.grant(grant(5, served, Some("b")));
            world.run(secs(60));
            assert_eq!(world.running(), served);
        }
    }
}

#[test]
fn receipt_survives_a_crash() {
    let mut world = serving(NO_CHECKS, Some("a"));
    world.assignment.data_receipt = Some(ReceiptState::Awaited { since: fence(4) });
    world.assign();
    world.run(secs(1));
    let receipt = world.disk.data_receipt.unwrap();
    world.crash();
    world.run(secs(1));

    world.assignment.data_receipt = Some(ReceiptState::Recorded(receipt));
    world.grant(grant(5, Some("a"), Some("b")));
    world.run(secs(60));
    assert_eq!(world.running(), Some("b"));
}

#[test]
fn level_6_disk_from_after_the_move_has_the_data() {
    let ledger = Ledger { fence: Some(fence(5)), ..Ledger::default() };
    assert!(!lost_receipt().is_missing_from(&ledger));
}
