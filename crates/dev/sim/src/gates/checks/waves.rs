//! Checks that a wave stays within its percentage and, with `order = "zone"`, within the first
//! unfinished zone.

use model::{
    HostId,
    fleet::{Availability, Fleet, Mutation, PartState, Step},
    planner::Plan,
    policy::HostOrder,
};

use super::{Planning, Verdict, require};

pub(super) fn check(fleet: &Fleet, planning: &Planning<'_>, plan: &Plan) -> Verdict {
    for mutation in &plan.mutations {
        let Mutation::Plan { service: name, steps, .. } = mutation else { continue };
        for step in steps {
            let Step::StartWave { rollout: id, hosts } = step else { continue };
            let policy = &fleet.services[name].policy;
            let rollout = &fleet.services[name].rollouts()[id];
            if !rollout.has_canary() {
                continue;
            }
            if let Some(percent) = policy.wave_percent {
                let size = (rollout.parts.len() * percent as usize)
                    .div_ceil(100)
                    .max(policy.canary.get() as usize);
                require(hosts.len() <= size, "waves", || {
                    format!("{hosts:?} are more than {percent}% of {id}")
                })?;
            }
            let is_serving = |host: &&HostId| {
                fleet.hosts[*host].services[name].availability == Availability::In
                    && !planning.sightings.is_silent(host, planning.clock.read(planning.moment.at))
            };
            let zone =
                |host: &HostId| (fleet.hosts[host].zone.is_none(), fleet.hosts[host].zone.as_ref());
            let pending = rollout
                .parts
                .iter()
                .filter(|(_, it)| it.state == PartState::Pending)
                .map(|(host, _)| host);
            let is_in_order = hosts.iter().filter(is_serving).map(zone).max()
                <= pending.filter(is_serving).map(zone).min();
            require(is_in_order || policy.order != HostOrder::Zone, "waves", || {
                format!("{hosts:?} of {id} go before an earlier zone is finished")
            })?;
        }
    }
    Ok(())
}
