//! Tests the rollback target in each state of a host, for each [`Order`].

use super::{process::running, *};
use crate::{
    fleet::Order,
    host::{
        Change, Observation, Other, Phase, Process, Retirement, RevertReason, Side, Sides, Step,
        change::WayBack::{self, Barred, Empty, Rejoin, Restart, StillServing, Unlisted},
    },
};

/// A deviation from a healthy host that is changing from `a` to `b`.
#[derive(Debug, Clone, Copy)]
enum Given {
    OldSideIs(Retirement),
    OldProcessDied,
    WasOutOfService,
    FirstOverlap,
    TurnedBack,
    Quarantined,
    GrantLacksOld,
    NeverServed,
}

fn way_back(order: Order, givens: &[Given]) -> WayBack {
    let mut world = serving(Setup { beside: Some(81), ..HEADFUL }, Some("a"));
    let mut observed = world.observed();
    let host = &mut world.host;
    host.begin(grant(5, Some("a"), Some("b")), false, world.now);
    let mut change = Change { order, ..host.ledger.change.clone().unwrap() };
    let mut old = Other { release: release("a").id, secrets: None, step: Retirement::Serving, warm: true };
    for given in givens {
        match given {
            Given::OldSideIs(step) => old.step = *step,
            Given::OldProcessDied => observed.process = Process::Stopped,
            Given::WasOutOfService => host.watch.availability = Some(Availability::Out),
            Given::FirstOverlap => change.first_overlap = true,
            Given::TurnedBack => {
                change.phase = Phase::Reverting { step: Step::Leaving, why: RevertReason::Failed }
            }
            Given::Quarantined => change.fallback = false,
            Given::GrantLacksOld => (change.from, change.fallback) = (None, false),
            Given::NeverServed => host.ledger.serving = None,
        }
    }
    if !order.replaces() {
        let new = Observation { process: running(release("b").id, fence(5), 20, 0), ..observed.clone() };
        observed = observed.with(new);
        host.ledger.sides = Some(Sides { port: 81, front: Side::B, other: Some(old) });
    }
    host.seen.observed = Some(observed);
    host.way_back(&change)
}

#[test]
fn rollback_target_depends_on_state_and_order() {
    let old = fence(1);
    let barred = |survivor, serving| Barred { survivor, serving };
    // Columns: the state, the expected result with `Replace`, and the expected result with `Beside` and `Trial`.
    let table: &[(&[Given], WayBack, WayBack)] = &[
        (&[], Restart, StillServing(old)),
        (&[Given::WasOutOfService], Restart, Rejoin(old)),
        (&[Given::OldSideIs(Retirement::Leaving)], Restart, Rejoin(old)),
        (&[Given::OldSideIs(Retirement::Draining)], Restart, Rejoin(old)),
        (&[Given::FirstOverlap, Given::OldSideIs(Retirement::Idle)], Restart, Rejoin(old)),
        (&[Given::FirstOverlap, Given::OldSideIs(Retirement::Stopping)], Restart, Restart),
        (&[Given::OldProcessDied], Restart, Restart),
        (&[Given::TurnedBack], Restart, Restart),
        (&[Given::Quarantined], barred(None, false), barred(Some(old), true)),
        (
            &[Given::Quarantined, Given::OldSideIs(Retirement::Idle)],
            barred(None, false),
            barred(Some(old), false),
        ),
        (&[Given::Quarantined, Given::OldProcessDied], barred(None, false), barred(None, false)),
        (&[Given::GrantLacksOld], Unlisted, Empty),
        (&[Given::GrantLacksOld, Given::OldProcessDied], Empty, Empty),
        (&[Given::GrantLacksOld, Given::NeverServed], Empty, Empty),
    ];
    for &(givens, replace, overlap) in table {
        for (order, expected) in
            [(Order::Replace, replace), (Order::Beside, overlap), (Order::Trial, overlap)]
        {
            assert_eq!(way_back(order, givens), expected, "{order:?} with {givens:?}");
        }
    }
}
