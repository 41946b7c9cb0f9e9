//! `instances_at_once`: a change keeps no more instances of a host out of service than that, in either direction, and ends with all of
//! them on one release. P4 checks the order of the steps for each instance.

use std::collections::{BTreeMap, BTreeSet};

use model::Fence;

use super::Verdict;
use crate::{
    HostNo, ServiceNo,
    world::{Spot, World},
};

/// The state of the check.
#[derive(Default)]
pub(crate) struct Batches {
    /// The instances that a change took out of service, until they are back.
    out: BTreeMap<Spot, Fence>,
    /// Hosts whose instances may change together, until their next change ends.
    exempt: BTreeSet<(HostNo, ServiceNo)>,
}

impl Batches {
    /// A process, a target or the ledger has changed.
    pub(crate) fn look(&mut self, world: &World, spot: Spot) {
        if world.is_spot_in_service(spot) {
            self.out.remove(&spot);
        }
        let change = world.ledger(spot).change.as_ref();
        let stops_all = change.is_some_and(|it| it.park || it.goal.is_none() || it.from.is_none());
        let all_down = world.instances(spot).all(|one| world.keeper(one).process().is_none());
        // A stale answer can show an instance in service that has only just left.
        let is_misled =
            0 < world.balancers[spot.service].stale && change.is_some_and(|it| !it.phase.is_going());
        if stops_all || all_down || is_misled {
            self.exempt.insert((spot.host, spot.service));
        }
    }

    /// An instance is about to be deregistered or stopped.
    pub(crate) fn disturbs(&mut self, world: &World, spot: Spot) -> Verdict {
        self.look(world, spot);
        let limit = world.scenario.service(spot.service).instances_at_once;
        let (Some(limit), Some(change)) = (limit, &world.ledger(spot).change) else { return Ok(()) };
        if self.exempt.contains(&(spot.host, spot.service)) || !world.is_spot_in_service(spot) {
            return Ok(());
        }
        self.out.insert(spot, change.fence);
        let out = world.instances(spot).filter(|one| self.out.get(one) == Some(&change.fence)).count();
        if (limit as usize) < out {
            return Err((
                "batches",
                format!("{spot} is taken out, and {out} instances are out then, of {limit}"),
            ));
        }
        Ok(())
    }

    /// A change has ended.
    pub(crate) fn ends(&mut self, world: &World, front: Spot) -> Verdict {
        self.exempt.remove(&(front.host, front.service));
        self.look(world, front);
        let releases: BTreeSet<_> =
            world.instances(front).filter_map(|one| Some(&world.keeper(one).process()?.release)).collect();
        if 1 < releases.len() {
            return Err((
                "batches",
                format!("a change has ended on {front}, and its instances run {releases:?}"),
            ));
        }
        Ok(())
    }
}
