//! P13 no gap: an overlapping change never leaves its host without a target in service. The old release runs until
//! the new one has soaked, then gets no new requests, and is eventually stopped.

use model::{
    Fence,
    fleet::{PhaseKind, Report},
};

use super::{Verdict, overridden::Overridden};
use crate::{
    coverage::Exception,
    world::{Instance, World},
};

/// Whether the balancer's answers may still predate `at`, which no host can detect.
fn may_be_stale(world: &World, instance: Instance, at: u64) -> bool {
    let stale = world.balancers[instance.service].stale;
    stale > 0 && world.at <= at + stale + 3 * world.scenario.noise.call
}

/// A target is about to be deregistered.
pub(crate) fn check_leave(world: &World, overridden: &Overridden, instance: Instance) -> Verdict {
    let replaces = world.ledger(instance).change.as_ref().is_some_and(|change| change.order.replaces());
    if replaces || !(world.routes(instance) && world.serves(instance)) {
        return Ok(());
    }

    let other = world.target(instance.other());
    // It may have died and been taken out while this call was on its way.
    let just_died = !world.serves(instance.other()) && world.at <= other.left + world.scenario.noise.call;
    let took_over = other.first_in_service.is_some_and(|since| other.left < since || just_died);
    if took_over || may_be_stale(world, instance, other.left) {
        return Ok(());
    }
    // After a broken slot, a grant may name an old release that is gone. Going back to it needs the serving side.
    let ledger = world.ledger(instance);
    let is_gone = ledger
        .change
        .as_ref()
        .is_some_and(|change| change.phase.kind() == PhaseKind::Reverting && change.from != ledger.serving);
    if world.excuses(Exception::BrokenSlot, is_gone && overridden.was_broken(instance)) {
        return Ok(());
    }
    // The old release of a service that cannot run twice returns only after the new one has stopped.
    let is_stuck = ledger
        .change
        .as_ref()
        .is_some_and(|change| world.got_stuck.contains(&(instance.host, instance.service, change.fence)));
    if world.excuses(Exception::FailedTrial, is_stuck && world.scenario.service(instance.service).singleton) {
        return Ok(());
    }
    Err(("P13", format!("{instance} leaves, and its other side is {:?}", world.standing(instance.other()))))
}

/// A process is about to be stopped.
pub(crate) fn check_stop(world: &World, instance: Instance) -> Verdict {
    let ledger = world.ledger(instance);
    let unproven =
        ledger.change.as_ref().is_some_and(|change| !change.order.replaces() && change.phase.is_going());
    // A first overlap stops the old process at the end of its soak, to see whether the new one needs it.
    let is_tested = ledger
        .change
        .as_ref()
        .is_some_and(|change| change.first_overlap && change.phase.kind() == PhaseKind::Soaking);
    if unproven && !is_tested && ledger.front() != instance.side {
        return Err(("P13", format!("{instance} is stopped before its successor has soaked")));
    }
    Ok(())
}

/// A change has ended with this side in front.
pub(crate) fn check_change_end(world: &World, front: Instance, fence: Fence) -> Verdict {
    let done = world.ledger(front).reports.iter().any(|queued| queued.report == Report::Changed { fence });
    if done && world.routes(front.other()) && world.serves(front.other()) {
        return Err(("P13", format!("{front} is done, and its old release still gets requests")));
    }
    Ok(())
}

/// The run has settled.
pub(crate) fn check_settled(world: &World) -> Verdict {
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
