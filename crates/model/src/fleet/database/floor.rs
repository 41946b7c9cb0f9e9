//! Raises the schema floor, and refuses releases below it.

use super::{Database, Floor, Obstacle};
use crate::{
    HostId, Incarnation, Release, RolloutId, ServiceName,
    fleet::{
        Availability, EventKind, HostService, MigrationState, Outcome, Refusal, Service,
        context::ServiceContext,
    },
};

impl Service {
    pub(in crate::fleet) fn check_floor(&self, release: &Release) -> Result<(), Refusal> {
        if self.allows(release) {
            return Ok(());
        }
        let floor = self.database().floor.generation;
        let backup = self.floor_backup_for(release);
        let restore = Some(self.restore_for(release)).filter(|restore| restore.backup.is_some());
        let backup = restore
            .as_ref()
            .and_then(|restore| restore.backup.as_ref())
            .map_or(backup, |it| it.name.clone());
        Err(Refusal::BelowFloor {
            release: release.id.clone(),
            generation: release.generation(),
            floor,
            backup,
            restore: restore.map(Box::new),
        })
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn check_floor(&self, release: &Release) -> Result<(), Refusal> {
        self.service.check_floor(release)
    }

    /// Refuses a push whose migration would break a release that is known to be running. `stopping`
    /// lists the services that the push stops first. Old releases on silent or excluded hosts,
    /// and on partners that stop for their own push, only delay the rollout, because they may
    /// be gone by the time it migrates.
    pub(in crate::fleet) fn check_tolerated(
        &self,
        release: &Release,
        stopping: &[ServiceName],
        replaced: &[RolloutId],
    ) -> Result<(), Refusal> {
        let view = self.view();
        let tolerates = release.tolerates();
        let is_old = |host_service: &HostService, _| {
            let is_reachable = host_service.excluded.is_none()
                && host_service.availability != Availability::Unknown;
            is_reachable
                && host_service
                    .current
                    .as_ref()
                    .is_some_and(|current| current.generation() < tolerates)
        };
        let mut running = view.database_services().filter(|(name, it)| {
            !stopping.contains(name) && !view.stops_to_migrate((name, it), replaced)
        });
        match running.try_for_each(|entry| view.check_hosts(entry, is_old)) {
            Err(Obstacle::OldRelease { host, service, release: running }) => {
                Err(Refusal::NotTolerated { tolerates, host, service, running })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn update_database(&mut self, update: impl Fn(&mut Database)) {
        self.for_self_and_partners(|context| {
            update(&mut context.service.database.shared);
            context.touch();
        });
    }

    pub(in crate::fleet) fn set_floor(&mut self, floor: &Floor) {
        self.for_self_and_partners(|context| {
            if context.service.database().floor == *floor {
                return;
            }
            context.service.database.shared.floor = floor.clone();
            context.emit(
                context.service.active_id(),
                None,
                EventKind::Floor { generation: floor.generation },
            );
            // A contract below the floor could never run, and would block every later push.
            context.service.database.contract.take_if(|it| {
                it.release.generation() < floor.generation
                    && !matches!(it.state, MigrationState::Running { .. })
            });
            let is_too_old = |target: &Release| !context.service.allows(target);
            if let Some(next) =
                context.service.next().filter(|next| next.target.as_ref().is_some_and(is_too_old))
            {
                context.finish(next.id, &Outcome::Failed);
            }
        });
    }

    /// Raises the floor. Returns the previous floor, or `None` if the floor was already high
    /// enough.
    pub(in crate::fleet) fn raise_floor(
        &mut self,
        generation: u32,
        raised_by: &Release,
        backup: Option<String>,
    ) -> Option<Floor> {
        let before = Some(self.service.database().floor.clone())
            .filter(|floor| floor.generation < generation)?;
        self.set_floor(&Floor { generation, raised_by: Some(raised_by.id.clone()), backup });
        Some(before)
    }

    /// Assumes after a recovery that the release's migration and contract have run, as the lost log
    /// may have recorded.
    pub(in crate::fleet) fn presume_applied(&mut self, release: &Release) {
        let schema = release.schema.unwrap_or_default();
        if release.migrates {
            self.raise_floor(schema.tolerates, release, None);
        }
        if schema.contracts && self.service.database().contracted < schema.generation {
            self.raise_floor(schema.generation, release, None);
            self.mark_contract_unknown(release);
        }
    }

    /// Detects a stale backup: after a recovery, a host reports a release that the cluster does not
    /// expect.
    pub(in crate::fleet) fn reconcile_running_release(&mut self, host: &HostId, release: &Release) {
        let was_rebuilt = self.writer.fence().incarnation != Incarnation::default();
        // A known release may have been pushed again in the lost part of the log.
        let is_unexpected = self
            .host(host)
            .is_ok_and(|host_service| host_service.availability == Availability::Unknown)
            && self.service.wanted_releases().iter().all(|wanted| wanted.id != release.id);
        if was_rebuilt
            && (is_unexpected || self.service.release(&release.id).is_none())
            && !self.may_be_of_new_owner(release)
        {
            self.presume_applied(release);
        }
    }
}
