//! Decides which holds need a person: those that no deadline and no work in progress will end.
//!
//! A hold that only waits for another rollout or service does not need a person. If the other
//! rollout is blocked, only its own hold is flagged, so that one cause raises one alert.

use std::time::Duration;

use super::{Hold, HoldReason, ServicePlanner, SystemWait};
use crate::{
    HostId, Policy, ReleaseId, ServiceName,
    fleet::{
        Availability, HostService, MissingSecrets, Obstacle, PartState, PhaseKind, Rollout,
        RolloutPhase, Service, stored_reason::StoredReason,
    },
};

/// Abandoned updates are retried without limit. After this many in a row, the cause is unlikely to
/// be transient.
const PERSISTENT_FAILURES: u32 = 5;

impl Hold {
    /// Whether the host has been joining the balancer for more than twice its deadline, which also
    /// needs a person. This can happen because a host suspends that deadline while its target
    /// group is unused. The caller takes `phase` and `elapsed` from the host's status report,
    /// which the planner does not see.
    #[must_use]
    pub fn is_stalled(&self, policy: &Policy, phase: PhaseKind, elapsed: Duration) -> bool {
        matches!(self.why, HoldReason::Changing { .. })
            && !self.service.is_system()
            && phase == PhaseKind::Joining
            && policy.deadlines.join.saturating_mul(2) < elapsed
    }
}

