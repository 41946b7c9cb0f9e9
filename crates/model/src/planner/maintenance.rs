//! Plans host drains and service stops.

use std::collections::BTreeSet;

use super::{ServicePlanner, Why};
use crate::{
    HostId,
    fleet::{Act, Fleet, HostService, LEVEL_3, Step},
};

/// Plans the drains that cover several services of a host. Each host gets all the slots that it needs, or none.
pub(super) fn drain_hosts(fleet: &Fleet, planners: &mut [ServicePlanner]) -> Vec<Act> {
    let hosts: BTreeSet<HostId> = planners.iter().flat_map(|planner| planner.joint_drains.clone()).collect();
    let mut acts = Vec::new();
    for host in hosts {
        let services = fleet.awaiting_drain(&host);
        let mut concerned: Vec<_> = planners.iter_mut().filter(|it| services.contains(&it.name)).collect();
        // Do not short-circuit, so that every service records its hold.
        let ready =
            concerned.iter_mut().map(|planner| planner.could_drain(&host)).filter(|could| *could).count();
        if ready == concerned.len() {
            for planner in concerned {
                planner.reserve_capacity(None, &host, planner.budget.limit);
            }
            acts.push(Act::ParkHost { host });
        }
    }
    acts
}

impl ServicePlanner<'_> {
    /// Takes drained hosts out of service, or all hosts if the service is stopped.
    pub(super) fn maintain(&mut self) {
        let slots = self.budget.limit;
        for (host, here) in self.members() {
            if self.service.stopped.is_some() {
                if here.awaits_stop() && self.may_leave(host, here) {
                    self.steps.push(Step::Park { host: host.clone() });
                }
            } else if here.parked.is_none() || here.change.is_some() {
                // The host is not being drained, already has its slot, or must finish another change first.
            } else if LEVEL_3 <= self.fleet.level && 1 < self.fleet.awaiting_drain(host).len() {
                self.joint_drains.push(host.clone());
            } else if self.may_leave(host, here) && self.reserve_capacity(None, host, slots) {
                self.steps.push(Step::Park { host: host.clone() });
            }
        }
    }

    /// Whether the host could get a slot now. Reserves nothing.
    fn could_drain(&mut self, host: &HostId) -> bool {
        let Some(here) = self.here(host).filter(|here| here.change.is_none()) else { return false };
        let slots = self.budget.limit;
        self.may_leave(host, here)
            && (self.budget.check(here, slots).is_ok() || self.reserve_capacity(None, host, slots))
    }

    /// Whether the host is responsive and not in a retry backoff. Otherwise records a hold.
    pub(super) fn may_leave(&mut self, host: &HostId, here: &HostService) -> bool {
        if !self.is_responsive(None, host) {
            return false;
        }
        let Some(left) = self.sightings.retry_in(self.name, host, self.now) else { return true };
        let reason = here.abandoned_reason.clone().unwrap_or_default();
        self.hold_until(None, Why::RetryLater { host: host.clone(), reason }, Some(left));
        false
    }
}
