//! Weighs the hosts' reports on a push that is on probation.

use std::time::Duration;

use super::ServicePlanner;
use crate::{
    Release, ServiceName,
    fleet::{LateFailure, Step, Timer},
};

/// Status reports do not wake the planner.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader watches at most this much of the probation again.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);

impl ServicePlanner<'_> {
    pub(super) fn plan_probation(&mut self) {
        let Some((push, probation)) = self.service.running_probation() else { return };
        let (Some(release), [first, ..]) = (&push.target, push.services()) else { return };
        if first != self.name {
            return;
        }
        self.wake_in(CHECK_INTERVAL);

        // A new or stalled leader decides nothing until each host has reported or is silent.
        let mut members = push.services().iter().flat_map(|name| self.index.members(name));
        if members.any(|(host, _)| self.sightings.awaits_report(host, self.now)) {
            return;
        }
        if let Some(failure) = push.services().iter().find_map(|it| self.late_failure(it, release))
        {
            return self.steps.push(Step::FailProbation { rollout: push.id, failure });
        }

        let watched = self.sightings.elapsed(self.name, push.id, Timer::Probation, self.now);
        if watched
            >= self.view.probation_length(push).min(probation.watched() + CHECKPOINT_INTERVAL)
        {
            let elapsed_ms = u64::try_from(watched.as_millis()).unwrap_or(u64::MAX);
            self.steps.push(Step::Elapsed {
                rollout: push.id,
                timer: Timer::Probation,
                elapsed_ms,
            });
        }
    }

    /// The evidence, if the release fails on more than half of the service's hosts.
    fn late_failure(&self, name: &ServiceName, release: &Release) -> Option<LateFailure> {
        let service = self.fleet.services.get(name)?;
        if service.policy.probation.is_zero() {
            return None;
        }

        let mut hosts = 0;
        let mut symptoms = Vec::new();
        for (host, host_service) in self.index.members(name) {
            let is_witness = host_service.current_id() == Some(&release.id)
                && host_service.excluded.is_none()
                && !host_service.is_drained_or_stopped(service)
                && !self.is_silent(host)
                && !self.changes_system(host);
            if is_witness {
                hosts += 1;
                symptoms.extend(self.sightings.symptom(name, host, &release.id));
            }
        }

        if symptoms.len() * 2 <= hosts {
            return None;
        }
        let failing_hosts = symptoms.len();
        Some(LateFailure { service: name.clone(), symptom: symptoms[0], failing_hosts, hosts })
    }
}
