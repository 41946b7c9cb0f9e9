//! Records a migration's outcome, and halts or fails the rollout that depends on it.

use std::sync::Arc;

use crate::{
    HostId, Release, ReleaseId,
    fleet::{
        EventKind, Halt, HaltedPhase, MigrationState, Migrations, Outcome, PartState, Rollout,
        RolloutPhase, context::ServiceContext,
    },
};

impl ServiceContext<'_> {
    /// Records the result for this service and its partners.
    pub(in crate::fleet) fn set_migration_state(
        &mut self,
        release: &Release,
        host: &HostId,
        state: MigrationState,
    ) {
        self.share_result(release, host, &state);
        self.record_migration(release, host, state);
    }

    /// Records a migration's state for this service, and updates the rollout that depends on it.
    pub(in crate::fleet) fn record_migration(
        &mut self,
        release: &Release,
        host: &HostId,
        state: MigrationState,
    ) {
        if let Some(migrations) = self.service.database.migrations.get_mut(&release.id) {
            Arc::make_mut(migrations).set(host, state.clone());
        }
        let id = self.rollout_to(&release.id).map(|rollout| rollout.id);
        self.emit(
            id,
            Some(host),
            EventKind::Migration { release: release.id.clone(), state: state.clone() },
        );
        match state {
            MigrationState::Failed { reason, .. } => {
                self.migration_failed(&release.id, host, &reason);
            }
            MigrationState::Unknown { .. } => {
                let phase =
                    self.rollout_to(&release.id).map(|rollout| (rollout.id, rollout.phase.clone()));
                if let Some((id, RolloutPhase::Migrating | RolloutPhase::Rolling)) = phase {
                    self.halt(
                        id,
                        HaltedPhase::Migrating,
                        Halt::MigrationUnknown { host: host.clone() },
                    );
                }
            }
            _ => (),
        }
        self.start_staging_next();
    }

    pub(in crate::fleet) fn clear_host_migrations(&mut self, host: &HostId) {
        let migrated = |migrations: &Arc<Migrations>| migrations.hosts.contains_key(host);
        let migrations =
            self.service.migrations().iter().filter(|(_, migrations)| migrated(migrations));
        let releases: Vec<ReleaseId> = migrations.map(|(release, _)| release.clone()).collect();
        for release in releases {
            let migrations = self.service.database.migrations.get_mut(&release).map(Arc::make_mut);
            let before = migrations.and_then(|migrations| migrations.hosts.remove(host));
            if matches!(before, Some(MigrationState::Unknown { .. })) {
                self.emit(
                    None,
                    Some(host),
                    EventKind::Migration { release: release.clone(), state: MigrationState::Never },
                );
                self.resume_if_resolved(&release);
            }
        }
    }

    /// P6: quarantines a release whose migration failed, even if its rollout has since been
    /// aborted. The last completed release is exempt: it is only withheld from the new host on
    /// which the migration failed.
    pub(super) fn migration_failed(&mut self, release: &ReleaseId, host: &HostId, reason: &str) {
        let rollout = self.rollout_to(release).map(|rollout| (rollout.id, rollout.phase.clone()));
        if !self.is_last_completed(release) {
            let id = rollout.as_ref().map(|(id, _)| *id);
            self.quarantine(release, id, &format!("its migration failed on {host}: {reason}"));
        }
        let Some((id, phase)) = rollout else { return };
        if matches!(
            phase,
            RolloutPhase::Halted { during: HaltedPhase::Rolling, why: Halt::Failed { .. } }
        ) {
            return;
        }
        if self.rollout(id).is_ok_and(Rollout::is_undo) {
            self.set_part(id, host, PartState::Failed);
            if phase != RolloutPhase::Rolling {
                self.set_phase(id, RolloutPhase::Rolling);
            }
        } else if self.needs_rollback(id) {
            self.apply_failure_policy(id, host);
        } else {
            self.finish(id, &Outcome::FailedInMigration);
        }
    }
}
