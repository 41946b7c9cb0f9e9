//! Hosts save checkpoints, and offer them to a new cluster when they enrol.

use model::{
    Incarnation,
    fleet::{Assignment, Checkpoints, Enrolment, Holdings, Mutation, Report, since},
};

use crate::{
    HostIndex, ServiceIndex,
    world::{Origin, SimEvent, World},
};

const SAVE_RETRY_MS: u64 = 5000;

impl World {
    pub(super) fn ledger_incarnation(&self, host: HostIndex) -> Option<Incarnation> {
        self.hosts[host].disks.iter().filter_map(|disk| disk.ledger.newest_incarnation()).max()
    }

    /// The fleet level that a new cluster needs to adopt the host's checkpoints.
    pub(super) fn adoption_level(&self, host: HostIndex) -> u32 {
        self.hosts[host].checkpoints.level.max(since::ADOPTION)
    }

    fn holdings(
        &self,
        host: HostIndex,
        service: ServiceIndex,
        checkpoints: &Checkpoints,
    ) -> Holdings {
        let disk = &self.hosts[host].disks[service];
        let saved = checkpoints.services.get(&self.services[service]).cloned();
        Holdings { batches: disk.batches.clone(), ..Holdings::of_service(&disk.ledger, saved) }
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

            let holdings = self.holdings(host, service, &node.checkpoints);
            if is_new_cluster && !holdings.is_empty() {
                enrolment.holdings.insert(name.clone(), holdings);
            }
        }

        let mut saved = node.checkpoints.clone();
        let is_deleted = self.recoveries.removal.is_for_other_application;
        saved.list_kept_folders(|_| if is_deleted { Vec::new() } else { vec!["data".into()] });
        enrolment.kept_data = saved.kept_data;

        let level = self.adoption_level(host);
        let Some(agent) = &mut self.hosts[host].agent else { return };
        let awaits_adoption = !enrolment.holdings.is_empty()
            && self.fleet.predecessors.is_empty()
            && agent.level < level;
        agent.awaited_level = awaits_adoption.then_some(level);
        if awaits_adoption {
            enrolment.declares.clear();
            enrolment.migrated.clear();
            enrolment.migrated_before.clear();
            enrolment.holdings.clear();
        }
    }

    /// An agent repeats a failed save, even if the log has no new entry.
    pub(in crate::world) fn retry_checkpoints(&mut self, host: HostIndex) {
        let agent = self.hosts[host].agent.as_ref();
        if agent.is_some_and(|agent| agent.unsaved.is_some()) {
            self.schedule(SAVE_RETRY_MS, SimEvent::DeliverState { host });
        }
    }

    /// Saves the assignment's checkpoints, and takes out the services whose disk is ahead.
    pub(in crate::world) fn save_checkpoints(
        &mut self,
        host: HostIndex,
        assignment: &mut Assignment,
    ) {
        let cluster = self.cluster();
        let node = &mut self.hosts[host];
        let Some(agent) = &mut node.agent else { return };
        let mut checkpoints = match agent.unsaved.take() {
            Some(unsaved) => unsaved,
            None if node.disk_full > 0 => node.checkpoints.clone(),
            None => std::mem::take(&mut node.checkpoints),
        };

        for name in checkpoints.receive(&cluster, assignment) {
            let Some(service) = self.service_number(&name) else { continue };
            let report = Report::Disk(self.holdings(host, service, &checkpoints).into());
            let mutation =
                Mutation::Report { host: self.hosts[host].name.clone(), service: name, report };
            self.submit(host, Origin::Detached, mutation);
        }

        let node = &mut self.hosts[host];
        if node.disk_full == 0 {
            node.checkpoints = checkpoints;
            self.delete_removed(host, assignment);
            self.update_facts(|facts, world| facts.on_saved(world, host, assignment));
        } else if let Some(agent) = &mut node.agent {
            agent.unsaved = Some(checkpoints);
        }
    }
}
