//! Plans host drains, service stops, and the stops of hosts that stand by.

use std::collections::BTreeSet;

use super::{HoldReason, ServicePlanner};
use crate::{
    HostId,
    fleet::{Fleet, HostService, Mutation, Obstacle, Step, since},
};

/// Plans the drains that cover several services of a host. Each host gets all the slots that it
/// needs, or none.
pub(super) fn drain_hosts(fleet: &Fleet, planners: &mut [ServicePlanner]) -> Vec<Mutation> {
    let hosts: BTreeSet<HostId> =
        planners.iter().flat_map(|planner| planner.joint_drains.clone()).collect();
    let mut mutations = Vec::new();
    for host in hosts {
        let services = fleet.awaiting_drain(&host);
        let mut affected: Vec<_> =
            planners.iter_mut().filter(|it| services.contains(&it.name)).collect();
        // Do not short-circuit, so that every service records its hold.
        let ready = affected
            .iter_mut()
            .map(|planner| planner.could_drain(&host))
            .filter(|is_ready| *is_ready)
            .count();
        if ready == affected.len() {
            for planner in affected {
                planner.reserve_capacity(None, &host, planner.budget.limit);
            }
            mutations.push(Mutation::ParkHost { host });
        }
    }
    mutations
}

impl ServicePlanner<'_> {
    /// Takes drained hosts out of service, or all hosts if the service is stopped.
    pub(super) fn maintain(&mut self) {
        let slots = self.budget.limit;
        for (host, host_service) in self.members() {
            if self.service.stopped().is_some() {
                if host_service.awaits_stop() && self.may_leave(host, host_service) {
                    self.steps.push(Step::Park { host: host.clone() });
                }
            } else if host_service.parked.is_none() || host_service.change.is_some() {
                // The host is not being drained, already has its slot, or must finish another
                // change first.
            } else if self.fleet.level >= since::MAINTENANCE
                && self.fleet.awaiting_drain(host).len() > 1
            {
                self.joint_drains.push(host.clone());
            } else if self.may_leave(host, host_service) && self.reserve_capacity(None, host, slots)
            {
                self.steps.push(Step::Park { host: host.clone() });
            }
        }
    }

    /// P27: stops the service on hosts without its data, and records a hold if the data is lost.
    pub(super) fn plan_standby_hosts(&mut self) {
        let Some(data_host) = self.service.data_host() else { return };
        let is_gone = self.members().all(|(_, it)| it.stands_by);
        if is_gone || (self.is_silent(data_host) && !self.changes_system(data_host)) {
            let obstacle = Obstacle::DataHostLost { host: data_host.clone(), is_gone };
            self.hold(None, HoldReason::Blocked { obstacle });
        }

        for (host, host_service) in self.members() {
            let must_stop = host_service.stands_by && host_service.awaits_stop();
            if must_stop && self.steps.is_empty() && self.may_leave(host, host_service) {
                self.steps.push(Step::Converge { host: host.clone() });
            }
        }
    }

    /// Whether the host could get a slot now. Reserves nothing.
    fn could_drain(&mut self, host: &HostId) -> bool {
        let Some(host_service) =
            self.host_service(host).filter(|host_service| host_service.change.is_none())
        else {
            return false;
        };
        let slots = self.budget.limit;
        self.may_leave(host, host_service)
            && (self.budget.check(host, host_service, slots).is_ok()
                || self.reserve_capacity(None, host, slots))
    }

    /// Whether the host is responsive and not in a retry backoff. Otherwise records a hold.
    pub(super) fn may_leave(&mut self, host: &HostId, host_service: &HostService) -> bool {
        // A host whose disk is ahead obeys no grant, and already has its hold.
        if host_service.claim().is_some() || !self.is_responsive(None, host) {
            return false;
        }
        let Some(left) = self.sightings.retry_in(self.name, host, self.now) else { return true };
        let reason = host_service.abandoned_reason.clone().unwrap_or_default();
        self.hold_until(None, HoldReason::RetryLater { host: host.clone(), reason }, Some(left));
        false
    }
}
