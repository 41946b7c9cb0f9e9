//! The programs that run under the migration lock. Each gets its own fence, and a host runs it like
//! a migration.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Obstacle;
use crate::{
    HostId, Release,
    fleet::{
        EventKind, Halt, HaltedPhase, MigrationLock, MigrationState, Refusal, RolloutPhase,
        context::ServiceContext, stored_text,
    },
    policy::MigratePer,
};

const MAX_BACKUP_NAME_CHARS: usize = 200;

/// A program that runs under the migration lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// `bin/migrate`.
    #[default]
    Migrate,
    /// `bin/contract`.
    Contract,
    /// The host's `before_migrate`, followed by `bin/migrate`.
    BackupForMigrate,
    /// The host's `before_migrate`, followed by `bin/contract`.
    BackupForContract,
}

impl Task {
    #[must_use]
    pub fn is_backup(self) -> bool {
        matches!(self, Self::BackupForMigrate | Self::BackupForContract)
    }

    /// The floor that this task requires. For a backup, the floor of the program that follows it.
    #[must_use]
    pub fn floor(self, release: &Release) -> u32 {
        match self {
            Self::Migrate | Self::BackupForMigrate => release.tolerates(),
            Self::Contract | Self::BackupForContract => release.generation(),
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Migrate => "bin/migrate",
            Self::Contract => "bin/contract",
            Self::BackupForMigrate | Self::BackupForContract => "before_migrate",
        })
    }
}

impl ServiceContext<'_> {
    /// Gives `host` the lock for `task`, or first for its backup. Returns whether `task` itself was
    /// granted.
    pub(in crate::fleet) fn lock_for(
        &mut self,
        task: Task,
        host: &HostId,
        release: &Release,
        backed_up: bool,
    ) -> Result<bool, Refusal> {
        if !self.host(host)?.may_run_tasks(self.service) {
            let state = "standing by or drained".into();
            return Err(Refusal::HostNotFree { host: host.clone(), state });
        }

        let view = self.view();
        let backs_up = self.host(host)?.declaration.backs_up;
        view.check_task(task, release)?;
        self.check_no_system_change(host)?;
        let is_for_fleet = self.service.migrates_per(release) == MigratePer::Fleet;
        if let Some(service) =
            view.backup_service().filter(|_| is_for_fleet && !backs_up && !backed_up)
        {
            return Err(Obstacle::NoBackupHost { service: service.clone() }.into());
        }
        let host = host.clone();
        let release = release.clone();
        let fence = self.writer.fence();
        let mut lock = MigrationLock { host, fence, release, task, backed_up, floor_before: None };
        if backs_up && !backed_up {
            lock.task = if task == Task::Contract {
                Task::BackupForContract
            } else {
                Task::BackupForMigrate
            };
            self.emit_task(
                &lock,
                MigrationState::Running { host: lock.host.clone(), started: false },
            );
        } else {
            // Raise the floor at grant time, because a failed run may be partly applied.
            let backup = self.service.database().last_backup.clone().filter(|_| backed_up);
            lock.floor_before = self.raise_floor(task.floor(&lock.release), &lock.release, backup);
        }
        Ok(self.service.database.lock.insert(lock).task == task)
    }

    pub(in crate::fleet) fn emit_task(&mut self, lock: &MigrationLock, state: MigrationState) {
        let rollout = self
            .rollout_to(&lock.release.id)
            .filter(|_| lock.task == Task::BackupForMigrate)
            .map(|it| it.id);
        self.emit(
            rollout,
            Some(&lock.host),
            EventKind::Task { task: lock.task, release: lock.release.id.clone(), state },
        );
    }

    /// Records the result of the task whose lock was just released. `Never` means that the program
    /// was not started.
    pub(in crate::fleet) fn task_ended(
        &mut self,
        lock: &MigrationLock,
        state: MigrationState,
        output: &str,
    ) {
        let is_own_floor =
            self.service.database().floor.raised_by.as_ref() == Some(&lock.release.id);
        if let Some(floor) =
            lock.floor_before.as_ref().filter(|_| state == MigrationState::Never && is_own_floor)
        {
            self.set_floor(floor);
        }
        if lock.task == Task::Migrate {
            self.set_migration_state(&lock.release, &lock.host, state.clone());
            self.mark_unsettled(&lock.release.id);
            if state == MigrationState::Succeeded {
                // An operator who migrates again has dealt with the earlier attempts.
                self.for_self_and_partners(|context| context.service.database.unsettled.clear());
            }
            return self.record_result(Task::Migrate, &lock.release, &state);
        }
        self.emit_task(lock, state.clone());
        match state {
            _ if lock.task == Task::Contract => {
                self.record_result(Task::Contract, &lock.release, &state);
                self.set_contract_state(state);
            }
            // The contract was cancelled or replaced during its backup.
            _ if lock.task == Task::BackupForContract
                && self.service.contract().is_none_or(|it| {
                    it.release.id != lock.release.id || it.state != MigrationState::Never
                }) => {}
            MigrationState::Failed { reason, .. } | MigrationState::Unknown { reason, .. } => {
                self.backup_failed(lock, reason, output);
            }
            _ => self.backup_succeeded(lock, output),
        }
        self.start_staging_next();
    }

    fn backup_succeeded(&mut self, lock: &MigrationLock, output: &str) {
        let last_line = output.lines().map(str::trim).rfind(|line| !line.is_empty());
        let name: Option<String> =
            last_line.map(|line| line.chars().take(MAX_BACKUP_NAME_CHARS).collect());
        self.update_database(|database| database.last_backup.clone_from(&name));
        self.record_backup(lock, name);
        // If the grant is refused now, the planner retries later with a fresh backup.
        let _ = match lock.task {
            Task::BackupForContract => self.grant_contract(&lock.host, true),
            _ => self.grant_migration(&lock.host, &lock.release.id, true),
        };
    }

    /// A failed backup blocks the migration. Nothing was migrated, so the release is not
    /// quarantined.
    fn backup_failed(&mut self, lock: &MigrationLock, reason: String, output: &str) {
        let text = stored_text::backup_failure_text(&lock.host, &reason);
        let halt = Halt::BackupFailed { host: lock.host.clone(), reason };
        if lock.task == Task::BackupForContract {
            return self.set_contract_state(MigrationState::Failed {
                reason: format!("{text}; bin/contract did not start, so retry it"),
                tail: output.into(),
            });
        }
        let is_running =
            |phase: &RolloutPhase| matches!(phase, RolloutPhase::Migrating | RolloutPhase::Rolling);
        let Some(rollout) =
            self.rollout_to(&lock.release.id).filter(|it| is_running(&it.phase) && !it.is_undo())
        else {
            // A host that migrates outside a rollout retries after a pause.
            if let Ok(host_service) = self.host_mut(&lock.host) {
                (host_service.abandoned, host_service.abandoned_reason) =
                    (host_service.abandoned.saturating_add(1), Some(text));
            }
            return;
        };
        self.for_companions(rollout.id, |context, id| {
            if context.rollout(id).is_ok_and(|it| is_running(&it.phase)) {
                context.halt(id, HaltedPhase::Migrating, halt.clone());
                context.end_downtime(id);
            }
        });
    }
}
