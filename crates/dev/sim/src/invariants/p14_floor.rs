//! P14 floor: no process of a release runs after a migration or contract that it does not survive has started.
//!
//! This is the state of the database itself. Only programs that really start, and restores, change it.

use model::{
    Fence, Release, ReleaseId, Revision,
    fleet::{Request, Task},
};

use super::{Applied, Verdict};
use crate::world::{Instance, World};

#[derive(Default)]
pub(crate) struct Floor {
    /// The oldest generation that works on the database.
    oldest: u32,
    restored: Revision,
}

impl Floor {
    pub(crate) fn on_entry(&mut self, world: &World, applied: &Applied<'_>) {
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
        // A grant outlives a restore only if the operator broke its lock, which says that its holder is dead.
        let Some(schema) = release.schema.filter(|_| self.restored < fence.revision) else { return };
        self.oldest = self.oldest.max(match task {
            Task::Migrate => schema.tolerates,
            Task::Contract => schema.generation,
            Task::BackupForMigrate | Task::BackupForContract => 0,
        });
    }

    pub(crate) fn check_running(&self, world: &World, instance: Instance, release: &ReleaseId) -> Verdict {
        let generation = world.release_spec(instance.service, release).schema.unwrap_or_default().generation;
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
