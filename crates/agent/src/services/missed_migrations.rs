//! Notices that a data host's disk is from before a migration that ran on it.
//!
//! The log counts that migration as done, so the host starts the new release on the old data.

use std::path::Path;

use api::v1::Notice;
use host::ledger;
use model::{
    fleet::{Assignment, LocalMigration},
    host::Ledger,
};

/// `status` prints each notice after the host's name.
pub(crate) fn notices(assignment: &Assignment, state: &Path) -> Vec<String> {
    let mut notices = Vec::new();
    for (name, data) in &assignment.data {
        let Some(migration) = &data.migration else { continue };
        let lacks_it = |name| {
            ledger::load(&ledger::service_dir(state, name))
                .is_ok_and(|it| has_missed(&it, migration))
        };
        if migration.services.iter().all(lacks_it) {
            notices.push(format!(
                "{}, as after a restore from a snapshot. If the folders of {name} have its database, {} runs on an old schema: push a new release that has the migration",
                Notice::UNMIGRATED,
                migration.release
            ));
        }
    }
    notices
}

fn has_missed(ledger: &Ledger, migration: &LocalMigration) -> bool {
    let mut migrations = ledger.migrated_before.iter().cloned().chain(ledger.migrated());
    migrations.all(|(fence, it)| fence.revision < migration.ended && it.id != migration.release)
}
