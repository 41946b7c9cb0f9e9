//! P4 order on the host: leave and drain before stopping, probe before joining, and soak before
//! releasing the slot. A process is never stopped while the balancer sends it requests, or has any
//! in flight.

use model::{
    Fence,
    fleet::Report,
    host::{Phase, TargetHealth},
};

use super::{Verdict, overridden::Overrides, soaks::Soaks};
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
    let left_at = world.target(instance).deregistered_at;
    let idle = world.keeper(instance).process().is_none_or(|process| left_at < process.started);
    match world.target_health(instance) {
        TargetHealth::Absent => Ok(()),
        TargetHealth::Draining if idle => Ok(()),
        target_health => Err((
            "P4",
            format!("{instance} stops its process, and the balancer has it as {target_health:?}"),
        )),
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
        return Err((
            "P4",
            format!("{instance} joins the balancer before its process was ever healthy"),
        ));
    }
    Ok(())
}

/// A host has just stored the end of a change, which it may report much later. After a successful
/// change, it must have been in service for the whole soak.
pub(crate) fn check_change_end(
    world: &World,
    instance: Instance,
    fence: Fence,
    overrides: &Overrides,
    soaks: &Soaks,
) -> Verdict {
    let ledger = world.ledger(instance);
    let changed = |report: &Report| matches!(report, Report::Changed { fence: reported } if *reported == fence);
    if !ledger.reports.iter().any(|unanswered| changed(&unanswered.report)) {
        return Ok(());
    }
    let spec = world.scenario.service(instance.service);
    let Some(serving) = &ledger.serving else { return Ok(()) };
    let Some(process) = world.keeper(instance).process() else { return Ok(()) };
    if process.release != serving.id || !spec.has_balancer {
        return Ok(());
    }
    // Policies change during a run, so use the shortest soak. Allow 10% for clock drift.
    let shortest = spec.policies.iter().map(|policy| policy.soak).min().unwrap_or_default();
    let soak = ms(soaks.required(world, instance, fence, shortest, serving)) * 9 / 10;
    let balancer = &world.balancers[instance.service];
    let target = world.target(instance);
    // Skip the check if the balancer's stale answer may predate the drain. The host cannot detect
    // that.
    let answer_time =
        world.at.saturating_sub(balancer.staleness_ms + 2 * world.scenario.noise.call);
    if balancer.staleness_ms > 0 && answer_time <= target.deregistered_at {
        return Ok(());
    }
    let in_service_since = target.first_in_service;
    let has_served =
        |soak| in_service_since.is_some_and(|in_service_since| in_service_since + soak <= world.at);
    // The soak that a release defines reaches the host with its grant. Once an operator has broken
    // the slot, or the log is lost, only the policy's soak applies. An urgent rollback shortens it.
    let has_lost_slot = overrides.had_slot_broken(instance)
        && (has_served(ms(shortest) * 9 / 10)
            || (has_served(0) && soaks.has_urgent_successor(world, instance, fence)));
    let has_lost_grant = world.recoveries.interrupted.contains(&fence)
        && has_served(ms(shortest.min(ledger.policy.soak)) * 9 / 10);
    if !has_served(soak)
        && !world.exempts(Exception::SoakAfterLoss, has_lost_grant)
        && !world.exempts(Exception::SoakAfterBrokenSlot, has_lost_slot)
    {
        let since = in_service_since.map_or_else(
            || "never".to_owned(),
            |in_service_since| format!("for {} ms", world.at - in_service_since),
        );
        let text = format!("{instance} releases its slot, and was in service {since} of {soak} ms");
        return Err(("P4", text));
    }
    Ok(())
}
