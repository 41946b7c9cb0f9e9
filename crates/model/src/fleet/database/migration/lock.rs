//! The migration lock: permission for one host to run a release's `bin/migrate`.
//!
//! The lock is part of the replicated state, and every voter runs this code on each log entry.
//!
//! 1. Once the release is staged, the leader's planner picks a host (`planner/migrating.rs`).
//! 2. `grant_migration` gives that host the lock with a *fence*, a number that only grows.
//! 3. The host writes the grant to its disk (`host/migration.rs`), and asks the service's
//!    parent process, its *keeper*, to start the program. The keeper starts it once per fence.
//! 4. The host reports the start, and then the end. `migration_ended` frees the lock.
//! 5. After a success, hosts may get the upgrade lock for the release. A failure quarantines the
//!    release. If the result is unknown, the rollout halts until an operator gives a verdict.
//!
//! Guarantees:
//! - P2: a migration that has started is never started again, unless an operator decides so.
//! - P5: the lock does not expire, because a silent holder may still be migrating. Only the
//!   holder's report, its termination or removal, or `locks break` frees the lock. Without a
//!   report, the result is unknown.
//!
//! Limits:
//! - Breaking the lock does not stop a program that still runs.
//! - The host stops a program at `deadlines.migrate`. Its result is then unknown too.
//! - If the policy migrates per host, each host runs the migration once, one after the other.
//! - The same lock covers `bin/contract`, which also runs once, and the backup before either
//!   program, which may run twice.

use std::sync::Arc;

use crate::{
    Fence, HostId, Release, ReleaseId, RolloutId,
    fleet::{
        Advance, EventKind, MigrationEnd, MigrationLock, MigrationState, Migrations, Operator,
        Refusal, Rejection, Reply, RolloutPhase, Service, Task, context::ServiceContext,
    },
};

