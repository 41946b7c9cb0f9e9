//! Records a database's backups, failed programs and due contracts, from fleet level 4 on.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Floor, Task};
use crate::{
    HostId, Release, ReleaseId, Revision, ServiceName,
    fleet::{MigrationLock, MigrationState, Service, View, context::ServiceContext, since},
    policy::MigratePer,
    time::WallTime,
};

/// The number of backups to list per database.
pub const BACKUPS_KEPT: usize = 20;

/// The facts about a database that a recovery needs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct History {
    /// Oldest first.
    pub backups: Vec<Arc<Backup>>,
    pub unfinished: Unfinished,
    /// Set once a host has `before_migrate`. Cleared when a push migrates despite the warning that
    /// the hook is missing.
    pub expects_backups: bool,
    /// The listed backup that was restored last, unless a backup was taken or the schema was set
    /// since.
    pub restored: Option<Revision>,
}

/// Schema changes that have begun, but not ended.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Unfinished {
    /// Programs that may have left the database half changed. Each stays listed until a program of
    /// the same kind, and of the same or a later generation, succeeds.
    pub failed: Vec<Program>,
    /// Contracts that must run before a later generation, even if a rollback has cancelled their
    /// schedule.
    pub contracts: Vec<Program>,
}

/// A release's `bin/migrate` or `bin/contract`.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[error("{task} of {release}")]
pub struct Program {
    pub generation: u32,
    pub task: Task,
    pub service: ServiceName,
    pub release: ReleaseId,
}

/// A successful run of `before_migrate`, and the state of the database at that time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backup {
    /// The revision that recorded the backup.
    pub id: Revision,
    /// The last line of the hook's output.
    pub name: Option<String>,
    pub host: HostId,
    pub at: WallTime,
    /// The program that the backup was taken for.
    pub before: Program,
    /// The newest generation that works with the backup.
    pub generation: u32,
    pub floor: Floor,
    pub contracted: u32,
    pub unfinished: Unfinished,
    /// No release is known to work with this backup. It was taken after a downtime migration
    /// without `[schema]`, and before that migration's rollout completed.
    pub is_unproven: bool,
    /// An earlier state was restored since, so this backup lacks all writes after that restore.
    pub is_abandoned: bool,
    /// The migrations that this backup contains, but that the restore of an earlier state has
    /// undone.
    pub undone: BTreeSet<ReleaseId>,
}

impl Backup {
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        !self.unfinished.failed.is_empty()
    }

    fn is_usable(&self) -> bool {
        !self.is_unproven && !self.is_abandoned
    }
}

impl History {
    fn add(&mut self, backup: Arc<Backup>) {
        self.backups.push(backup);
        self.expects_backups = true;
        if self.backups.len() > BACKUPS_KEPT {
            // Evict the oldest backup, unless it is the last good one, as it may be after a series
            // of failed fixes.
            let last_good = self.backups.iter().rposition(|it| it.is_usable() && !it.is_damaged());
            self.backups.remove(usize::from(last_good == Some(0)));
        }
    }

    /// Combines the histories of services that turn out to share a database.
    pub(super) fn merged(&self, other: &Self) -> Self {
        let mut sides = [self.clone(), other.clone()];
        sides.sort_by_key(|side| side.backups.last().map(|backup| backup.id));
        let [older, mut merged] = sides;
        merged.expects_backups |= older.expects_backups;
        older
            .unfinished
            .failed
            .iter()
            .for_each(|program| add_once(&mut merged.unfinished.failed, program));
        older
            .unfinished
            .contracts
            .iter()
            .for_each(|program| add_once(&mut merged.unfinished.contracts, program));
        merged
    }
}

fn add_once(programs: &mut Vec<Program>, new: &Program) {
    if programs
        .iter()
        .all(|existing| (existing.task, existing.generation) != (new.task, new.generation))
    {
        programs.push(new.clone());
        programs.sort();
    }
}

impl Service {
    /// The backups that `release` works with, oldest first.
    pub(super) fn backups_for(&self, release: &Release) -> impl Iterator<Item = &Arc<Backup>> {
        self.database().history.backups.iter().filter(|backup| {
            let has_migration =
                !self.will_migrate(release) && !self.needs_migration_after(release, backup.id);
            backup.is_usable()
                && (backup.floor.generation..=backup.generation).contains(&release.generation())
                && (has_migration || backup.undone.contains(&release.id))
        })
    }

    /// The newest backup that `release` works with. A damaged one is chosen only if no other fits.
    #[must_use]
    pub fn backup_for(&self, release: &Release) -> Option<&Arc<Backup>> {
        self.backups_for(release).max_by_key(|backup| (!backup.is_damaged(), backup.id))
    }

