//! Whether a release may run on the database. Grants, new hosts and jobs all ask this.

use crate::{
    Release, ReleaseId,
    fleet::{
        MigrationState, Obstacle, Service, context::ServiceContext, database::state::DatabaseState,
        since,
    },
};

impl Service {
    /// Fails if the release is too old for the database, may have been broken by a migration, or is
    /// ahead of a restore.
    pub(crate) fn check_fits(&self, release: &Release) -> Result<(), Obstacle> {
        if !self.allows(release) {
            return Err(Obstacle::BelowFloor {
                release: release.id.clone(),
                generation: release.generation(),
                floor: self.database().floor.generation,
            });
        }

        // A rollout to the release is an operator's decision to run it.
        let target = self.active().and_then(|active| active.target.as_ref());
        if self.may_be_broken(release) && target.is_none_or(|target| target.id != release.id) {
            return Err(Obstacle::MayBeBroken { release: release.id.clone() });
        }
        self.check_not_ahead(release)
    }

    pub(crate) fn fits(&self, release: &Release) -> bool {
        self.check_fits(release).is_ok()
    }

    pub(super) fn may_be_broken(&self, release: &Release) -> bool {
        self.database.broken.contains(&release.id)
    }

    /// Whether only an operator may bring the last completed release back.
    pub fn is_irreversible(&self) -> bool {
        self.last_completed().is_some_and(|release| self.may_be_broken(release))
            || self.active().is_some_and(|active| active.downtime.irreversible)
    }

    /// Records the releases that the active rollout's migration may break.
    pub(in crate::fleet) fn derive_broken(&mut self) {
        let Some(active) = self.active().filter(|active| active.downtime.irreversible) else {
            return;
        };
        let others = self
            .completed()
            .iter()
            .filter(|release| active.target.as_ref().is_none_or(|target| target.id != release.id));
        self.database.broken = others.map(|release| release.id.clone()).collect();
    }

    /// The releases that the pending migration of a downtime may break. If the log is lost now, nobody
    /// knows whether that migration has begun or ended.
    pub(in crate::fleet) fn endangered_releases(&self) -> Vec<ReleaseId> {
        let target = self.active().and_then(|active| active.target.as_ref());
        if !(self.is_down() || self.is_stopping())
            || !target.is_some_and(|it| self.will_migrate(it))
        {
            return Vec::new();
        }
        self.completed().iter().map(|release| release.id.clone()).collect()
    }

    /// Whether the migration lock is held, or the active rollout awaits a verdict.
    pub(in crate::fleet) fn is_migrating(&self) -> bool {
        let target = self.active().and_then(|active| active.target.as_ref());
        let record = target.and_then(|target| self.migrations().get(&target.id));
        self.migration_lock().is_some()
            || record.is_some_and(|record| matches!(record.fleet, MigrationState::Unknown { .. }))
    }

    /// A release whose migration or contract may still be running, although no lock says so.
    pub(in crate::fleet) fn unsettled_migration(&self) -> Option<&ReleaseId> {
        let contract =
            self.contract().filter(|it| matches!(it.state, MigrationState::Unknown { .. }));
        self.database.unsettled.iter().find(|release| {
            self.is_result_unknown(release) || contract.is_some_and(|it| it.release.id == **release)
        })
    }

    fn is_result_unknown(&self, release: &ReleaseId) -> bool {
        let mut states = self.migrations().get(release).into_iter().flat_map(|it| it.states());
        states.any(|(_, state)| matches!(state, MigrationState::Unknown { .. }))
    }
}

impl DatabaseState {
    /// Call this when a rollout completes, or an operator rolls back or restores the database.
    pub(in crate::fleet) fn clear_broken(&mut self) {
        self.broken.clear();
    }
}

impl ServiceContext<'_> {
    /// Records that the release's migration may be running, if its result is unknown.
    pub(super) fn mark_unsettled(&mut self, release: &ReleaseId) {
        if self.level >= since::MIGRATION_RISKS && self.service.is_result_unknown(release) {
            self.service.database.unsettled.insert(release.clone());
        }
    }
}
