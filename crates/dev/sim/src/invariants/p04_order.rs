//! P4 order on the host: leave and drain before stopping, probe before joining, and soak before releasing the slot.
//! A process is never stopped while the balancer sends it requests, or has any in flight.

use model::{
    Fence,
    fleet::Report,
    host::{Phase, TargetHealth},
};

use super::{Verdict, overridden::Overridden, soaks::Soaks};
use crate::{
    coverage::Exception,
    scenario::ms,
    world::{Instance, World},
};

/// A process is about to be stopped.
pub(crate) fn check_stop(world: &World, instance: Instance) -> Verdict {
    if !world.scenario.service(instance.service).has_balancer {
        return Ok(());
    }
    // A process that started after the host had left never got a request.
    let left = world.target(instance).left;
    let idle = world.keeper(instance).process().is_none_or(|process| left < process.started);
    match world.standing(instance) {
        TargetHealth::Absent => Ok(()),
        TargetHealth::Draining if idle => Ok(()),
        standing => {
            Err(("P4", format!("{instance} stops its process, and the balancer has it as {standing:?}")))
        }
    }
}

/// A host is about to be registered.
pub(crate) fn check_join(world: &World, instance: Instance) -> Verdict {
    let change = world.ledger(instance).change.as_ref();
    // An aborted change never stopped the process, so it rejoins without a probe.
    if change.is_some_and(|change| matches!(change.phase, Phase::Aborting { .. })) {
        return Ok(());
    }
    let process = world.keeper(instance).process();
    let probed = !world.scenario.service(instance.service).probe
        || process.is_some_and(|process| process.healthy_since.is_some());
    // If the process has exited by now, the agent saw it running earlier.
    if process.is_some() && !probed {
        return Err(("P4", format!("{instance} joins the balancer before its process was ever healthy")));
    }
    Ok(())
}

/// A host has just stored the end of a change, which it may report much later. After a successful change, it must have
/// been in service for the whole soak.
pub(crate) fn check_change_end(
    world: &World,
    instance: Instance,
    fence: Fence,
    overridden: &Overridden,
    soaks: &Soaks,
) -> Verdict {
    let ledger = world.ledger(instance);
    let changed = |report: &Report| matches!(report, Report::Changed { fence: of } if *of == fence);
    if !ledger.reports.iter().any(|unanswered| changed(&unanswered.report)) {
        return Ok(());
    }
    let spec = world.scenario.service(instance.service);
    let Some(serving) = &ledger.serving else { return Ok(()) };
    let Some(process) = world.keeper(instance).process() else { return Ok(()) };
    if process.release != serving.id || !spec.has_balancer {
        return Ok(());
    }
    // Clocks run a little fast or slow, and policies change.
    let shortest = spec.policies.iter().map(|policy| policy.soak).min().unwrap_or_default();
    let soak = ms(soaks.required(world, instance, fence, shortest, serving)) * 9 / 10;
    let balancer = &world.balancers[instance.service];
    let target = world.target(instance);
    // The balancer's answer at the end of the soak predated the drain, which the host could not know.
    let answer_time = world.at.saturating_sub(balancer.stale + 2 * world.scenario.noise.call);
    if balancer.stale > 0 && answer_time <= target.left {
        return Ok(());
    }
    let first = target.first_in_service;
    let has_served = |soak| first.is_some_and(|first| first + soak <= world.at);
    // A release's own soak comes with the slot, so only the policy's is left once an operator has broken that.
    let has_lost_slot = overridden.was_broken(instance) && has_served(ms(shortest) * 9 / 10);
    if !has_served(soak) && !world.excuses(Exception::SoakAfterBrokenSlot, has_lost_slot) {
        let since = first.map_or_else(|| "never".to_owned(), |first| format!("for {} ms", world.at - first));
        let text = format!("{instance} releases its slot, and was in service {since} of {soak} ms");
        return Err(("P4", text));
    }
    Ok(())
}
