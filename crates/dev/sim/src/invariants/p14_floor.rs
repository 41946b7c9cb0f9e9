//! P14 floor: once a migration or contract has started, no release that is incompatible with it
//! runs.
//!
//! The check tracks the real database, not the fleet's record. Only restores, and migrations and
//! contracts that really start, change the database.

use model::{
    Fence, Release, ReleaseId, Revision,
    fleet::{Request, Task},
};

use super::{AppliedEntry, Verdict};
use crate::world::{Instance, World};

#[derive(Default)]
pub(crate) struct Floor {
    /// The oldest generation that works on the database.
    oldest: u32,
    restored: Revision,
}

impl Floor {
    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        if let Some(Request::RecordRestore { .. }) = applied.request() {
            self.oldest = world.storage.data.oldest;
            self.restored = applied.after.revision;
        }
        if let Some(Request::SetSchema { generation, .. }) = applied.request() {
            self.oldest = self.oldest.min(*generation);
            self.restored = applied.after.revision;
        }
    }

    pub(crate) fn on_task_start(&mut self, release: &Release, fence: Fence, task: Task) {
        // Ignore a task that was granted before the last restore. The operator must have broken its
        // lock, and so has declared its host dead.
        let Some(schema) = release.schema.filter(|_| self.restored < fence.revision) else {
            return;
        };
        self.oldest = self.oldest.max(match task {
            Task::Migrate => schema.tolerates,
            Task::Contract => schema.generation,
            Task::BackupForMigrate | Task::BackupForContract => 0,
        });
    }

    pub(crate) fn check_running(
        &self,
        world: &World,
        instance: Instance,
        release: &ReleaseId,
    ) -> Verdict {
        let generation =
            world.release_spec(instance.service, release).schema.unwrap_or_default().generation;
        if generation < self.oldest {
            return Err((
                "P14",
                format!(
                    "{instance} runs {release} of generation {generation}, but the database needs {}",
                    self.oldest
                ),
            ));
        }
        Ok(())
    }
}
