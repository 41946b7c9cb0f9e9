//! P4 order on the host: leave and drain before stop; probe before join; in service and soaked before the slot passes on. It is what the users
//! see: as long as a balancer sends requests to a host, or has sent some that are not answered, its process is not stopped by us.

use model::{
    Fence,
    fleet::Report,
    host::{Phase, TargetHealth},
};

use super::{Verdict, overridden::Overridden, soaks::Soaks};
use crate::{
    coverage::Exception,
    scenario::ms,
    world::{Spot, World},
};

/// A process is about to be told to stop.
pub(crate) fn stops(world: &World, spot: Spot) -> Verdict {
    if !world.scenario.service(spot.service).headful {
        return Ok(());
    }
    // What was started after the host had left never got a request.
    let left = world.target(spot).left;
    let idle = world.keeper(spot).process().is_none_or(|process| left < process.started);
    match world.standing(spot) {
        TargetHealth::Absent => Ok(()),
        TargetHealth::Draining if idle => Ok(()),
        standing => Err(("P4", format!("{spot} stops its process, and the balancer has it as {standing:?}"))),
    }
}

/// A host is about to be registered.
pub(crate) fn joins(world: &World, spot: Spot) -> Verdict {
    let change = world.ledger(spot).change.as_ref();
    // What was never stopped joins again as it is.
    if change.is_some_and(|change| matches!(change.phase, Phase::Aborting { .. })) {
        return Ok(());
    }
    let process = world.keeper(spot).process();
    let probed = !world.scenario.service(spot.service).probe
        || process.is_some_and(|process| process.healthy_since.is_some());
    // One that is gone by now was seen to run before.
    if process.is_some() && !probed {
        return Err(("P4", format!("{spot} joins the balancer before its process was ever healthy")));
    }
    Ok(())
}

/// A change has ended on a host, as it has just written down: where it came through, it has been in service for as long as it must. It may
/// tell of it much later.
pub(crate) fn ends(
    world: &World,
    spot: Spot,
    fence: Fence,
    overridden: &Overridden,
    soaks: &Soaks,
) -> Verdict {
    let ledger = world.ledger(spot);
    let changed = |report: &Report| matches!(report, Report::Changed { fence: of } if *of == fence);
    if !ledger.reports.iter().any(|unanswered| changed(&unanswered.report)) {
        return Ok(());
    }
    let spec = world.scenario.service(spot.service);
    let Some(serving) = &ledger.serving else { return Ok(()) };
    let Some(process) = world.keeper(spot).process() else { return Ok(()) };
    if process.release != serving.id || !spec.headful {
        return Ok(());
    }
    // Clocks run a little fast or slow, and policies change.
    let shortest = spec.policies.iter().map(|policy| policy.soak).min().unwrap_or_default();
    let soak = ms(soaks.required(world, spot, fence, shortest, serving)) * 9 / 10;
    let balancer = &world.balancers[spot.service];
    let target = world.target(spot);
    // Asked at the end of the soak, the balancer still told of the time before the host had left: nobody could know better.
    let told_of = world.at.saturating_sub(balancer.stale + 2 * world.scenario.noise.call);
    if balancer.stale > 0 && told_of <= target.left {
        return Ok(());
    }
    let first = target.first_in_service;
    let has_served = |soak| first.is_some_and(|first| first + soak <= world.at);
    // A release's own soak comes with the slot, so only the policy's is left once an operator has broken that.
    let has_lost_slot = overridden.was_broken(spot) && has_served(ms(shortest) * 9 / 10);
    if !has_served(soak) && !world.excuses(Exception::SoakAfterBrokenSlot, has_lost_slot) {
        let since = first.map_or_else(|| "never".to_owned(), |first| format!("for {} ms", world.at - first));
        let text = format!("{spot} gives its slot back, and was in service {since} of {soak} ms");
        return Err(("P4", text));
    }
    Ok(())
}
