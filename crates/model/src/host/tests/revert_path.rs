//! Tests the rollback target in each state of a host, for each [`Order`].

use super::{process::running, *};
use crate::{
    fleet::Order,
    host::{
        Change, ChangeStep, Observation, OtherSideRelease, Phase, Process, Retirement,
        RevertReason, Side, Sides,
        change::RevertPath::{self, Barred, Empty, Rejoin, Restart, StillServing, Unlisted},
    },
};

/// A deviation from a healthy host that is changing from `a` to `b`.
#[derive(Debug, Clone, Copy)]
enum Condition {
    OldSideIs(Retirement),
    OldProcessDied,
    WasOutOfService,
    FirstOverlap,
    Reverting,
    Quarantined,
    GrantLacksOld,
    NeverServed,
}

fn revert_path(order: Order, conditions: &[Condition]) -> RevertPath {
    let mut world = serving(Setup { beside: Some(81), ..WITH_BALANCER }, Some("a"));
    let mut observed = world.observed();
    let host = &mut world.host;
    host.begin(grant(5, Some("a"), Some("b")), false, world.now);
    let mut change = Change { order, ..host.ledger.change.clone().unwrap() };
    let mut old = OtherSideRelease {
        release: release("a").id,
        secrets: None,
        step: Retirement::Serving,
        warm: true,
    };
    for condition in conditions {
        match condition {
            Condition::OldSideIs(step) => old.step = *step,
            Condition::OldProcessDied => observed.process = Process::Stopped,
            Condition::WasOutOfService => host.watch.availability = Some(Availability::Out),
            Condition::FirstOverlap => change.first_overlap = true,
            Condition::Reverting => {
                change.phase =
                    Phase::Reverting { step: ChangeStep::Leaving, why: RevertReason::Failed }
            }
            Condition::Quarantined => change.fallback = false,
            Condition::GrantLacksOld => (change.from, change.fallback) = (None, false),
            Condition::NeverServed => host.ledger.serving = None,
        }
    }
    if !order.replaces() {
        let new =
            Observation { process: running(release("b").id, fence(5), 20, 0), ..observed.clone() };
        observed = observed.with_side_b(new);
        host.ledger.sides = Some(Sides { port: 81, front: Side::B, other: Some(old) });
    }
    host.latest.observed = Some(observed);
    host.revert_path(&change)
}

#[test]
fn rollback_target_depends_on_state_and_order() {
    let old = fence(1);
    let barred = |survivor, serving| Barred { survivor, serving };
    // Columns: the state, the expected result with `Replace`, and the expected result with `Beside`
    // and `Trial`.
    let table: &[(&[Condition], RevertPath, RevertPath)] = &[
        (&[], Restart, StillServing(old)),
        (&[Condition::WasOutOfService], Restart, Rejoin(old)),
        (&[Condition::OldSideIs(Retirement::Leaving)], Restart, Rejoin(old)),
        (&[Condition::OldSideIs(Retirement::Draining)], Restart, Rejoin(old)),
        (&[Condition::FirstOverlap, Condition::OldSideIs(Retirement::Idle)], Restart, Rejoin(old)),
        (&[Condition::FirstOverlap, Condition::OldSideIs(Retirement::Stopping)], Restart, Restart),
        (&[Condition::OldProcessDied], Restart, Restart),
        (&[Condition::Reverting], Restart, Restart),
        (&[Condition::Quarantined], barred(None, false), barred(Some(old), true)),
        (
            &[Condition::Quarantined, Condition::OldSideIs(Retirement::Idle)],
            barred(None, false),
            barred(Some(old), false),
        ),
        (
            &[Condition::Quarantined, Condition::OldProcessDied],
            barred(None, false),
            barred(None, false),
        ),
        (&[Condition::GrantLacksOld], Unlisted, Empty),
        (&[Condition::GrantLacksOld, Condition::OldProcessDied], Empty, Empty),
        (&[Condition::GrantLacksOld, Condition::NeverServed], Empty, Empty),
    ];
    for &(conditions, replace, overlap) in table {
        for (order, expected) in
            [(Order::Replace, replace), (Order::Beside, overlap), (Order::Trial, overlap)]
        {
            assert_eq!(revert_path(order, conditions), expected, "{order:?} with {conditions:?}");
        }
    }
}
