//! Records that an operator has restored the database.
//!
//! Releases that need a migration which the restore has undone are *ahead* of the database. Only a
//! push or `start` brings them back.

use std::sync::Arc;

use super::{Backup, Floor, Obstacle, Task};
use crate::{
    Release, ReleaseId, Revision,
    fleet::{
        EventKind, Halt, HaltedPhase, MigrationState, Migrations, Operator, Outcome, Refusal,
        Rejection, Reply, Rollout, RolloutPhase, Service, context::ServiceContext,
        database::state::DatabaseState, since,
    },
    policy::MigratePer,
};

impl Service {
    /// Whether a restore has undone a migration that the release needs.
    #[must_use]
    pub fn is_ahead(&self, release: &Release) -> bool {
        self.ahead().contains(&release.id)
    }

    pub(crate) fn check_not_ahead(&self, release: &Release) -> Result<(), Obstacle> {
        if self.is_ahead(release) {
            Err(Obstacle::Restored { release: release.id.clone() })
        } else {
            Ok(())
        }
    }

    /// Marks the known releases that match `is_ahead` as ahead, and forgets marked releases that
    /// have left the history.
    pub(in crate::fleet) fn mark_ahead(&mut self, is_ahead: impl Fn(&Self, &Release) -> bool) {
        let ahead = self
            .known_releases()
            .filter(|release| self.is_ahead(release) || is_ahead(self, release));
        self.database.ahead = ahead.map(|release| release.id.clone()).collect();
    }

    /// Clears the *ahead* mark of the releases that the successful migration of `migrated` makes
    /// usable again.
    pub(super) fn catch_up_with(&mut self, migrated: &Release) {
        let is_covered = |it: &Release| !it.migrates && it.generation() <= migrated.generation();
        let mut ahead = std::mem::take(&mut self.database.ahead);
        ahead.retain(|id| *id != migrated.id && !self.release(id).is_none_or(is_covered));
        self.database.ahead = ahead;
    }
}

