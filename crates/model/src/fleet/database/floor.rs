//! Raises the schema floor, refuses releases below the floor, and lets an operator set the floor after a restore.

use std::sync::Arc;

use super::{Database, Floor, Obstacle};
use crate::{
    HostId, Incarnation, Release, ReleaseId, ServiceName,
    fleet::{
        Availability, EventKind, Halt, Halting, HostService, MigrationState, Operator, Outcome, Refusal,
        Rejection, Reply, Rollout, RolloutPhase, Service, context::ServiceContext,
    },
    policy::MigratePer,
};

impl Service {
    pub(in crate::fleet) fn check_floor(&self, release: &Release) -> Result<(), Refusal> {
        if self.allows(release) {
            return Ok(());
        }
        let Floor { generation: floor, backup, .. } = self.database.floor.clone();
        // The backup dates from the last floor increase, so it only suits the generation just below the floor.
        let backup = backup.filter(|_| release.generation() + 1 == floor);
        Err(Refusal::BelowFloor {
            release: release.id.clone(),
            generation: release.generation(),
            floor,
            backup,
        })
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn check_floor(&self, release: &Release) -> Result<(), Refusal> {
        self.service.check_floor(release)
    }

    /// Refuses a push whose migration would break a release that is known to be running. `stopping` lists the services
    /// that the push stops first. Old releases on silent or excluded hosts, and on partners that stop for their own
    /// push, only delay the rollout, because they may be gone by the time it migrates.
    pub(in crate::fleet) fn check_tolerated(
        &self,
        release: &Release,
        stopping: &[ServiceName],
    ) -> Result<(), Refusal> {
        let (view, tolerates) = (self.view(), release.tolerates());
        let is_old = |here: &HostService, _| {
            let is_reachable = here.excluded.is_none() && here.availability != Availability::Unknown;
            is_reachable && here.current.as_ref().is_some_and(|current| current.generation() < tolerates)
        };
        let mut running = view.sharing().filter(|(name, it)| !stopping.contains(name) && !it.policy.downtime);
        match running.try_for_each(|named| view.check_hosts(named, is_old)) {
            Err(Obstacle::OldRelease { host, service, release: running }) => {
                Err(Refusal::NotTolerated { tolerates, host, service, running })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn update_database(&mut self, update: impl Fn(&mut Database)) {
        self.for_sharing(|context| {
            update(&mut context.service.database);
            context.touch();
        });
    }

    pub(super) fn set_floor(&mut self, floor: &Floor) {
        self.for_sharing(|context| {
            if context.service.database.floor == *floor {
                return;
            }
            context.service.database.floor = floor.clone();
            context.emit(context.service.active, None, EventKind::Floor { generation: floor.generation });
            // A contract below the floor could never run, and would block every later push.
            context.service.contract.take_if(|it| {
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

    /// Raises the floor. Returns the previous floor, or `None` if the floor was already high enough.
    pub(in crate::fleet) fn raise_floor(
        &mut self,
        generation: u32,
        by: &Release,
        backup: Option<String>,
    ) -> Option<Floor> {
        let before =
            Some(self.service.database.floor.clone()).filter(|floor| floor.generation < generation)?;
        self.set_floor(&Floor { generation, raised_by: Some(by.id.clone()), backup });
        Some(before)
    }

    /// Assumes after a recovery that the release's migration and contract have run, as the lost log may have recorded.
    pub(in crate::fleet) fn presume_applied(&mut self, release: &Release) {
        let schema = release.schema.unwrap_or_default();
        if release.migrates {
            self.raise_floor(schema.tolerates, release, None);
        }
        if schema.contracts && self.service.database.contracted < schema.generation {
            self.raise_floor(schema.generation, release, None);
            self.mark_contract_unknown(release);
        }
    }

    /// Detects a stale backup: after a recovery, a host reports a release that the cluster does not expect.
    pub(in crate::fleet) fn learn_from_running(&mut self, host: &HostId, release: &Release) {
        let was_rebuilt = self.writer.fence().incarnation != Incarnation::default();
        // A known release may have been pushed again in the lost part of the log.
        let is_unexpected = self.host(host).is_ok_and(|here| here.availability == Availability::Unknown)
            && self.service.wanted().iter().all(|wanted| wanted.id != release.id);
        if was_rebuilt && (is_unexpected || self.service.release(&release.id).is_none()) {
            self.presume_applied(release);
        }
    }

    /// Sets the database's generation. Migrations and contracts of later generations may then run again.
    pub(in crate::fleet) fn set_schema(
        &mut self,
        generation: u32,
        undo: &[ReleaseId],
        keep_migrations: bool,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let is_recorded =
            |id| self.service.migrations.get(id).is_some_and(|known| known.per == MigratePer::Fleet);
        if let Some(id) = undo.iter().find(|id| !is_recorded(*id)) {
            return Err(
                Rejection::NoMigrationToUndo { service: self.name.clone(), release: id.clone() }.into()
            );
        }
        let is_undone = |id: &ReleaseId, of_release: u32| {
            (generation < of_release && !keep_migrations) || undo.contains(id)
        };
        let is_halted = |it: &Rollout| matches!(it.phase, RolloutPhase::Halted { .. });
        let is_running = |it: &&Rollout| it.is_undo() || (it.paused.is_none() && !is_halted(it));
        let view = self.view();
        for named @ (name, service) in view.sharing() {
            if let Some(lock) = &service.migration_lock {
                return Err(
                    Rejection::MigrationLockHeld { host: lock.host.clone(), service: name.clone() }.into()
                );
            }
            // A running rollout would immediately migrate the restored database.
            if let Some(active) = service.active().filter(is_running)
                && active.target.as_ref().is_some_and(|target| is_undone(&target.id, target.generation()))
                && view.joint_members(active).all(|member| !is_halted(member))
            {
                return Err(Refusal::Busy { rollout: active.id, phase: active.phase.word().into() });
            }
            if self.service.database.floor.generation < generation {
                view.check_service(named, generation)?;
            }
        }
        let undone = undo.iter().map(|id| format!("undo the migration of {id}"));
        for what in [format!("set the schema generation to {generation}")].into_iter().chain(undone) {
            self.emit(None, None, EventKind::Asked { what, by: by.clone() });
        }
        self.set_floor(&Floor { generation, ..Floor::default() });
        self.update_database(|database| database.contracted = database.contracted.min(generation));
        self.for_sharing(|context| {
            context.service.contract.take_if(|contract| generation < contract.release.generation());
            context.reset_migrations(is_undone);
        });
        Ok(Reply::Done)
    }

    /// Resets the records rather than deleting them, so that a host's record of an old run is ignored after a recovery.
    fn reset_migrations(&mut self, is_undone: impl Fn(&ReleaseId, u32) -> bool) {
        for (_, known) in
            self.service.migrations.iter_mut().filter(|(id, known)| is_undone(id, known.generation))
        {
            let known = Arc::make_mut(known);
            (known.fleet, known.undone) = (MigrationState::Never, true);
        }
        let unknown = self.service.active().and_then(|active| match &active.phase {
            RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. } => active
                .target
                .as_ref()
                .filter(|target| is_undone(&target.id, target.generation()))
                .map(|_| active.id),
            _ => None,
        });
        if let Some(id) = unknown {
            // There is no result left to resolve, so the operator chooses between `resume` and `abort`.
            self.halt(id, Halting::Rolling, Halt::NoWayBack { cause: "the database was restored".into() });
        }
    }
}
