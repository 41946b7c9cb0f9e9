//! P13 no gap: an overlapping change never leaves its host without a target in service. The old
//! release runs until the new one has soaked, then gets no new requests, and is eventually stopped.

use model::{
    Fence,
    fleet::{PhaseKind, Report},
};

use super::{Verdict, overridden::Overrides};
use crate::{
    coverage::Exception,
    world::{Instance, World},
};

/// Whether the balancer's answers may still predate `at`, which no host can detect.
fn may_be_stale(world: &World, instance: Instance, at: u64) -> bool {
    let stale = world.balancers[instance.service].staleness_ms;
    stale > 0 && world.at <= at + stale + 3 * world.scenario.noise.call
}

/// A target is about to be deregistered.
pub(crate) fn check_leave(world: &World, overrides: &Overrides, instance: Instance) -> Verdict {
    let replaces =
        world.ledger(instance).change.as_ref().is_some_and(|change| change.order.replaces());
    if replaces || !(world.routes_to(instance) && world.serves(instance)) {
        return Ok(());
    }

    let other = world.target(instance.other_side());
    // The other side may have died and been deregistered while this call was in flight.
    let just_died = !world.serves(instance.other_side())
        && world.at <= other.deregistered_at + world.scenario.noise.call;
    let took_over =
        other.first_in_service.is_some_and(|since| other.deregistered_at < since || just_died);
    if took_over || may_be_stale(world, instance, other.deregistered_at) {
        return Ok(());
    }
    // After a broken slot, a grant may name an old release that no longer runs. To revert to that
    // release, the host must stop the side that is serving.
    let ledger = world.ledger(instance);
    let is_gone = ledger.change.as_ref().is_some_and(|change| {
        change.phase.kind() == PhaseKind::Reverting && change.from != ledger.serving
    });
    if world.exempts(Exception::BrokenSlot, is_gone && overrides.had_slot_broken(instance)) {
        return Ok(());
    }
    // If the service cannot run twice on a host, the old release can restart only after the new
    // release has stopped.
    let is_stuck = ledger.change.as_ref().is_some_and(|change| {
        world.stuck_grants.contains(&(instance.host, instance.service, change.fence))
    });
    if world.exempts(
        Exception::FailedTrial,
        is_stuck && world.scenario.service(instance.service).singleton,
    ) {
        return Ok(());
    }
    Err((
        "P13",
        format!(
            "{instance} leaves, and its other side is {:?}",
            world.target_health(instance.other_side())
        ),
    ))
}

/// A process is about to be stopped.
pub(crate) fn check_stop(world: &World, instance: Instance) -> Verdict {
    let ledger = world.ledger(instance);
    let unproven = ledger
        .change
        .as_ref()
        .is_some_and(|change| !change.order.replaces() && change.phase.is_updating());
    // A service's first overlap stops the old process at the end of the soak, to check that the new
    // process works alone.
    let is_trial_stop = ledger
        .change
        .as_ref()
        .is_some_and(|change| change.first_overlap && change.phase.kind() == PhaseKind::Soaking);
    if unproven && !is_trial_stop && ledger.front() != instance.side {
        return Err(("P13", format!("{instance} is stopped before its successor has soaked")));
    }
    Ok(())
}

/// A change has ended, and `front` is the side that serves.
pub(crate) fn check_change_end(world: &World, front: Instance, fence: Fence) -> Verdict {
    let done =
        world.ledger(front).reports.iter().any(|queued| queued.report == Report::Changed { fence });
    if done && world.routes_to(front.other_side()) && world.serves(front.other_side()) {
        return Err(("P13", format!("{front} is done, and its old release still gets requests")));
    }
    Ok(())
}

/// The run has settled.
pub(crate) fn check_settled(world: &World) -> Verdict {
    for host in (0..world.hosts.len()).filter(|host| !world.hosts[*host].terminated) {
        for service in 0..world.services.len() {
            let inactive_side = world.front(host, service).other_side();
            if world.ledger(inactive_side).change.is_none()
                && world.keeper(inactive_side).process().is_some()
            {
                return Err(("P13", format!("a process is left on {inactive_side}")));
            }
        }
    }
    Ok(())
}
