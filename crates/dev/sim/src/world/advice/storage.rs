//! The real database and its backups. Only restores, and migrations, contracts and backups that
//! really run, change them.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence, Release, ReleaseId, Revision,
    fleet::{Fleet, Task},
};

/// The content of the database, or of a backup.
#[derive(Debug, Clone, Default)]
pub(crate) struct Data {
    /// The oldest generation that still works.
    pub(crate) oldest: u32,
    /// The finished migrations, with their generations.
    pub(crate) migrated: BTreeMap<ReleaseId, u32>,
    pub(crate) contracted: BTreeSet<u32>,
    /// The migrations and contracts that have started but not finished, with their generations.
    pub(crate) half_done: BTreeSet<(Task, u32)>,
}

impl Data {
    pub(crate) fn generation(&self) -> u32 {
        self.migrated.values().copied().max().unwrap_or_default()
    }

    pub(crate) fn supports(&self, generation: u32) -> bool {
        (self.oldest..=self.generation()).contains(&generation)
    }

    pub(crate) fn fits(&self, release: &Release) -> bool {
        self.supports(release.generation())
            && (!release.migrates || self.migrated.contains_key(&release.id))
    }

    /// The content of a backup that the operator took outside deployinator. It is assumed to hold
    /// the state that the advised `schema set` describes.
    pub(super) fn rewound(&self, generation: u32, undo: &[ReleaseId]) -> Self {
        let mut data = self.clone();
        data.oldest = data.oldest.min(generation);
        data.migrated
            .retain(|id, step_generation| *step_generation <= generation && !undo.contains(id));
        data.contracted.retain(|step_generation| *step_generation <= generation);
        data.half_done.clear();
        data
    }
}

#[derive(Default)]
pub(crate) struct Storage {
    pub(crate) data: Data,
    /// A restore has begun, so nothing works with the database.
    pub(crate) is_restoring: bool,
    /// The releases that were built before the last restore.
    pub(crate) before_restore: BTreeSet<ReleaseId>,
    /// The backups that hosts have reported, by the revision of the report.
    pub(crate) backups: BTreeMap<Revision, Data>,
    /// The backups of states that a restore has discarded.
    pub(crate) abandoned: BTreeSet<Revision>,
    unreported: BTreeMap<Fence, Data>,
}

impl Storage {
    pub(super) fn record_start(&mut self, release: &Release, task: Task) {
        let oldest = match task {
            Task::Migrate => release.tolerates(),
            Task::Contract => release.generation(),
            Task::BackupForMigrate | Task::BackupForContract => return,
        };
        self.data.oldest = self.data.oldest.max(oldest);
        self.data.half_done.insert((task, release.generation()));
    }

    pub(crate) fn record_success(&mut self, release: &Release, task: Task, fence: Fence) {
        let generation = release.generation();
        // Migrations and contracts are cumulative: each also finishes the work of interrupted
        // earlier ones.
        self.data
            .half_done
            .retain(|(other, step_generation)| *other != task || generation < *step_generation);
        match task {
            Task::Migrate => _ = self.data.migrated.insert(release.id.clone(), generation),
            Task::Contract => _ = self.data.contracted.insert(generation),
            Task::BackupForMigrate | Task::BackupForContract => {
                self.unreported.insert(fence, self.data.clone());
            }
        }
    }

    /// Gives a backup the id under which a log entry has listed it.
    pub(crate) fn assign_backup_id(&mut self, before: &Fleet, after: &Fleet) {
        for (name, service) in &before.services {
            if let Some(lock) = service.migration_lock()
                && let Some(backup) = after.services[name].database().history.backups.last()
                && backup.id == after.revision
                && let Some(data) = self.unreported.remove(&lock.fence)
            {
                self.backups.insert(after.revision, data);
            }
        }
    }
}
