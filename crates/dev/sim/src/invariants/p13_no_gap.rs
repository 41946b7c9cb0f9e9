//! P13 no gap: an overlapping change never leaves its host without a target in service. The old release runs until
//! the new one has soaked, then gets no new requests, and is eventually stopped.

use model::{
    Fence,
    fleet::{PhaseKind, Report},
};

use super::{Verdict, overridden::Overridden};
use crate::{
    coverage::Exception,
    world::{Spot, World},
};

/// Whether the balancer's answers may still predate `at`, which no host can detect.
fn may_be_stale(world: &World, spot: Spot, at: u64) -> bool {
    let stale = world.balancers[spot.service].stale;
    stale > 0 && world.at <= at + stale + 3 * world.scenario.noise.call
}

/// A target is about to be deregistered.
pub(crate) fn leaves(world: &World, overridden: &Overridden, spot: Spot) -> Verdict {
    let replaces = world.ledger(spot).change.as_ref().is_some_and(|change| change.order.replaces());
    if replaces || !(world.routes(spot) && world.serves(spot)) {
        return Ok(());
    }

    let other = world.target(spot.other());
    // It may have died and been taken out while this call was on its way.
    let just_died = !world.serves(spot.other()) && world.at <= other.left + world.scenario.noise.call;
    let took_over = other.first_in_service.is_some_and(|since| other.left < since || just_died);
    if took_over || may_be_stale(world, spot, other.left) {
        return Ok(());
    }
    // After a broken slot, a grant may name an old release that is gone. Going back to it needs the serving side.
    let ledger = world.ledger(spot);
    let is_gone = ledger
        .change
        .as_ref()
        .is_some_and(|change| change.phase.kind() == PhaseKind::Reverting && change.from != ledger.serving);
    if world.excuses(Exception::BrokenSlot, is_gone && overridden.was_broken(spot)) {
        return Ok(());
    }
    // The old release of a service that cannot run twice returns only after the new one has stopped.
    let is_stuck = ledger
        .change
        .as_ref()
        .is_some_and(|change| world.got_stuck.contains(&(spot.host, spot.service, change.fence)));
    if world.excuses(Exception::FailedTrial, is_stuck && world.scenario.service(spot.service).singleton) {
        return Ok(());
    }
    Err(("P13", format!("{spot} leaves, and its other side is {:?}", world.standing(spot.other()))))
}

/// A process is about to be stopped.
pub(crate) fn stops(world: &World, spot: Spot) -> Verdict {
    let ledger = world.ledger(spot);
    let unproven =
        ledger.change.as_ref().is_some_and(|change| !change.order.replaces() && change.phase.is_going());
    // A first overlap stops the old process at the end of its soak, to see whether the new one needs it.
    let is_tested = ledger
        .change
        .as_ref()
        .is_some_and(|change| change.first_overlap && change.phase.kind() == PhaseKind::Soaking);
    if unproven && !is_tested && ledger.front() != spot.side {
        return Err(("P13", format!("{spot} is stopped before its successor has soaked")));
    }
    Ok(())
}

/// A change has ended with this side in front.
pub(crate) fn ends(world: &World, front: Spot, fence: Fence) -> Verdict {
    let done = world.ledger(front).reports.iter().any(|queued| queued.report == Report::Changed { fence });
    if done && world.routes(front.other()) && world.serves(front.other()) {
        return Err(("P13", format!("{front} is done, and its old release still gets requests")));
    }
    Ok(())
}

/// The run has settled.
pub(crate) fn settled(world: &World) -> Verdict {
    for host in (0..world.hosts.len()).filter(|host| !world.hosts[*host].terminated) {
        for service in 0..world.services.len() {
            let back = world.front(host, service).other();
            if world.ledger(back).change.is_none() && world.keeper(back).process().is_some() {
                return Err(("P13", format!("a process is left on {back}")));
            }
        }
    }
    Ok(())
}
