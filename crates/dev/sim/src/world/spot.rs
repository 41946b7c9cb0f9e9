//! One side of one service on one host: a keeper and a target.

use std::fmt;

use model::host::{Ledger, Observation, Side};

use super::{Keeper, Target, World};
use crate::{HostNo, ServiceNo};

/// Where a process can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spot {
    pub(crate) host: HostNo,
    pub(crate) service: ServiceNo,
    pub(crate) side: Side,
}

impl Spot {
    /// Side A, which also runs migrations.
    pub(crate) fn first(host: HostNo, service: ServiceNo) -> Self {
        Self { host, service, side: Side::A }
    }

    pub(crate) fn both(host: HostNo, service: ServiceNo) -> [Self; 2] {
        [Side::A, Side::B].map(|side| Self { host, service, side })
    }

    pub(crate) fn other(self) -> Self {
        Self { side: self.side.other(), ..self }
    }
}

impl fmt::Display for Spot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "h{} {}{:?}", self.host, self.service, self.side)
    }
}

impl World {
    pub(crate) fn keeper(&self, spot: Spot) -> &Keeper {
        &self.hosts[spot.host].keepers[spot.service][spot.side as usize]
    }

    pub(super) fn keeper_mut(&mut self, spot: Spot) -> &mut Keeper {
        &mut self.hosts[spot.host].keepers[spot.service][spot.side as usize]
    }

    pub(crate) fn target(&self, spot: Spot) -> &Target {
        &self.balancers[spot.service].targets[spot.host][spot.side as usize]
    }

    pub(super) fn target_mut(&mut self, spot: Spot) -> &mut Target {
        &mut self.balancers[spot.service].targets[spot.host][spot.side as usize]
    }

    /// The ledger on disk.
    pub(crate) fn ledger(&self, spot: Spot) -> &Ledger {
        &self.hosts[spot.host].disks[spot.service].ledger
    }

    /// The side that the ledger has in front.
    pub(crate) fn front(&self, host: HostNo, service: ServiceNo) -> Spot {
        Spot { host, service, side: self.hosts[host].disks[service].ledger.front() }
    }

    /// The side that a fault hits: either one, while both are in use.
    pub(super) fn hit(&mut self, host: HostNo, service: ServiceNo) -> Spot {
        let front = self.front(host, service);
        if self.ledger(front).other().is_some() && self.chance.one_in(2) { front.other() } else { front }
    }

    /// All spots of a host.
    pub(super) fn spots(&self, host: HostNo) -> impl Iterator<Item = Spot> + use<> {
        (0..self.services.len()).flat_map(move |service| Spot::both(host, service))
    }

    /// What the agent learns when it asks the keepers of both sides.
    pub(super) fn observed(&self, spot: Spot) -> Observation {
        let [first, second] = &self.hosts[spot.host].keepers[spot.service];
        first.observed().with(second.observed())
    }
}
