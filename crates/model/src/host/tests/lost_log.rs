//! A parked host meets a cluster that does not know its grant.

use super::*;
use crate::{
    Schema,
    fleet::{Holdings, Report},
    host::{ChangeStep, Phase},
};

/// A host that was parked at a revision which the next cluster has not reached.
fn parked(release: Option<&str>) -> World {
    let mut world = serving(NO_CHECKS, release);
    world.grant(ChangeGrant { park: true, ..grant(5000, release, release) });
    assert!(world.run_until(secs(60), |world| world.report_count("parked") == 1));
    world.assignment.incarnation = Incarnation(2);
    world
}

#[test]
fn returns_although_revisions_have_started_over() {
    let mut world = parked(Some("a"));
    world.assignment.change = None;
    world.revision = 1;
    world.crash();
    world.assign();
    assert!(world.run_until(secs(60), |world| world.running() == Some("a")));
}

#[test]
fn frees_an_older_slot() {
    let mut world = parked(Some("a"));
    world.assignment.change =
        Some(ChangeGrant { phase: PhaseKind::Probing, ..grant(1, None, Some("a")) });
    world.assign();
    let is_freed =
        |report: &Report| matches!(report, Report::Abandoned { fence: it, .. } if *it == fence(1));
    assert!(world.run_until(secs(60), |world| world.reports.iter().any(is_freed)));
}

#[test]
fn offers_its_drain_without_a_release() {
    assert!(!Holdings::of_service(&parked(None).disk, None).is_empty());
}

#[test]
fn does_not_offer_a_withdrawn_release() {
    let mut ledger = parked(Some("a")).disk;
    ledger.change.as_mut().unwrap().goal = None;
    assert_eq!(Holdings::of_service(&ledger, None).running, None);
}

#[test]
fn offers_the_older_schema_during_a_change() {
    let mut ledger = parked(Some("a")).disk;
    ledger.change.as_mut().unwrap().phase = Phase::Updating { step: ChangeStep::Starting };
    let schema = Some(Schema { generation: 1, ..Schema::default() });
    ledger.serving = Some(Release { schema, ..release("b") });
    assert_eq!(Holdings::of_service(&ledger, None).running, Some(release("a")));
}

#[test]
fn declines_a_recovered_slot_that_it_has_not_begun() {
    let mut world = serving(NO_CHECKS, None);
    world.assignment.incarnation = Incarnation(2);
    world.grant(ChangeGrant { phase: PhaseKind::Draining, ..grant(5, None, None) });
    world.run(secs(10));
    assert!(world.reports.iter().any(|report| matches!(report, Report::Abandoned { .. })));
}
