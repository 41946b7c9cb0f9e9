//! Hangs, outages, and the health in status reports. Without `--probation`, nothing here has an
//! effect.

use std::collections::BTreeSet;

use model::{
    ReleaseId,
    host::{Sighting, Symptom},
};

use super::{Instance, SimEvent, World};
use crate::{
    HostIndex, ServiceIndex, SimTime,
    coverage::Group,
    scenario::{Defect, Millis, Outage},
};

/// Shorter than a keeper's restart delay, so that the checks see each restart.
pub(crate) const SAMPLE_INTERVAL_MS: u64 = 500;

#[derive(Default)]
pub(crate) struct OutageState {
    /// The latest outage, and its end.
    latest: Option<(Outage, SimTime)>,
    /// The releases that had a process during an outage.
    pub(crate) affected: BTreeSet<(ServiceIndex, ReleaseId)>,
}

impl World {
    /// The current outage, and its end.
    pub(super) fn current_outage(&self) -> Option<(Outage, SimTime)> {
        self.outage.latest.filter(|(_, until)| self.at < *until)
    }

    pub(super) fn begin_outage(&mut self, outage: Outage, length: Millis) {
        if self.current_outage().is_some() {
            return;
        }

        self.outage.latest = Some((outage, self.at + length.ms()));
        for host in 0..self.hosts.len() {
            for instance in self.host_instances(host) {
                self.apply_outage(instance);
            }
        }
    }

    /// Breaks the instance's process, if there is an outage.
    pub(super) fn apply_outage(&mut self, instance: Instance) {
        let Some((outage, until)) = self.current_outage() else { return };
        let Some(process) = self.keeper(instance).process().cloned() else { return };
        self.outage.affected.insert((instance.service, process.release));

        let pid = process.pid;
        if outage == Outage::Crashes {
            self.schedule(20, SimEvent::Exit { instance, pid });
        } else if process.healthy {
            self.set_health(instance, pid, false);
            self.schedule_at(until, SimEvent::Health { instance, pid, healthy: true });
        }
    }

    /// Whether the instance's process runs, but answers nothing.
    pub(crate) fn hangs(&self, instance: Instance) -> bool {
        let Some(process) = self.keeper(instance).process().filter(|it| !it.healthy) else {
            return false;
        };
        match (self.current_outage(), self.defect(instance, &process.release)) {
            (Some((Outage::Hangs, _)), _) => true,
            (_, Some(Defect::FailsLate { symptom: Symptom::Hang, after, .. })) => {
                self.at >= process.started + after.ms()
            }
            _ => false,
        }
    }

    /// The host's status report on each service.
    pub(super) fn service_sightings(&self, host: HostIndex) -> Vec<Sighting> {
        if !self.scenario.has_probation {
            return Vec::new();
        }

        let node = &self.hosts[host];
        let machines = node.agent.iter().flat_map(|agent| &agent.machines);
        machines.map(|machine| machine.host.sighting(node.clock.read(self.at))).collect()
    }

    pub(super) fn sample_symptoms(&mut self) {
        self.check_invariants(|invariants, world| invariants.probations.on_sample(world));
        self.schedule(SAMPLE_INTERVAL_MS, SimEvent::SampleSymptoms);
    }

    pub(crate) fn count_probation_case(&self, name: &'static str) {
        self.exceptions.borrow_mut().hit(Group::Probation, name);
    }
}
