//! An operator who moves a service's data, and restores it after the loss of its host.

use model::fleet::{Mutation, PhaseKind, Purpose, Request};

use super::World;
use crate::{HostIndex, ServiceIndex, coverage::Group};

const MAX_COPY_TIME_MS: u64 = 30_000;

impl World {
    pub(crate) fn count_data_case(&self, case: &'static str) {
        self.exceptions.borrow_mut().hit(Group::Data, case);
    }

    pub(super) fn drain_data_host(&mut self, service: ServiceIndex) {
        if let Some(host) = self.service_record(service).and_then(|it| it.data_host()).cloned() {
            self.send_request(service, Request::Drain { host });
        }
    }

    /// Copies the data, and then asks for the move, even if the service has not stopped.
    pub(super) fn move_data(&mut self, service: ServiceIndex, to: HostIndex) {
        let Some(to) = self.hosts.get(to).map(|host| host.name.clone()) else { return };
        let name = self.services[service].clone();
        let source = self.fleet.hosts_declaring(&name).find(|(_, it)| !it.stands_by);
        let fence = source
            .and_then(|(_, it)| it.change.as_ref())
            .filter(|it| it.purpose == Purpose::Park && it.phase == PhaseKind::Parked)
            .map(|it| it.fence);
        // The agent's copy waits for an idle ledger. Without a recorded release, only a slot shows
        // the fleet that the host is busy, and `locks break` can take that away.
        let is_unrecorded = source.is_some_and(|(host, it)| {
            let is_busy = |host: usize| !self.hosts[host].disks[service].ledger.is_idle();
            it.current.is_none() && self.host_number(host).is_some_and(is_busy)
        });
        self.check_invariants(|invariants, _| {
            invariants.data.fresh_copies.extend(fence.map(|fence| (service, fence)));
            Ok(())
        });

        let stopped_under = fence.map(|fence| (name.clone(), fence)).into_iter().collect();
        let request = Request::MoveData { services: [].into(), to, stopped_under };
        let mutation = Mutation::Request { service: name, by: self.caller(), request };
        let delay = self.rng.between(1, MAX_COPY_TIME_MS);
        if !is_unrecorded {
            self.send_as_client_later(delay, mutation, None);
        }
    }

    /// Restores the data on a living host, if a hold asks for that.
    pub(super) fn restore_lost_data(&mut self, service: ServiceIndex) {
        let mut holds = self.leaders.last().into_iter().flat_map(|leader| &leader.holds);
        if holds.any(|it| it.service == self.services[service] && it.why.name() == "data_host_lost")
            && let Some(to) = self.hosts.iter().position(|host| !host.terminated)
        {
            self.move_data(service, to);
        }
    }
}
