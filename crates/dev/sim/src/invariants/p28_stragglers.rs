//! P28 no stragglers: when a rollout completes, no included, reachable host serves anything but its
//! target.

use model::fleet::{Availability, EventKind, Outcome, Rollout, since};

use super::{AppliedEntry, Verdict, overridden::Overrides};
use crate::{coverage::Exception, world::World};

pub(crate) fn on_entry(
    world: &World,
    overrides: &Overrides,
    applied: &AppliedEntry<'_>,
) -> Verdict {
    let fleet = &applied.after;
    if fleet.level < since::STRAGGLERS {
        return Ok(());
    }
    for event in fleet.events.iter().rev().take_while(|event| event.revision == fleet.revision) {
        if let EventKind::RolloutEnded { outcome: Outcome::Completed } = event.kind
            && let (Some(name), Some(id)) = (&event.service, event.rollout)
            && let Some(rollout) = fleet.services[name].rollouts().get(&id)
        {
            check_hosts(world, overrides, applied, rollout)?;
        }
    }
    Ok(())
}

fn check_hosts(
    world: &World,
    overrides: &Overrides,
    applied: &AppliedEntry<'_>,
    rollout: &Rollout,
) -> Verdict {
    let Some(service) = world.service_number(&rollout.service) else { return Ok(()) };
    for (name, record) in applied.before.hosts_declaring(&rollout.service) {
        let Some(host) = world.host_number(name) else { continue };
        let is_reachable = record.availability != Availability::Unknown
            && world.is_recorded_machine(host)
            && !world.hosts[host].terminated;
        let is_running = world.processes(service).any(|(instance, _)| instance.host == host);
        let serving = &world.hosts[host].disks[service].ledger.serving;
        let serves_other =
            is_running && !record.is_stuck() && serving.is_some() && *serving != rollout.target;
        if !record.is_included() || !is_reachable || !serves_other {
            continue;
        }

        let has_failed = rollout.failures.iter().any(|(failed, _)| failed == name);
        let is_unreported = overrides.contains(service, host) && record.current != *serving;
        if !world.exempts(Exception::ToleratedFailure, has_failed)
            && !world.exempts(Exception::UnreportedRelease, is_unreported)
        {
            let text = format!("{} has completed, and {name} serves {serving:?}", rollout.id);
            return Err(("P28", text));
        }
    }
    Ok(())
}
