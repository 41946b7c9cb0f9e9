//! Checks that an update or rollback takes at most `instances_at_once` instances of a host out of
//! service, and ends with all instances on one release. A rollback starts no further batch while an
//! instance that it has restored is down. `p04_order` checks the order of the steps for each
//! instance.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence,
    host::{ChangeStep, Instances},
};

use super::Verdict;
use crate::{
    HostIndex, ServiceIndex, SimTime,
    coverage::Exception,
    world::{Instance, World},
};

/// The time that an agent gets to learn of a process's exit, in milliseconds.
const EXIT_NOTICE_MS: u64 = 1_000;

#[derive(Default)]
pub(crate) struct Batches {
    /// The instances that a change took out of service, until they are back.
    out: BTreeMap<Instance, Fence>,
    /// Hosts to which the limit does not apply, because all their instances are down or must stop.
    /// The exemption ends with the change. Without a change, it ends when an instance serves
    /// again.
    exempt: BTreeSet<(HostIndex, ServiceIndex)>,
    /// The instances without a process, and since when.
    down: BTreeMap<Instance, SimTime>,
    /// The pending instances of each rollback, as last stored.
    pending: BTreeMap<(HostIndex, ServiceIndex), Instances>,
}

impl Batches {
    /// A process, a target or the ledger has changed.
    pub(crate) fn update(&mut self, world: &World, instance: Instance) {
        if world.is_instance_in_service(instance) {
            self.out.remove(&instance);
        }
        let change = world.ledger(instance).change.as_ref();
        let stops_all = change.is_some_and(|it| it.park || it.goal.is_none() || it.from.is_none());
        let all_down =
            world.instances(instance).all(|sibling| world.keeper(sibling).process().is_none());
        if stops_all || all_down {
            self.exempt.insert((instance.host, instance.service));
        } else if change.is_none()
            && world.instances(instance).any(|sibling| world.is_instance_in_service(sibling))
        {
            self.exempt.remove(&(instance.host, instance.service));
        }
        if world.keeper(instance).process().is_some() {
            self.down.remove(&instance);
        } else {
            self.down.entry(instance).or_insert(world.at);
        }
    }

    /// Called when the balancer reports an instance in service. A joining instance counts as back
    /// even if the report is stale and predates its drain. The user guide documents this
    /// limitation.
    pub(crate) fn on_reported_in_service(&mut self, world: &World, instance: Instance) {
        let Some(change) = &world.ledger(instance).change else { return };
        let rejoins =
            world.keeper(instance).process().is_some_and(|process| process.fence != change.fence);
        let predates_drain = world.at
            < world.target(instance).deregistered_at
                + world.balancers[instance.service].staleness_ms;
        if change.phase.step() == Some(ChangeStep::Joining)
            && self.out.contains_key(&instance)
            && (rejoins || world.exempts(Exception::StaleBalancer, predates_drain))
        {
            self.out.remove(&instance);
        }
    }

    /// A host has stored its ledger.
    pub(crate) fn on_ledger_stored(&mut self, world: &World, front: Instance) -> Verdict {
        self.update(world, front);
        let key = (front.host, front.service);
        let before = self.pending.remove(&key).unwrap_or_default();
        let rollback =
            world.ledger(front).change.as_ref().filter(|it| it.fallback && !it.phase.is_updating());
        let Some(batches) = rollback.and_then(|it| it.batches.as_ref()) else { return Ok(()) };
        self.pending.insert(key, batches.pending.clone());
        let mut dead = None;
        let mut starts_batch = false;
        for (number, sibling) in (0..).zip(world.instances(front)) {
            if batches.current.contains(&number) {
                starts_batch |= before.contains(&number) && world.is_instance_in_service(sibling);
            } else if !batches.pending.contains(&number) {
                dead = dead.or(self
                    .down
                    .get(&sibling)
                    .filter(|since| *since + EXIT_NOTICE_MS < world.at)
                    .map(|_| sibling));
            }
        }
        match dead.filter(|_| starts_batch) {
            Some(sibling) => Err((
                "batches",
                format!("the rollback takes another batch while {sibling} is down"),
            )),
            None => Ok(()),
        }
    }

    /// An instance is about to be deregistered or stopped.
    pub(crate) fn check_disruption(&mut self, world: &World, instance: Instance) -> Verdict {
        self.update(world, instance);
        let limit = world.scenario.service(instance.service).instances_at_once;
        let (Some(limit), Some(change)) = (limit, &world.ledger(instance).change) else {
            return Ok(());
        };
        if self.exempt.contains(&(instance.host, instance.service))
            || !world.is_instance_in_service(instance)
        {
            return Ok(());
        }
        self.out.insert(instance, change.fence);
        let out = world
            .instances(instance)
            .filter(|sibling| self.out.get(sibling) == Some(&change.fence))
            .count();
        if out > limit as usize {
            return Err((
                "batches",
                format!("taking {instance} out leaves {out} instances out; the limit is {limit}"),
            ));
        }
        Ok(())
    }

    /// A change has ended.
    pub(crate) fn check_change_end(&mut self, world: &World, front: Instance) -> Verdict {
        self.exempt.remove(&(front.host, front.service));
        self.update(world, front);
        let releases: BTreeSet<_> = world
            .instances(front)
            .filter_map(|sibling| Some(&world.keeper(sibling).process()?.release))
            .collect();
        if releases.len() > 1 {
            return Err((
                "batches",
                format!("a change has ended on {front}, and its instances run {releases:?}"),
            ));
        }
        Ok(())
    }
}
