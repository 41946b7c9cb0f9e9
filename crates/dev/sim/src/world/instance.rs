//! Service instances. Each has its own keeper and balancer target.

use std::fmt;

use model::{
    ReleaseId,
    host::{Ledger, Observation, Side, merge_observations},
};

use super::{Keeper, Target, World};
use crate::{HostIndex, ServiceIndex};

/// The most instances of a service on one host: three on side A, and one on side B.
pub(crate) const MAX_INSTANCES: usize = 4;

/// Identifies one instance of a service on a host, whether or not its process is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instance {
    pub(crate) host: HostIndex,
    pub(crate) service: ServiceIndex,
    pub(crate) side: Side,
    pub(crate) index: u32,
}

impl Instance {
    /// The first instance of side A, which also runs migrations.
    pub(crate) fn first(host: HostIndex, service: ServiceIndex) -> Self {
        Self { host, service, side: Side::A, index: 0 }
    }

    pub(crate) fn both_sides(host: HostIndex, service: ServiceIndex) -> [Self; 2] {
        [Side::A, Side::B].map(|side| Self { host, service, side, index: 0 })
    }

    pub(crate) fn other_side(self) -> Self {
        Self { side: self.side.other(), index: 0, ..self }
    }

    fn array_index(self) -> usize {
        if self.side == Side::A { self.index as usize } else { MAX_INSTANCES - 1 }
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "h{} {}{:?}{}", self.host, self.service, self.side, self.index)
    }
}

impl World {
    pub(crate) fn keeper(&self, instance: Instance) -> &Keeper {
        &self.hosts[instance.host].keepers[instance.service][instance.array_index()]
    }

    pub(super) fn keeper_mut(&mut self, instance: Instance) -> &mut Keeper {
        &mut self.hosts[instance.host].keepers[instance.service][instance.array_index()]
    }

    pub(crate) fn target(&self, instance: Instance) -> &Target {
        &self.balancers[instance.service].targets[instance.host][instance.array_index()]
    }

    pub(super) fn target_mut(&mut self, instance: Instance) -> &mut Target {
        &mut self.balancers[instance.service].targets[instance.host][instance.array_index()]
    }

    /// The ledger on disk.
    pub(crate) fn ledger(&self, instance: Instance) -> &Ledger {
        &self.hosts[instance.host].disks[instance.service].ledger
    }

    /// The first instance of the side that serves, according to the ledger.
    pub(crate) fn front(&self, host: HostIndex, service: ServiceIndex) -> Instance {
        Instance { host, service, side: self.hosts[host].disks[service].ledger.front(), index: 0 }
    }

    /// All instances on the same side as `instance`.
    pub(crate) fn instances(&self, instance: Instance) -> impl Iterator<Item = Instance> + use<> {
        let count = if instance.side == Side::A {
            self.scenario.service(instance.service).instances
        } else {
            1
        };
        (0..count).map(move |index| Instance { index, ..instance })
    }

    /// Picks the target of a fault: any instance, or either side while both are in use.
    pub(super) fn pick_instance(&mut self, host: HostIndex, service: ServiceIndex) -> Instance {
        let front = self.front(host, service);
        let instances: Vec<_> = self.instances(front).collect();
        if instances.len() > 1 {
            return *self.rng.pick(&instances);
        }
        if self.ledger(front).other().is_some() && self.rng.one_in(2) {
            front.other_side()
        } else {
            front
        }
    }

    /// All instances on a host.
    pub(super) fn host_instances(&self, host: HostIndex) -> impl Iterator<Item = Instance> + use<> {
        let sides =
            (0..self.services.len()).flat_map(|service| Instance::both_sides(host, service));
        sides.flat_map(|side| self.instances(side)).collect::<Vec<_>>().into_iter()
    }

    /// Every process of a service, on any host.
    pub(crate) fn processes(
        &self,
        service: ServiceIndex,
    ) -> impl Iterator<Item = (Instance, &ReleaseId)> {
        let sides = (0..self.hosts.len()).flat_map(move |host| Instance::both_sides(host, service));
        sides
            .flat_map(|side| self.instances(side))
            .filter_map(|instance| Some((instance, &self.keeper(instance).process()?.release)))
    }

    /// The merged observation of the keepers of both sides.
    pub(super) fn observation(&self, instance: Instance) -> Observation {
        let [first, second] = Instance::both_sides(instance.host, instance.service).map(|side| {
            let all: Vec<_> =
                self.instances(side).map(|sibling| self.keeper(sibling).observation()).collect();
            merge_observations(&all, all.len())
        });
        first.with_side_b(second)
    }
}
