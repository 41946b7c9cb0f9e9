//! Helper methods for the response types that describe a database: its backups, migrations and
//! contracts.

use crate::v1;

impl v1::Database {
    /// The name of the last backup, followed by its caveat if another backup would be safer to
    /// restore.
    #[must_use]
    pub fn last_backup_label(&self) -> Option<String> {
        let caveat =
            self.backups.last().and_then(|backup| backup.caveat()).map(|text| format!(" ({text})"));
        Some(self.last_backup.clone()? + &caveat.unwrap_or_default())
    }

    /// The name, if any, and the id of the backup that was last restored.
    #[must_use]
    pub fn restored_backup_label(&self) -> Option<String> {
        let id = self.restored_backup?;
        let name = self
            .backups
            .iter()
            .find(|backup| backup.id == id)
            .and_then(|backup| backup.name.as_ref());
        Some(name.map_or_else(|| format!("backup {id}"), |name| format!("{name} (backup {id})")))
    }
}

impl v1::DatabaseBackup {
    /// The reason to prefer another backup.
    #[must_use]
    pub fn caveat(&self) -> Option<String> {
        match self.failed.first() {
            Some(failed) => {
                let program = crate::format::program(&failed.program);
                Some(format!("may be damaged: {program} of {} had failed", failed.release))
            }
            None if self.unproven => {
                Some("contains the migration of a rollout that had not completed".into())
            }
            None => self
                .abandoned
                .then(|| "lacks all writes since an earlier backup was restored".into()),
        }
    }
}

impl v1::ServiceStatus {
    /// Whether a restore has undone a migration that the completed release needs.
    #[must_use]
    pub fn is_ahead_of_database(&self) -> bool {
        self.completed
            .as_ref()
            .zip(self.database.as_ref())
            .is_some_and(|(release, database)| database.ahead.contains(&release.id))
    }

    /// Whether the service is stopped and ready for `start`: no rollout is active, and no database
    /// restore has undone a migration that it needs.
    #[must_use]
    pub fn awaits_start(&self) -> bool {
        self.stopped.is_some() && self.active.is_none() && !self.is_ahead_of_database()
    }

    /// The next pending `bin/contract` on the service's database.
    #[must_use]
    pub fn contract(&self) -> Option<&v1::PendingContract> {
        self.database.as_ref()?.contract.as_ref()
    }
}

impl v1::Release {
    /// The schema generation; 0 without `[schema]`.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.schema.unwrap_or_default().generation
    }
}

impl v1::MigrationState {
    /// Whether the program has failed, or its result is unknown.
    #[must_use]
    pub fn needs_verdict(&self) -> bool {
        matches!(self.word(), v1::MigrationWord::Failed | v1::MigrationWord::Unknown)
    }
}

impl v1::PendingContract {
    /// Whether `bin/contract` has failed, or its result is unknown.
    #[must_use]
    pub fn needs_verdict(&self) -> bool {
        self.state.as_ref().is_some_and(v1::MigrationState::needs_verdict)
    }
}

impl v1::MigrationLock {
    /// The program that runs under this lock. Older agents leave the field empty.
    #[must_use]
    pub fn program_name(&self) -> &str {
        if self.program.is_empty() { "bin/migrate" } else { &self.program }
    }
}

impl v1::Migration {
    /// The migration's state, without its details.
    #[must_use]
    pub fn state_kind(&self) -> v1::MigrationWord {
        self.state.as_ref().map(v1::MigrationState::word).unwrap_or_default()
    }
}