impl ServicePlanner<'_> {
    /// Takes the holds of the finished plan, with `needs_person` set.
    pub(super) fn take_holds(&mut self) -> Vec<(Hold, Option<Duration>)> {
        let mut holds = std::mem::take(&mut self.holds);
        holds.retain(|(hold, _)| hold.why != HoldReason::NoHosts || !self.expects_host(hold));
        for (hold, ends_in) in &mut holds {
            hold.needs_person = self.needs_person(&hold.why, ends_in.is_some());
        }
        holds
    }

    /// Whether a host is on its way back, and will take up the work that has none.
    fn expects_host(&self, hold: &Hold) -> bool {
        hold.rollout == self.service.active_id()
            && self.service.active().is_none_or(Rollout::accepts_joiners)
            && self.members().any(|(host, it)| {
                (it.is_included() || it.is_transferring()) && !self.is_stranded(host, it)
            })
    }

    fn needs_person(&self, why: &HoldReason, has_deadline: bool) -> bool {
        match why {
            HoldReason::ConfigurationDiffers { .. }
            | HoldReason::ContractFailed { .. }
            | HoldReason::Halted { .. }
            | HoldReason::HostFailed { .. }
            | HoldReason::SchemaMismatch { .. }
            | HoldReason::Stopped { .. }
            | HoldReason::MigrationFailed { .. }
            | HoldReason::MigrationUnknown { .. }
            | HoldReason::MigratorSilent { .. }
            | HoldReason::NoHosts
            | HoldReason::DiskAhead { .. }
            | HoldReason::NoRevertPath { .. }
            | HoldReason::Paused { .. }
            | HoldReason::Unsigned { .. } => true,
            HoldReason::LeaderLearning
            | HoldReason::Migrating { .. }
            | HoldReason::Queued { .. }
            | HoldReason::Retiring { .. }
            | HoldReason::RunningTask { .. }
            | HoldReason::WaveSoak { .. } => false,
            HoldReason::HostStuck { host, .. } => !self.awaits_takeover(host),
            HoldReason::HostSilent { .. } => !has_deadline,
            HoldReason::Staging { error, .. } => error
                .as_ref()
                .is_some_and(|error| !has_deadline || StoredReason(error).lacks_program()),
            HoldReason::Secrets { missing: MissingSecrets::FetchFailed(_), .. } => !has_deadline,
            HoldReason::Secrets { missing, .. } => *missing != MissingSecrets::Fetching,
            HoldReason::RetryLater { host, .. } => self.keeps_failing(host),
            // Each retry passes through these phases. Keep the flag set during them, so that an
            // alert's timer is not reset.
            HoldReason::Changing { host, phase } => {
                matches!(phase, PhaseKind::Granted | PhaseKind::Draining | PhaseKind::Aborting)
                    && self.keeps_failing(host)
            }
            HoldReason::NoFreeSlot { limit, holders, .. } => {
                self.stays_full(self.name, holders.iter().map(|(host, _)| host), *limit)
            }
            HoldReason::BudgetSpent { out, limit } => {
                self.stays_full(self.name, out.iter().map(|(host, _)| host), *limit)
            }
            HoldReason::Blocked { obstacle } => self.obstacle_needs_person(obstacle),
            HoldReason::Gate { wait } => wait.needs_person(),
            HoldReason::System { wait } => self.system_needs_person(wait),
        }
    }

    fn obstacle_needs_person(&self, obstacle: &Obstacle) -> bool {
        match obstacle {
            Obstacle::BelowFloor { .. }
            | Obstacle::Restored { .. }
            | Obstacle::MayBeBroken { .. }
            | Obstacle::ContractDue { .. }
            | Obstacle::NoBackupHost { .. } => true,
            Obstacle::DataHostLost { host, is_gone } => *is_gone || self.is_missing(host),
            Obstacle::Probation { has_failed, .. } => *has_failed,
            Obstacle::OtherService { .. }
            | Obstacle::JobRunning { .. }
            | Obstacle::DiskAhead { .. } => false,
            Obstacle::JobHostSilent { host, .. } | Obstacle::JobsUnreported { host, .. } => {
                self.is_missing(host)
            }
            Obstacle::OldRelease { host, service, release } => {
                self.keeps_release(service, host, release)
            }
            // A deadlock: the contract waits for this service's hosts, whose rollout waits for the
            // contract.
            Obstacle::ContractPending { generation, .. }
                if self.keeps_generation_below(*generation) =>
            {
                true
            }
            Obstacle::ContractPending { service, .. } => {
                self.fleet.services.get(service).is_some_and(|service| {
                    let due_in = service
                        .contract()
                        .and_then(|contract| contract.due_in(&service.policy, contract.waited));
                    due_in.is_none() || service.stopped().is_some()
                })
            }
        }
    }

    fn keeps_generation_below(&self, generation: u32) -> bool {
        self.members().any(|(host, host_service)| {
            host_service.current.as_ref().is_some_and(|it| {
                it.generation() < generation && self.keeps_release(self.name, host, &it.id)
            })
        })
    }

    fn system_needs_person(&self, wait: &SystemWait) -> bool {
        match wait {
            SystemWait::Away(_)
            | SystemWait::Changing(_)
            | SystemWait::ServicesFirst(_)
            | SystemWait::SystemFirst(_) => false,
            SystemWait::ServiceCapacity { service, out } => {
                self.stays_full(service, out.iter(), self.fleet.max_unavailable(service))
            }
            SystemWait::VoterNeeded(_) => self
                .sightings
                .voters()
                .iter()
                .any(|voter| self.is_missing(voter) || !self.fleet.hosts.contains_key(voter)),
        }
    }

    fn awaits_takeover(&self, host: &HostId) -> bool {
        let mut open =
            [self.service.active(), self.service.next().filter(|_| self.view.may_stage_next())]
                .into_iter()
                .flatten();
        self.host_service(host).is_some_and(|host_service| {
            open.any(|it| {
                it.has_host(host)
                    && it.takes_over(host_service)
                    && !it.is_done_with(host)
                    && !self.view.is_gated(it)
            })
        })
    }

    fn keeps_failing(&self, host: &HostId) -> bool {
        self.host_service(host)
            .is_some_and(|host_service| host_service.abandoned >= PERSISTENT_FAILURES)
    }

    /// Whether at least `limit` of these hosts will still be unavailable after all healthy changes
    /// have finished.
    fn stays_full<'h>(
        &self,
        name: &ServiceName,
        hosts: impl Iterator<Item = &'h HostId>,
        limit: u32,
    ) -> bool {
        limit as usize <= hosts.filter(|host| self.stays_out(name, host)).count()
    }

    fn stays_out(&self, name: &ServiceName, host: &HostId) -> bool {
        let Some((service, host_service)) = self.service_on(name, host) else { return false };
        if self.is_stranded(host, host_service) {
            return self.is_missing(host) || name != self.name || !self.awaits_takeover(host);
        }
        if let Some(change) = &host_service.change {
            return change.phase == PhaseKind::Parked
                && !host_service.is_transferring()
                && host_service.is_drained_or_stopped(service);
        }
        // A balancer that cannot be read usually recovers by itself.
        let unverified = self.sightings.unverified.get(name);
        if !host_service.is_out() && unverified.is_some_and(|hosts| hosts.contains(host)) {
            return false;
        }
        let is_granted_now =
            name == self.name && self.budget.holders.iter().any(|(holder, _)| holder == host);
        // An unavailable host needs no budget, so its wave can still update and possibly repair it.
        let is_in_wave = service
            .active()
            .and_then(|active| active.parts.get(host))
            .is_some_and(|part| part.state == PartState::Pending && part.wave.is_some());
        !(is_granted_now || (is_in_wave && host_service.availability == Availability::Out))
    }

    /// Whether the host will keep running `release` unless an operator intervenes.
    fn keeps_release(&self, name: &ServiceName, host: &HostId, release: &ReleaseId) -> bool {
        let Some((service, host_service)) = self.service_on(name, host) else { return false };
        if self.is_stranded(host, host_service) {
            return true;
        }
        if host_service.change.is_some()
            || host_service.current_id() != Some(release)
            || host_service.is_drained_or_stopped(service)
        {
            return false;
        }
        match service.active() {
            Some(active) if active.downtime.requested && !active.downtime.irreversible => {
                // The downtime may itself be waiting for the work that this host blocks.
                let view = self.fleet.view(name, service);
                // A pending contract delays the stop, even if the push has inherited a downtime.
                let contracted =
                    active.target.as_ref().map_or(Ok(()), |it| view.check_contracted(it));
                match view.check_stop(active).and(contracted) {
                    Err(Obstacle::OtherService { service: first }) => {
                        first == *self.name
                            && name != self.name
                            && self.service.migration_lock().is_none()
                    }
                    stop => {
                        matches!(
                            stop,
                            Err(Obstacle::OldRelease { .. } | Obstacle::ContractPending { .. })
                        )
                    }
                }
            }
            Some(active) if active.has_host(host) => {
                // Without downtime, hosts change only after the migration that this hold blocks.
                active.phase == RolloutPhase::Migrating
                    || active.target.as_ref().is_some_and(|target| target.id == *release)
            }
            _ => {
                // A release that has failed on a host is not retried there.
                let has_failed = |id: &ReleaseId| {
                    host_service.failed.as_ref().is_some_and(|(failed, _)| failed == id)
                };
                // Possible deadlock: stuck hosts keep the slots that this host needs, and wait for
                // a rollout that this host's old release blocks.
                let stuck = self
                    .fleet
                    .hosts_declaring(name)
                    .filter(|(_, it)| it.is_stuck() && it.counts_toward_capacity());
                host_service.excluded.is_some()
                    || service.is_mixed()
                    || (host_service.counts_toward_capacity()
                        && self.fleet.max_unavailable(name) as usize <= stuck.count())
                    || service
                        .last_completed()
                        .is_none_or(|wanted| wanted.id == *release || has_failed(&wanted.id))
            }
        }
    }

    /// Whether the host is stuck, or silent for longer than a reboot in a system change explains.
    fn is_stranded(&self, host: &HostId, host_service: &HostService) -> bool {
        host_service.is_stuck() || self.is_missing(host)
    }

    /// Whether the host is silent for a reason other than a reboot during a system change.
    fn is_missing(&self, host: &HostId) -> bool {
        let system = self.fleet.hosts.get(host).and_then(|record| record.system());
        self.is_silent(host)
            && system
                .and_then(|system| self.time_until_lost(host, system))
                .is_none_or(|left| left.is_zero())
    }

    fn service_on(&self, name: &ServiceName, host: &HostId) -> Option<(&Service, &HostService)> {
        Some((self.fleet.services.get(name)?, self.fleet.hosts.get(host)?.services.get(name)?))
    }
}
