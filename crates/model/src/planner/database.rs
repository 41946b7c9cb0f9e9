//! Plans downtime and contracts, and chooses among hosts and services for the migration lock.

use std::time::Duration;

use super::{HoldReason, ServicePlanner};
use crate::{
    HostId, Release, ServiceName,
    fleet::{
        Contract, MigrationState, Obstacle, PhaseKind, Rollout, RolloutPhase, Step, Task, Timer,
        since,
    },
    policy::MigratePer,
};

/// How often a contract's elapsed wait is committed. The wait takes hours, so losing this much on
/// failover is harmless.
const CONTRACT_CHECKPOINT: Duration = Duration::from_secs(60);

impl ServicePlanner<'_> {
    /// In the current wave, replaces a host that waits for capacity with a stopped or stuck host
    /// from outside the wave. The latter counts against `max_unavailable` until it is updated,
    /// so the wave would otherwise never end.
    pub(super) fn swap_in_stopped(&mut self, rollout: &Rollout) {
        let Some(replaces) = self.next.hosts.last().filter(|_| !self.name.is_system()) else {
            return;
        };
        let has_budget = self
            .host_service(replaces)
            .is_none_or(|host_service| self.budget.check(replaces, host_service, u32::MAX).is_ok());
        let will_free_slot = |phase| !matches!(phase, PhaseKind::Parked | PhaseKind::Stuck);
        if self.budget.holders.iter().any(|(_, phase)| will_free_slot(*phase)) {
            return;
        }
        let stopped = self.members().find(|(host, host_service)| {
            (!has_budget || host_service.is_stuck())
                && rollout.may_swap_in(host, host_service)
                && self.sightings.has_reported(host)
                && !self.is_silent(host)
        });
        if let Some((host, _)) = stopped.filter(|_| self.fleet.level >= since::DATABASES) {
            self.steps.push(Step::SwapIn {
                rollout: rollout.id,
                host: host.clone(),
                replaces: replaces.clone(),
            });
        }
    }

    /// Returns whether the check passed. Otherwise records the obstacle as a hold.
    pub(super) fn is_unblocked(
        &mut self,
        rollout: Option<&Rollout>,
        checked: Result<(), Obstacle>,
    ) -> bool {
        checked.map_err(|obstacle| self.hold(rollout, HoldReason::Blocked { obstacle })).is_ok()
    }

    /// Stops all hosts for a rollout with downtime. Returns whether they have stopped.
    pub(super) fn stop_all(&mut self, rollout: &Rollout, target: &Release) -> bool {
        let Err(running) = self.view.check_stopped() else { return true };
        if self.service.awaits_verdict(target)
            && let Obstacle::OldRelease { host, .. } = &running
        {
            return self.migrate_on(Some(rollout), host, target);
        }
        if !self.is_unblocked(Some(rollout), self.view.check_stop(rollout))
            || !self.may_stop_hosts(rollout)
        {
            return false;
        }
        for (host, host_service) in self.members() {
            if host_service.awaits_stop()
                && !self.is_silent(host)
                && self.may_leave(host, host_service)
            {
                self.steps.push(Step::StopHost { rollout: rollout.id, host: host.clone() });
            }
        }
        // A host that is stopping already has its own hold.
        let is_stopping = |host| {
            self.host_service(host).is_some_and(|host_service| self.is_changing(host_service))
        };
        if !matches!(&running, Obstacle::OldRelease { host, .. } if is_stopping(host))
            && self.steps.is_empty()
        {
            self.hold(Some(rollout), HoldReason::Blocked { obstacle: running });
        }
        false
    }

    /// Whether the downtime may stop hosts. A new leader must first learn which hosts are silent,
    /// and system changes must finish, because they would prolong the downtime.
    fn may_stop_hosts(&mut self, rollout: &Rollout) -> bool {
        let companions = self.view.companions(rollout);
        let hosts = companions
            .iter()
            .flat_map(|it| self.fleet.hosts_declaring(&it.service))
            .map(|(host, _)| host);
        let hosts: Vec<&HostId> = hosts.collect();
        if !rollout.downtime.stopped
            && !hosts.iter().all(|host| self.is_free_of_system(Some(rollout), host))
        {
            return false;
        }
        let left =
            self.sightings.first_report_wait(hosts, self.now).filter(|_| !rollout.downtime.stopped);
        if left.is_some() {
            self.hold_until(None, HoldReason::LeaderLearning, left);
        }
        left.is_none()
    }

    fn backup_service(&self) -> Option<&ServiceName> {
        *self.backup_service.get_or_init(|| self.view.backup_service())
    }

    /// Fails for a host without `before_migrate` if other hosts have it.
    pub(super) fn check_backs_up(&self, host: &HostId, release: &Release) -> Result<(), Obstacle> {
        let is_exempt = self.service.migrates_per(release) == MigratePer::Host
            || self.host_service(host).is_some_and(|it| it.declaration.backs_up);
        match self.backup_service() {
            Some(service) if !is_exempt => Err(Obstacle::NoBackupHost { service: service.clone() }),
            _ => Ok(()),
        }
    }

    /// Chooses the host that runs the migration for `host`: `host` itself, unless only another host
    /// can make the backup.
    pub(super) fn migrator_for(&self, host: &HostId, release: &Release) -> HostId {
        if self.check_backs_up(host, release).is_ok() {
            return host.clone();
        }
        let mut eligible = self
            .members()
            .filter(|(_, it)| it.declaration.backs_up && it.excluded.is_none() && !it.stands_by);
        eligible.find(|(other, _)| !self.is_silent(other)).map_or(host, |(other, _)| other).clone()
    }

    /// In a push to several services, checks that this service is the one to run the migration.
    /// That is the push's first service or, if a backup is required, the first service that can
    /// make it.
    pub(super) fn check_migrator(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        let is_eligible = |it: &&Rollout| {
            it.phase == RolloutPhase::Migrating
                && (self.backup_service().is_none() || self.view.can_back_up(it))
        };
        match self.view.joint_members(rollout).find(is_eligible) {
            Some(first) if first.service != *self.name => {
                Err(Obstacle::OtherService { service: first.service.clone() })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn plan_contract(&mut self) {
        let Some(contract) = self.service.contract() else { return };
        let lock = self.service.migration_lock();
        match &contract.state {
            state @ (MigrationState::Failed { reason, .. }
            | MigrationState::Unknown { reason, .. }) => {
                let release = contract.release.id.clone();
                let reason = format!("{state}: {reason}");
                self.hold(None, HoldReason::ContractFailed { release, reason });
            }
            _ if let Some(lock) = lock
                .filter(|lock| matches!(lock.task, Task::Contract | Task::BackupForContract)) =>
            {
                self.hold(None, self.why_locked(&lock.host));
            }
            _ if self.is_due(contract) && lock.is_none() && self.service.stopped().is_none() => {
                self.grant_contract(&contract.release);
            }
            _ => (),
        }
    }

    fn is_due(&mut self, contract: &Contract) -> bool {
        let waited = self.sightings.elapsed(self.name, contract.rollout, Timer::Contract, self.now);
        let Some(left) = contract.due_in(&self.service.policy, waited) else { return false };
        let uncommitted = waited.saturating_sub(contract.waited);
        let is_committed_as_due =
            contract.due_in(&self.service.policy, contract.waited) == Some(Duration::ZERO);
        if !is_committed_as_due && (left.is_zero() || uncommitted >= CONTRACT_CHECKPOINT) {
            let elapsed_ms =
                u64::try_from(waited.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
            self.steps.push(Step::Elapsed {
                rollout: contract.rollout,
                timer: Timer::Contract,
                elapsed_ms,
            });
        } else if !left.is_zero() {
            self.wake_in(left.min(CONTRACT_CHECKPOINT.saturating_sub(uncommitted)));
        }
        left.is_zero()
    }

    fn grant_contract(&mut self, release: &Release) {
        let is_taken = self.steps.iter().any(|step| matches!(step, Step::GrantMigration { .. }));
        if is_taken {
            return;
        }
        // Continue even if a gate holds the contract, so that an operator sees any other obstacles,
        // and can remove them before the gate's window opens.
        let is_held = self.is_contract_held();
        if !self.is_unblocked(None, self.view.check_task(Task::Contract, release)) {
            return;
        }
        let included = self
            .members()
            .filter(|(_, it)| it.excluded.is_none() && it.may_run_tasks(self.service));
        let best = included.min_by_key(|(host, host_service)| {
            let is_unavailable = self.changes_system(host)
                || self.is_silent(host)
                || !self.sightings.has_reported(host);
            (
                self.check_backs_up(host, release).is_err(),
                is_unavailable,
                !self.is_staged(host, release),
                host_service.abandoned,
            )
        });
        let Some((host, host_service)) = best else { return self.hold(None, HoldReason::NoHosts) };
        if !self.is_unblocked(None, self.check_backs_up(host, release))
            || !self.may_leave(host, host_service)
        {
            return;
        }
        if !self.is_staged(host, release) {
            self.hold(None, self.why_not_staged(host, release));
        } else if !is_held {
            self.steps.push(Step::GrantContract { host: host.clone() });
        }
    }
}
