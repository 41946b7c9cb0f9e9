//! Whether a release may run on the database. Grants, new hosts and jobs all ask this.

use crate::{
    HostId, Release, ReleaseId, ServiceName,
    fleet::{
        Holdings, MigrationState, Obstacle, Rejection, Service, Task, View,
        context::ServiceContext, database::state::DatabaseState, since,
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

    /// The releases that the pending migration of a downtime may break. After a lost log, it is
    /// unknown whether that migration has begun or ended.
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

    /// A host on which the result of the release's migration is unknown.
    fn unknown_on(&self, release: &ReleaseId) -> Option<&HostId> {
        self.migrations().get(release)?.states().find_map(|(_, state)| state.unknown_on())
    }
}

impl MigrationState {
    pub(super) fn unknown_on(&self) -> Option<&HostId> {
        if let Self::Unknown { host, .. } = self { Some(host) } else { None }
    }
}

impl<'a> View<'a> {
    /// A migration or contract that may still be running on the database, although no lock says so.
    pub(crate) fn unsettled_task(&self) -> Option<(&'a ServiceName, &'a ReleaseId, &'a HostId)> {
        // An adoption can give the contract to any of the partners.
        let contract = self.database_services().find_map(|(name, service)| {
            let contract = service.contract()?;
            Some((name, &contract.release.id, contract.state.unknown_on()?))
        });
        for (name, service) in self.database_services() {
            for release in &service.database.unsettled {
                if let Some(host) = service.unknown_on(release) {
                    return Some((name, release, host));
                }
                if contract.is_some()
                    && service.last_completed().is_some_and(|it| it.id == *release)
                {
                    return contract;
                }
            }
        }
        None
    }
}

impl DatabaseState {
    pub(in crate::fleet) fn mark_broken(&mut self, releases: &[Release]) {
        self.broken.extend(releases.iter().map(|release| release.id.clone()));
    }

    /// Call this when a rollout completes, or an operator rolls back or restores the database.
    pub(in crate::fleet) fn clear_broken(&mut self) {
        self.broken.clear();
    }
}

impl ServiceContext<'_> {
    /// Refuses to start a possibly broken release while the migration may still be running.
    pub(in crate::fleet) fn check_settled(&self, release: &Release) -> Result<(), Rejection> {
        // A rollout guards its running migration. Older levels also trust it with an unknown one,
        // although a rollback can replace it.
        let unsettled = self.view().unsettled_task().map(|(_, target, _)| target.clone());
        let is_guarded = self.service.active().is_some_and(|active| {
            let is_own = active.target.as_ref().map(|it| &it.id) == unsettled.as_ref();
            self.level < since::UNSETTLED_ROLLBACKS
                || unsettled.is_none()
                || (is_own && active.downtime.stopped && self.level < since::UNSETTLED_DOWNTIMES)
        });
        if is_guarded || !self.service.may_be_broken(release) {
            return Ok(());
        }

        // The choice of a disk ends a rollout, but not its migration.
        for (name, service) in self.view().database_services() {
            if service.migration_lock().is_some_and(|lock| lock.task == Task::Migrate) {
                return Err(Rejection::MigrationRunning { service: name.clone() });
            }
        }
        if let Some((service, target, _)) = self.view().unsettled_task() {
            return Err(Rejection::MigrationResultUnknown {
                target: target.to_string(),
                service: service.clone(),
            });
        }
        Ok(())
    }

    /// A host starts a release only after its migration has ended. Its contract may still run.
    pub(in crate::fleet) fn settle_started(&mut self, holdings: &Holdings) {
        let saved = &holdings.checkpoint.summary.safeguards.unsettled;
        for release in holdings.started.difference(saved) {
            if self.service.unknown_on(release).is_some() {
                self.service.database.unsettled.remove(release);
            }
        }
    }

    /// Records that the release's migration may be running, if its result is unknown.
    pub(super) fn mark_unsettled(&mut self, release: &ReleaseId) {
        if self.level >= since::MIGRATION_RISKS && self.service.unknown_on(release).is_some() {
            self.service.database.unsettled.insert(release.clone());
        }
    }
}
