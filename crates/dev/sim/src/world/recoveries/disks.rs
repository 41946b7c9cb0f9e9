//! Hosts save checkpoints, and offer them to a new cluster when they enrol.

use std::collections::BTreeMap;

use model::{
    ClusterId, Incarnation, ServiceName,
    fleet::{Assignment, Checkpoint, Enrolment, Holdings, LEVEL_5},
};

use crate::{HostIndex, world::World};

#[derive(Default)]
pub(crate) struct CheckpointFile {
    cluster: Option<ClusterId>,
    services: BTreeMap<ServiceName, Checkpoint>,
}

impl World {
    pub(super) fn ledger_incarnation(&self, host: HostIndex) -> Option<Incarnation> {
        self.hosts[host].disks.iter().filter_map(|disk| disk.ledger.newest_incarnation()).max()
    }

    /// Adds what the host has on its disk to an enrolment.
    pub(in crate::world) fn add_disk(&mut self, host: HostIndex, enrolment: &mut Enrolment) {
        let node = &self.hosts[host];
        let is_new_cluster = node.checkpoints.cluster != Some(self.cluster());
        enrolment.ledger_incarnation = self.ledger_incarnation(host);
        for (service, (name, disk)) in self.services.iter().zip(&node.disks).enumerate() {
            if !self.is_declared(service) {
                enrolment.declares.remove(name);
                continue;
            }
            enrolment.migrated.extend(disk.ledger.migrated().map(|grant| (name.clone(), grant)));
            enrolment
                .migrated_before
                .insert(name.clone(), disk.ledger.migrated_before.clone().into());

            let saved = node.checkpoints.services.get(name).cloned();
            let mut holdings = Holdings::of_service(&disk.ledger, saved);
            holdings.batches.clone_from(&disk.batches);
            if is_new_cluster && !holdings.is_empty() {
                enrolment.holdings.insert(name.clone(), holdings);
            }
        }

        let Some(agent) = &mut self.hosts[host].agent else { return };
        let awaits_adoption = !enrolment.holdings.is_empty()
            && self.fleet.predecessors.is_empty()
            && agent.level < LEVEL_5;
        agent.awaited_level = awaits_adoption.then_some(LEVEL_5);
        if awaits_adoption {
            enrolment.declares.clear();
            enrolment.migrated.clear();
            enrolment.migrated_before.clear();
            enrolment.holdings.clear();
        }
    }

    pub(in crate::world) fn save_checkpoints(
        &mut self,
        host: HostIndex,
        assignment: &mut Assignment,
    ) {
        let cluster = Some(self.cluster());
        if self.hosts[host].disk_full > 0 {
            return;
        }
        self.delete_removed(host, assignment);

        let file = &mut self.hosts[host].checkpoints;
        if file.cluster != cluster {
            if assignment.services.is_empty() {
                return;
            }
            *file = CheckpointFile { cluster, services: BTreeMap::new() };
        }
        file.services.retain(|name, _| !assignment.removals.contains_key(name));
        for (name, checkpoint) in assignment.checkpoints() {
            if file.services.get(name).is_none_or(|saved| checkpoint.replaces(saved)) {
                file.services.insert(name.clone(), checkpoint);
            }
        }
        self.update_facts(|facts, world| facts.on_saved(world, host, assignment));
    }
}
