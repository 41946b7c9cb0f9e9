//! P27 data: an exclusive service never runs twice, programs start only on the machine that has the
//! data, and a move loses no write.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence, ReleaseId,
    definition::DataMode,
    fleet::{Mutation, Request},
};

use super::{AppliedEntry, Verdict};
use crate::{
    HostIndex, ServiceIndex,
    coverage::{EXCEPTIONS, Group, Names},
    world::{Instance, World},
};

pub(crate) const NAMES: Names = &[
    (Group::Data, &["move", "restore", "freed", "exclusive start"]),
    (Group::Exception, EXCEPTIONS),
];

#[derive(Default)]
pub(crate) struct Data {
    /// The state directory that really has each service's data.
    disks: BTreeMap<ServiceIndex, String>,
    /// The copies since which no program has started, by the fence of their drain.
    pub(crate) fresh_copies: BTreeSet<(ServiceIndex, Fence)>,
}

fn mode(world: &World, service: ServiceIndex, release: &ReleaseId) -> Option<DataMode> {
    world.release_spec(service, release).release().data_mode(&world.services[service])
}

impl Data {
    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        self.disks.retain(|number, _| {
            let name = &world.services[*number];
            let service = &applied.after.services[name];
            let completed = service.last_completed();
            let is_freed = service.data_host().is_none()
                && completed.is_none_or(|it| it.data_mode(name) == Some(DataMode::PerHost));
            if is_freed {
                world.count_data_case("freed");
            }
            !is_freed
        });

        let Some(Request::MoveData { to, stopped_under, .. }) = applied.request() else {
            return Ok(());
        };
        let Mutation::Request { service: name, .. } = applied.mutation else { return Ok(()) };
        let service = world.service_number(name).expect("the service should exist");
        let old = self.disks.insert(service, applied.after.hosts[to].state.clone());
        let is_restore = applied.before.present().all(|(_, it)| Some(&it.state) != old.as_ref());
        world.count_data_case(if is_restore { "restore" } else { "move" });

        let is_outdated =
            stopped_under.values().any(|it| !self.fresh_copies.contains(&(service, *it)));
        let is_writing = world.processes(service).next().is_some();
        if !is_restore && (is_outdated || is_writing) {
            return Err(("P27", format!("the move of {name} to {to} loses writes")));
        }
        Ok(())
    }

    /// Checks the start of the service, a task or a job.
    pub(crate) fn check_host(
        &mut self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        release: &ReleaseId,
    ) -> Verdict {
        if !world.scenario.has_data || world.recoveries.has_gap {
            return Ok(());
        }
        self.fresh_copies.retain(|(other, _)| *other != service);

        let disk = &world.hosts[host].state;
        if matches!(mode(world, service, release), Some(DataMode::Exclusive | DataMode::OneHost)) {
            self.disks.entry(service).or_insert_with(|| disk.clone());
        }
        match self.disks.get(&service) {
            Some(other) if other != disk => {
                Err(("P27", format!("{release} starts on h{host}, but the data is in the {other}")))
            }
            _ => Ok(()),
        }
    }
}

/// Checks the start of the service or of its migration.
pub(crate) fn check_alone(world: &World, instance: Instance, release: &ReleaseId) -> Verdict {
    if !world.scenario.has_data {
        return Ok(());
    }
    let is_exclusive = |id| mode(world, instance.service, id) == Some(DataMode::Exclusive);
    if is_exclusive(release) {
        world.count_data_case("exclusive start");
    }
    for (other, running) in world.processes(instance.service) {
        if other.host == instance.host && (is_exclusive(release) || is_exclusive(running)) {
            return Err(("P27", format!("{release} starts beside {running} on h{}", other.host)));
        }
    }
    Ok(())
}