impl ServiceContext<'_> {
    /// Gives `host` the migration lock for `release`, if the lock is free and the migration was
    /// never started. `backed_up` says that the host has just made the backup that comes first.
    pub(in crate::fleet) fn grant_migration(
        &mut self,
        host: &HostId,
        release: &ReleaseId,
        backed_up: bool,
    ) -> Result<(), Refusal> {
        self.check_not_stopped()?;
        let (release, rollout) = self.migratable(release)?;
        let refuse =
            |reason: String| Refusal::MigrationLocked { release: release.id.clone(), reason };
        if self.service.quarantine().contains_key(&release.id) {
            return Err(refuse("it is quarantined".into()));
        }
        if let Some(lock) = self.service.migration_lock() {
            return Err(refuse(format!("{} has the lock", lock.host)));
        }

        let host_service = self.host(host)?;
        if host_service.excluded.is_some() {
            return Err(Refusal::HostNotFree { host: host.clone(), state: "excluded".into() });
        }
        if !self.service.is_staged(host, host_service, &release) {
            return Err(Refusal::NotStaged { host: host.clone(), release: release.id.clone() });
        }
        match self.service.migration(&release, host) {
            MigrationState::Never => (),
            state => return Err(refuse(format!("it is {}", state.label()))),
        }

        // If a new host migrates the completed release during a restart, the restart's start gates
        // do not apply.
        let is_gated =
            !self.is_last_completed(&release.id) || self.service.is_migration_undone(&release);
        let starting = if is_gated { rollout } else { None };
        if let Some(id) = starting {
            self.check_gates(id, Advance::Start)?;
        }
        if let Some(freeze) =
            starting.and_then(|id| self.view().migration_freeze(self.rollout(id).ok()?))
        {
            return Err(freeze.refusal());
        }

        // This takes the lock. If a backup is due first, the host gets the lock for the backup, and
        // the backup's success calls this function again.
        let is_granted = self.lock_for(Task::Migrate, host, &release, backed_up)?;
        if let Some(id) = starting {
            self.mark_started(id);
        }
        if !is_granted {
            return Ok(());
        }

        self.commit_downtime(&release);
        self.accept_missing_backup(&release.id);
        let per = self.service.policy.migrate;
        let migrations = self.service.database.migrations.entry(release.id.clone());
        let migrations =
            migrations.or_insert_with(|| Arc::new(Migrations::for_release(&release, per)));
        let state = MigrationState::Running { host: host.clone(), started: false };
        Arc::make_mut(migrations).set(host, state.clone());
        self.emit(rollout, Some(host), EventKind::Migration { release: release.id, state });
        Ok(())
    }

    /// Frees the lock and records the result. A report from another host, or with another fence, is
    /// refused.
    pub(in crate::fleet) fn migration_ended(
        &mut self,
        host: &HostId,
        fence: Fence,
        end: &MigrationEnd,
        output: &Arc<str>,
    ) -> Result<(), Refusal> {
        let lock = self.lock_of(host, fence)?.clone();
        let started = self.service.has_started(&lock);
        self.service.database.lock = None;
        let tail = output.clone();

        let state = match end {
            // The host has reported both started and not started, so the result is unknown and
            // needs an operator's verdict.
            MigrationEnd::NotStarted { reason } if started => {
                MigrationState::Unknown { host: host.clone(), reason: reason.clone(), tail }
            }
            MigrationEnd::NotStarted { reason } if lock.task.is_backup() => {
                MigrationState::Failed { reason: reason.clone(), tail }
            }
            MigrationEnd::Succeeded => MigrationState::Succeeded,
            MigrationEnd::Failed { reason } => {
                MigrationState::Failed { reason: reason.clone(), tail }
            }
            MigrationEnd::Unknown { reason } => {
                MigrationState::Unknown { host: host.clone(), reason: reason.clone(), tail }
            }
            MigrationEnd::NotStarted { reason } => {
                // The attempt counts toward the host's backoff. Otherwise the planner would retry a
                // host that cannot start the program in a tight loop.
                let host_service = self.host_mut(host)?;
                host_service.abandoned = host_service.abandoned.saturating_add(1);
                host_service.abandoned_reason = Some(reason.clone());
                MigrationState::Never
            }
        };
        self.task_ended(&lock, state, output);
        Ok(())
    }

    /// Looks up a release that may be migrated now: the active rollout's target, or the last
    /// completed release.
    fn migratable(&self, id: &ReleaseId) -> Result<(Release, Option<RolloutId>), Refusal> {
        let active = self.service.active().filter(|active| {
            let phase = matches!(active.phase, RolloutPhase::Migrating | RolloutPhase::Rolling);
            phase && active.paused.is_none()
        });
        let target = active.and_then(|active| Some((active.target.clone()?, Some(active.id))));
        let completed = self.service.last_completed().map(|release| (release.clone(), None));
        let found =
            [target, completed].into_iter().flatten().find(|(release, _)| release.id == *id);
        found.ok_or(Refusal::NoRollout)
    }

    /// Records the holder's report that its program has started.
    pub(in crate::fleet) fn migration_started(
        &mut self,
        host: &HostId,
        fence: Fence,
    ) -> Result<(), Refusal> {
        let lock = self.lock_of(host, fence)?.clone();
        let release = lock.release.id.clone();
        let state = MigrationState::Running { host: host.clone(), started: true };
        if lock.task != Task::Migrate {
            if lock.task == Task::Contract {
                self.set_contract_state(state.clone());
            }
            self.emit_task(&lock, state);
            return Ok(());
        }
        if let Some(migrations) = self.service.database.migrations.get_mut(&release) {
            if *migrations.state_for(host) == state {
                return Ok(());
            }
            Arc::make_mut(migrations).set(host, state.clone());
        }
        let rollout = self.rollout_to(&release).map(|rollout| rollout.id);
        self.emit(rollout, Some(host), EventKind::Migration { release, state });
        Ok(())
    }

    /// Frees the lock at an operator's request. The migration's result becomes unknown, and a
    /// backup counts as failed.
    pub(in crate::fleet) fn break_migration_lock(
        &mut self,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let lock = self.service.database.lock.take();
        let lock = lock.ok_or(Rejection::NoMigrationLock)?;
        let name = format!("migration lock of {} (fence {})", lock.host, lock.fence);
        self.emit(None, Some(&lock.host), EventKind::LockBroken { lock: name, by: by.clone() });
        let reason = "the lock of its host was broken".to_owned();
        let state = MigrationState::Unknown { host: lock.host.clone(), reason, tail: "".into() };
        self.task_ended(&lock, state, "");
        Ok(Reply::Done)
    }

    /// Frees the lock of a host that has left the service. The migration's result becomes unknown,
    /// and a backup counts as failed.
    pub(in crate::fleet) fn free_migration_lock_of(&mut self, host: &HostId) {
        if let Some(lock) = self.service.database.lock.take_if(|lock| lock.host == *host) {
            let reason = "its host departed while it had the migration lock".to_owned();
            let state = MigrationState::Unknown { host: host.clone(), reason, tail: "".into() };
            self.task_ended(&lock, state, "");
        }
    }

    /// The lock, if `host` holds it under this fence.
    fn lock_of(&self, host: &HostId, fence: Fence) -> Result<&MigrationLock, Refusal> {
        let lock = self.service.migration_lock();
        let actual =
            lock.map_or("free".to_owned(), |lock| format!("{} at fence {}", lock.host, lock.fence));
        lock.filter(|lock| lock.host == *host && lock.fence == fence).ok_or_else(|| {
            Refusal::Outdated {
                assumed: format!("the migration lock is with {host} at fence {fence}"),
                actual,
            }
        })
    }
}

impl Service {
    /// Whether the lock's holder has reported that its program started. The start of a backup is
    /// not recorded, because a backup may run twice.
    pub(in crate::fleet) fn has_started(&self, lock: &MigrationLock) -> bool {
        let state = match lock.task {
            Task::Migrate => self
                .migrations()
                .get(&lock.release.id)
                .map(|migrations| migrations.state_for(&lock.host)),
            Task::Contract => self.contract().map(|contract| &contract.state),
            Task::BackupForMigrate | Task::BackupForContract => None,
        };
        matches!(state, Some(MigrationState::Running { started: true, .. }))
    }
}
