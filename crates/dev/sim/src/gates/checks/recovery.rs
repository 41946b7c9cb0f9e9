//! Carries the checks' record across the loss of a log.

use model::fleet::{Fleet, PartState, Service};

use super::{Gates, Record, lineage::ReleaseHistory};

impl Gates {
    pub(crate) fn on_copy(&mut self, fleet: &Fleet) {
        let current = self.record.clone();
        // A host may use its grant in the part of the log that the copy lacks.
        for rollout in fleet.services.values().filter_map(Service::active) {
            if rollout.parts.values().any(|part| part.state == PartState::Changing) {
                self.mark_started(fleet, rollout);
                self.record.entry(&rollout.service, rollout.id).awaits_wave = false;
            }
        }
        self.copy = std::mem::replace(&mut self.record, current);
    }

    pub(crate) fn on_new_cluster(&mut self, fleet: &Fleet, has_copy: bool) {
        self.record = if has_copy { self.copy.clone() } else { Record::default() };
        self.adopt(fleet);
    }

    /// Takes the freeze and the releases that hosts have brought. P25 compares those with the disks.
    pub(crate) fn adopt(&mut self, fleet: &Fleet) {
        self.record.is_frozen = fleet.freeze().is_some();
        for (name, service) in &fleet.services {
            self.record.histories.insert(name.clone(), ReleaseHistory::adopted(service));
            for id in service.rollouts().keys() {
                self.record.entry(name, *id);
            }
        }
    }
}