    /// Whether the release may depend on a migration that succeeded after `since`. A release
    /// without `bin/migrate` may depend on any migration that ran before the release was first
    /// pushed.
    pub(super) fn needs_migration_after(&self, release: &Release, since: Revision) -> bool {
        let mut later = self.migrations().iter().filter(|(_, migrations)| {
            since < migrations.ended && migrations.fleet == MigrationState::Succeeded
        });
        if release.migrates {
            return later.any(|(id, _)| *id == release.id);
        }
        let is_release =
            |other: &Option<Release>| other.as_ref().is_some_and(|other| other.id == release.id);
        let first =
            self.rollouts().values().find(|it| is_release(&it.target) || is_release(&it.before));
        first.filter(|first| !is_release(&first.before)).is_some_and(|first| {
            later.any(|(_, migrations)| {
                migrations.ended.0 < first.id.0 && migrations.generation <= release.generation()
            })
        })
    }
}

impl View<'_> {
    /// The newest generation that is known to work with the database.
    pub(crate) fn generation(&self) -> u32 {
        let floor = Some(&self.service.database().floor).filter(|floor| floor.raised_by.is_none());
        let migrated = self
            .service
            .migrations()
            .values()
            .filter(|migrations| migrations.fleet == MigrationState::Succeeded);
        let completed = self.database_services().flat_map(|(_, service)| {
            service.completed().iter().filter(|release| !service.is_migration_undone(release))
        });
        let generations = migrated
            .map(|migrations| migrations.generation)
            .chain(completed.map(Release::generation));
        generations.chain(floor.map(|floor| floor.generation)).max().unwrap_or_default()
    }

    /// A due contract that would never run if the database moved on to `release`.
    pub(crate) fn skipped_contract(&self, release: &Release) -> Option<&Program> {
        let database = self.service.database();
        database.history.unfinished.contracts.iter().find(|due| {
            (database.floor.generation..release.generation()).contains(&due.generation)
                && self.generation() <= due.generation
        })
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn update_history(&mut self, update: impl Fn(&mut History)) {
        if self.level >= since::DATABASE_HISTORY {
            self.update_database(|database| update(&mut database.history));
        }
    }

    fn program(&self, task: Task, release: &Release) -> Program {
        Program {
            generation: release.generation(),
            task,
            service: self.name.clone(),
            release: release.id.clone(),
        }
    }

    pub(super) fn record_backup(&mut self, lock: &MigrationLock, name: Option<String>) {
        if self.service.migrates_per(&lock.release) == MigratePer::Host {
            return;
        }
        let view = self.view();
        let database = self.service.database();
        let task =
            if lock.task == Task::BackupForContract { Task::Contract } else { Task::Migrate };
        let backup = Arc::new(Backup {
            id: self.writer.revision,
            name,
            host: lock.host.clone(),
            at: self.writer.at,
            before: self.program(task, &lock.release),
            generation: view.generation(),
            floor: database.floor.clone(),
            contracted: database.contracted,
            unfinished: database.history.unfinished.clone(),
            is_unproven: view.database_services().any(|(_, service)| service.is_irreversible()),
            is_abandoned: false,
            undone: BTreeSet::new(),
        });
        self.update_history(|history| {
            history.add(backup.clone());
            history.restored = None;
        });
    }

    /// Records the effect that a migration or contract has had on the database.
    pub(in crate::fleet) fn record_result(
        &mut self,
        task: Task,
        release: &Release,
        state: &MigrationState,
    ) {
        if self.level < since::DATABASE_HISTORY
            || self.service.migrates_per(release) == MigratePer::Host
        {
            return;
        }
        let program = self.program(task, release);
        match state {
            MigrationState::Failed { .. } | MigrationState::Unknown { .. } => {
                self.update_history(|history| add_once(&mut history.unfinished.failed, &program));
            }
            MigrationState::Succeeded => self.update_history(|history| {
                history
                    .unfinished
                    .failed
                    .retain(|failed| failed.task != task || program.generation < failed.generation);
            }),
            _ => return,
        }
        if task != Task::Migrate {
            return;
        }
        self.for_self_and_partners(|context| {
            if let Some(migrations) = context.service.database.migrations.get_mut(&release.id) {
                Arc::make_mut(migrations).ended = context.writer.revision;
            }
        });
        if *state == MigrationState::Succeeded {
            self.for_self_and_partners(|context| context.service.catch_up_with(release));
            self.record_due_contract(release);
        }
    }

    /// Records that the database has reached the release's generation, so that its contract is due.
    pub(in crate::fleet) fn record_due_contract(&mut self, release: &Release) {
        if release.has_contract() && self.service.database().contracted < release.generation() {
            let program = self.program(Task::Contract, release);
            self.update_history(|history| {
                history.unfinished.contracts.retain(|due| due.generation != program.generation);
                add_once(&mut history.unfinished.contracts, &program);
            });
        }
    }

    /// Derives the due contracts from the completed releases.
    pub(in crate::fleet) fn derive_due_contracts(&mut self) {
        let generation = self.view().generation();
        let fits =
            |it: &&Release| it.generation() == generation && !self.service.is_migration_undone(it);
        if let Some(release) = self.service.completed().iter().rfind(fits).cloned() {
            self.record_due_contract(&release);
        }
    }
}