impl ServiceContext<'_> {
    /// Returns the database's record to the state of a listed backup.
    pub(in crate::fleet) fn record_restore(
        &mut self,
        id: Revision,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let backup =
            self.service.database().history.backups.iter().find(|backup| backup.id == id).cloned();
        let backup = backup
            .ok_or_else(|| Rejection::UnknownBackup { service: self.name.clone(), backup: id })?;
        self.check_restore(backup.floor.generation, |_, _| false)?;
        self.emit(
            None,
            None,
            EventKind::OperatorAction {
                action: format!("record the restore of backup {id}"),
                by: by.clone(),
            },
        );
        self.set_floor(&backup.floor);
        self.update_database(|database| {
            database.contracted = backup.contracted;
            database.history.unfinished = backup.unfinished.clone();
            database.history.restored = Some(id);
        });
        let is_undone = |_: &ReleaseId, migrations: &Migrations| {
            id < migrations.ended || backup.generation < migrations.generation
        };
        self.rewind(backup.generation, Some(id), is_undone);
        self.for_self_and_partners(|context| {
            let service = &mut *context.service;
            service.database.is_restored =
                service.stopped().is_some() && service.active_id().is_none();
            service.database.contract.take_if(|it| {
                it.state != MigrationState::Never || it.release.generation() <= backup.contracted
            });
            context.reset_migrations(is_undone);
            context.reinstate_migrations(&backup);
            // An unproven backup contains a migration that raised no floor. Keep its rollout open,
            // because nothing else prevents the old release from starting on the
            // restored database.
            if !(backup.is_unproven && context.service.is_irreversible()) {
                context.end_rollouts_for_restore();
            }
        });
        Ok(Reply::Done)
    }

    /// Sets the database's generation. Migrations and contracts of later generations may then run
    /// again.
    pub(in crate::fleet) fn set_schema(
        &mut self,
        generation: u32,
        undo: &[ReleaseId],
        keep_migrations: bool,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let is_recorded = |id| {
            self.service
                .migrations()
                .get(id)
                .is_some_and(|migrations| migrations.per == MigratePer::Fleet)
        };
        if let Some(id) = undo.iter().find(|id| !is_recorded(*id)) {
            return Err(Rejection::NoMigrationToUndo {
                service: self.name.clone(),
                release: id.clone(),
            }
            .into());
        }
        let is_undone = |id: &ReleaseId, release_generation: u32| {
            (generation < release_generation && !keep_migrations) || undo.contains(id)
        };
        self.check_restore(generation, is_undone)?;
        let undone = undo.iter().map(|id| format!("undo the migration of {id}"));
        for action in
            [format!("set the schema generation to {generation}")].into_iter().chain(undone)
        {
            self.emit(None, None, EventKind::OperatorAction { action, by: by.clone() });
        }
        self.set_floor(&Floor { generation, ..Floor::default() });
        self.update_database(|database| database.contracted = database.contracted.min(generation));
        self.update_history(|history| {
            history.restored = None;
            history
                .unfinished
                .contracts
                .retain(|due| due.generation == generation || keep_migrations);
            history.unfinished.failed.retain(|failed| match failed.task {
                Task::Contract => failed.generation <= generation,
                _ => !is_undone(&failed.release, failed.generation),
            });
        });
        if self.level >= since::DATABASE_HISTORY {
            let undone = self
                .service
                .migrations()
                .iter()
                .filter(|(id, migrations)| is_undone(id, migrations.generation));
            let since = undone
                .filter_map(|(_, migrations)| migrations.ended.0.checked_sub(1))
                .min()
                .map(Revision);
            self.rewind(
                if keep_migrations { u32::MAX } else { generation },
                since,
                |id, migrations| is_undone(id, migrations.generation),
            );
        }
        self.for_self_and_partners(|context| {
            context
                .service
                .database
                .contract
                .take_if(|contract| generation < contract.release.generation());
            context.reset_migrations(|id, migrations| is_undone(id, migrations.generation));
            if context.level >= since::DATABASE_HISTORY && context.service.stopped().is_some() {
                context.end_rollouts_for_restore();
            }
        });
        if keep_migrations {
            self.for_self_and_partners(Self::derive_due_contracts);
        }
        Ok(Reply::Done)
    }

    fn check_restore(
        &self,
        floor: u32,
        is_undone: impl Fn(&ReleaseId, u32) -> bool,
    ) -> Result<(), Refusal> {
        let is_running = |it: &&Rollout| it.is_undo() || (it.paused.is_none() && !it.is_halted());
        let view = self.view();
        for entry @ (name, service) in view.database_services() {
            if let Some(lock) = service.migration_lock() {
                return Err(Rejection::MigrationLockHeld {
                    host: lock.host.clone(),
                    service: name.clone(),
                }
                .into());
            }
            // A running rollout would immediately migrate the restored database.
            if let Some(active) = service.active().filter(is_running)
                && service.stopped().is_none()
                && active
                    .target
                    .as_ref()
                    .is_some_and(|target| is_undone(&target.id, target.generation()))
                && !view.joint_members(active).any(Rollout::is_halted)
            {
                return Err(Refusal::Busy {
                    rollout: active.id,
                    phase: active.phase.label().into(),
                });
            }
            if self.service.database().floor.generation < floor {
                view.check_service(entry, floor)?;
            }
        }
        Ok(())
    }

    /// Handles everything newer than the restored state: marks backups as abandoned, and releases
    /// without `bin/migrate` as ahead. `since` is the revision of the restored state, if known.
    fn rewind(
        &mut self,
        generation: u32,
        since: Option<Revision>,
        is_undone: impl Fn(&ReleaseId, &Migrations) -> bool,
    ) {
        let undone = self.service.migrations().iter().filter(|(id, migrations)| {
            migrations.fleet == MigrationState::Succeeded && is_undone(id, migrations)
        });
        let undone: Vec<_> =
            undone.map(|(id, migrations)| (id.clone(), migrations.ended)).collect();
        self.update_history(|history| {
            for backup in &mut history.backups {
                if generation < backup.generation || since.is_some_and(|since| since < backup.id) {
                    let Backup { id, is_abandoned, undone: contained, .. } = Arc::make_mut(backup);
                    *is_abandoned = true;
                    contained.extend(
                        undone
                            .iter()
                            .filter(|(_, ended)| ended < id)
                            .map(|(release, _)| release.clone()),
                    );
                }
            }
        });
        self.for_self_and_partners(|context| {
            context.service.mark_ahead(|service, release| {
                let is_later =
                    since.is_some_and(|since| service.needs_migration_after(release, since));
                !release.migrates && (generation < release.generation() || is_later)
            });
        });
    }

    /// Marks the undone migrations as never run. Their records are kept, because after a cluster
    /// recovery a missing record would be recreated from a host's report of the old run.
    fn reset_migrations(&mut self, is_undone: impl Fn(&ReleaseId, &Migrations) -> bool) {
        let mut undone = Vec::new();
        for (id, migrations) in self
            .service
            .database
            .migrations
            .iter_mut()
            .filter(|(id, migrations)| is_undone(id, migrations))
        {
            let migrations = Arc::make_mut(migrations);
            (migrations.fleet, migrations.undone, migrations.ended) =
                (MigrationState::Never, true, Revision::default());
            undone.push(id.clone());
        }
        if self.level >= since::DATABASE_HISTORY {
            self.service.mark_ahead(|_, release| undone.contains(&release.id));
            self.cancel_contract_if_ahead();
        }
        let unknown = self.service.active().filter(|active| {
            matches!(active.phase, RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. })
                && active.target.as_ref().is_some_and(|target| undone.contains(&target.id))
        });
        if let Some(id) = unknown.map(|active| active.id) {
            // There is no result left to resolve, so the operator chooses between `resume` and
            // `abort`.
            self.halt(
                id,
                HaltedPhase::Rolling,
                Halt::NoRevertPath { cause: "the database was restored".into() },
            );
        }
    }

    /// Cancels a waiting contract whose release is ahead of the database. It stays due. A contract
    /// that has failed or whose result is unknown is kept until an operator resolves it,
    /// because the backup may contain its effects (P2).
    pub(super) fn cancel_contract_if_ahead(&mut self) {
        let DatabaseState { contract, ahead, .. } = &mut self.service.database;
        contract.take_if(|it| it.state == MigrationState::Never && ahead.contains(&it.release.id));
    }

    /// Reverses the effect of an earlier restore that went further back than this backup.
    fn reinstate_migrations(&mut self, backup: &Backup) {
        let service = &mut *self.service;
        for (id, migrations) in
            service.database.migrations.iter_mut().filter(|(id, _)| backup.undone.contains(id))
        {
            let migrations = Arc::make_mut(migrations);
            (migrations.fleet, migrations.ended) =
                (MigrationState::Succeeded, self.writer.revision);
            service.database.ahead.remove(id);
        }
        for listed in service
            .database
            .shared
            .history
            .backups
            .iter_mut()
            .filter(|listed| listed.id == backup.id)
        {
            Arc::make_mut(listed).is_abandoned = false;
        }
    }

    /// Aborts the open rollouts, except for a rollback that can continue. Hosts then return to the
    /// completed release.
    fn end_rollouts_for_restore(&mut self) {
        let service = &*self.service;
        let continues = |it: &Rollout| {
            it.is_protected()
                && !it.is_halted()
                && it.target.as_ref().is_none_or(|to| !service.is_ahead(to))
        };
        let open = [service.next(), service.active()].into_iter().flatten();
        for id in open.filter(|it| !continues(it)).map(|it| it.id).collect::<Vec<_>>() {
            self.finish(id, &Outcome::Aborted);
        }
        self.service.rollouts.end_mixed();
        self.service.database.clear_broken();
    }

    /// Accepts a requested release without `bin/migrate`, unless a restore has undone a migration
    /// that it needs.
    pub(in crate::fleet) fn accept_unmigrated(&mut self, release: &Release) -> Result<(), Refusal> {
        if self.level < since::DATABASE_HISTORY || release.migrates {
            return Ok(());
        }
        let db_generation = self.view().generation();
        let mut undone = self.service.migrations().values().filter(|migrations| migrations.undone);
        let is_missing = |migrations: &Migrations| {
            db_generation < migrations.generation
                || (self.service.is_ahead(release) && migrations.fleet != MigrationState::Succeeded)
        };
        if undone.any(|migrations| {
            is_missing(migrations) && migrations.generation <= release.generation()
        }) {
            return Err(Obstacle::Restored { release: release.id.clone() }.into());
        }
        if self.service.database.ahead.remove(&release.id) {
            self.touch();
        }
        Ok(())
    }
}
