//! One instance or side of one service on one host: a keeper and a target.

use std::fmt;

use model::{
    ReleaseId,
    host::{Ledger, Observation, Side, merge_observations},
};

use super::{Keeper, Target, World};
use crate::{HostNo, ServiceNo};

/// Keepers and targets of a service on a host: up to three instances on side A, and one on side B.
pub(crate) const SPOTS: usize = 4;

/// Identifies a place where a process can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spot {
    pub(crate) host: HostNo,
    pub(crate) service: ServiceNo,
    pub(crate) side: Side,
    pub(crate) instance: u32,
}

impl Spot {
    /// Side A, which also runs migrations.
    pub(crate) fn first(host: HostNo, service: ServiceNo) -> Self {
        Self { host, service, side: Side::A, instance: 0 }
    }

    pub(crate) fn both(host: HostNo, service: ServiceNo) -> [Self; 2] {
        [Side::A, Side::B].map(|side| Self { host, service, side, instance: 0 })
    }

    pub(crate) fn other(self) -> Self {
        Self { side: self.side.other(), instance: 0, ..self }
    }

    fn index(self) -> usize {
        if self.side == Side::A { self.instance as usize } else { SPOTS - 1 }
    }
}

impl fmt::Display for Spot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "h{} {}{:?}{}", self.host, self.service, self.side, self.instance)
    }
}

impl World {
    pub(crate) fn keeper(&self, spot: Spot) -> &Keeper {
        &self.hosts[spot.host].keepers[spot.service][spot.index()]
    }

    pub(super) fn keeper_mut(&mut self, spot: Spot) -> &mut Keeper {
        &mut self.hosts[spot.host].keepers[spot.service][spot.index()]
    }

    pub(crate) fn target(&self, spot: Spot) -> &Target {
        &self.balancers[spot.service].targets[spot.host][spot.index()]
    }

    pub(super) fn target_mut(&mut self, spot: Spot) -> &mut Target {
        &mut self.balancers[spot.service].targets[spot.host][spot.index()]
    }

    /// The ledger on disk.
    pub(crate) fn ledger(&self, spot: Spot) -> &Ledger {
        &self.hosts[spot.host].disks[spot.service].ledger
    }

    /// The first instance of the side that the ledger has in front.
    pub(crate) fn front(&self, host: HostNo, service: ServiceNo) -> Spot {
        Spot { host, service, side: self.hosts[host].disks[service].ledger.front(), instance: 0 }
    }

    /// All instances on the side of `spot`.
    pub(crate) fn instances(&self, spot: Spot) -> impl Iterator<Item = Spot> + use<> {
        let count = if spot.side == Side::A { self.scenario.service(spot.service).instances } else { 1 };
        (0..count).map(move |instance| Spot { instance, ..spot })
    }

    /// The spot that a fault hits: any instance, or either side while both are in use.
    pub(super) fn pick_instance(&mut self, host: HostNo, service: ServiceNo) -> Spot {
        let front = self.front(host, service);
        let instances: Vec<_> = self.instances(front).collect();
        if instances.len() > 1 {
            return *self.rng.pick(&instances);
        }
        if self.ledger(front).other().is_some() && self.rng.one_in(2) { front.other() } else { front }
    }

    /// All spots of a host.
    pub(super) fn spots(&self, host: HostNo) -> impl Iterator<Item = Spot> + use<> {
        let sides = (0..self.services.len()).flat_map(|service| Spot::both(host, service));
        sides.flat_map(|side| self.instances(side)).collect::<Vec<_>>().into_iter()
    }

    /// Every process of a service, on any host.
    pub(crate) fn processes(&self, service: ServiceNo) -> impl Iterator<Item = (Spot, &ReleaseId)> {
        let sides = (0..self.hosts.len()).flat_map(move |host| Spot::both(host, service));
        sides
            .flat_map(|side| self.instances(side))
            .filter_map(|spot| Some((spot, &self.keeper(spot).process()?.release)))
    }

    /// The merged observation of the keepers of both sides.
    pub(super) fn observed(&self, spot: Spot) -> Observation {
        let [first, second] = Spot::both(spot.host, spot.service).map(|side| {
            let all: Vec<_> = self.instances(side).map(|one| self.keeper(one).observed()).collect();
            merge_observations(&all, all.len())
        });
        first.with(second)
    }
}
