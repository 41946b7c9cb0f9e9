//! Preconditions that span services. `apply` refuses a step with an [`Obstacle`], and the planner
//! reports that obstacle as a hold.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Program, Task};
use crate::{
    HostId, JobName, Release, ReleaseId, ServiceName,
    fleet::{
        Availability, HostService, MigrationState, Migrations, PhaseKind, Purpose, Refusal,
        Rejection, Rollout, RolloutKind, RolloutPhase, Service, since,
        view::{NamedService, View},
    },
};

/// Why a step must wait.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// A migration or contract would break a release that a host may run. Silent and excluded hosts
    /// count.
    #[error("{host} may still run {release} of {service}, which the schema change would break")]
    OldRelease { host: HostId, service: ServiceName, release: ReleaseId },
    /// The target release is below the schema floor.
    #[error("{release} has schema version {generation}, but the database needs at least {floor}")]
    BelowFloor { release: ReleaseId, generation: u32, floor: u32 },
    /// An earlier generation must be contracted first.
    #[error("bin/contract of schema version {generation} has not succeeded yet")]
    ContractPending {
        /// The service that runs the contract.
        service: ServiceName,
        generation: u32,
    },
    /// Only hosts with `before_migrate` may change the schema.
    #[error(
        "only hosts of {service} with before_migrate may change the schema, and none of them is available for this release"
    )]
    NoBackupHost {
        /// A service that has such hosts.
        service: ServiceName,
    },
    /// Another service of the same push or database must proceed first.
    #[error("it is the turn of {service}")]
    OtherService { service: ServiceName },
    /// A due contract is not scheduled, for example after a rollback.
    #[error(
        "bin/contract of schema version {generation} has never run, and a later schema version would skip it"
    )]
    ContractDue { service: ServiceName, release: ReleaseId, generation: u32 },
    #[error("the restored database lacks a migration that {release} needs")]
    Restored { release: ReleaseId },
    #[error("the job {job} of {service} is running on {host}")]
    JobRunning { service: ServiceName, job: JobName, host: HostId, run: String },
    #[error("{host} is unreachable, and holds the lock of the job {job} of {service}")]
    JobHostSilent { service: ServiceName, job: JobName, host: HostId },
    #[error("{host} may be running a job of {service} from before the recovery")]
    JobsUnreported { service: ServiceName, host: HostId },
    #[error("a migration with downtime may have broken {release}")]
    MayBeBroken { release: ReleaseId },
    #[error("{host} has a newer state of {service} than the cluster's log")]
    DiskAhead { service: ServiceName, host: HostId },
    #[error("bin/contract would rule out a rollback, and {service} has not passed its probation")]
    Probation { service: ServiceName, has_failed: bool },
    #[error("the data is on {host}, which {}", if *is_gone { "has left the service, or was reinstalled or restored" } else { "is unreachable" })]
    DataHostLost { host: HostId, is_gone: bool },
}

impl Obstacle {
    /// The name of the corresponding hold.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::OldRelease { .. } => "old_release_runs",
            Self::BelowFloor { .. } => "below_floor",
            Self::Restored { .. } => "database_restored",
            Self::ContractPending { .. } | Self::ContractDue { .. } => "contract_pending",
            Self::MayBeBroken { .. } => "database_migrated",
            Self::DiskAhead { .. } => "disk_ahead",
            Self::DataHostLost { .. } => "data_host_lost",
            Self::Probation { .. } => "probation",
            Self::NoBackupHost { .. } => "no_backup_host",
            Self::OtherService { .. } => "other_service",
            Self::JobRunning { .. } => "job_running",
            Self::JobHostSilent { .. } | Self::JobsUnreported { .. } => "job_host_silent",
        }
    }
}

impl From<Obstacle> for Refusal {
    fn from(obstacle: Obstacle) -> Self {
        Rejection::Blocked(obstacle).into()
    }
}

impl HostService {
    /// Whether the service is drained and stopped on this host. It stays stopped across a reboot.
    pub(crate) fn is_parked(&self) -> bool {
        self.change.as_ref().is_some_and(|change| {
            change.purpose == Purpose::Park && change.phase == PhaseKind::Parked
        })
    }

    /// The releases that the host runs or may start without a new grant, with their generations.
    fn runnable_releases<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = (&'a ReleaseId, u32)> {
        let changing = self.change.iter().flat_map(|change| [&change.to, &change.from]).flatten();
        let releases =
            self.current.iter().chain(changing).chain(&self.leftover).filter(|_| !self.is_parked());
        let retiring = self
            .overlap
            .retiring
            .iter()
            .map(|id| (id, service.release(id).map_or(0, Release::generation)));
        releases.map(|release| (&release.id, release.generation())).chain(retiring)
    }
}

impl<'a> View<'a> {
    /// Fails if any host of `service` may run a generation that matches `is_old`.
    pub(super) fn check_hosts(
        &self,
        (name, service): NamedService<'_>,
        is_old: impl Fn(&HostService, u32) -> bool,
    ) -> Result<(), Obstacle> {
        for (host, host_service) in self.members(name) {
            if let Some((release, _)) = host_service
                .runnable_releases(service)
                .find(|(_, generation)| is_old(host_service, *generation))
            {
                return Err(Obstacle::OldRelease {
                    host: host.clone(),
                    service: name.clone(),
                    release: release.clone(),
                });
            }
        }
        Ok(())
    }

    /// Fails if `service` runs, or is rolling out, a generation below `floor`.
    pub(super) fn check_service(
        &self,
        entry @ (name, service): NamedService<'_>,
        floor: u32,
    ) -> Result<(), Obstacle> {
        if floor == 0 {
            return Ok(());
        }
        self.check_hosts(entry, |_, generation| generation < floor)?;
        match service.active().and_then(|active| active.target.as_ref()) {
            Some(target) if target.generation() < floor => {
                Err(Obstacle::OtherService { service: name.clone() })
            }
            _ => self.check_no_jobs(entry, |run| run.release.generation() < floor),
        }
    }

    /// Like [`Service::check_fits`], but allows a release that can migrate a restored database again.
    pub(crate) fn check_floor(&self, release: &Release) -> Result<(), Obstacle> {
        match self.service.check_fits(release) {
            Err(Obstacle::Restored { .. }) if release.migrates => Ok(()),
            result => result,
        }
    }

    pub(crate) fn check_contracted(&self, release: &Release) -> Result<(), Obstacle> {
        let pending = |(name, service): NamedService<'_>| {
            let generation = service.contract()?.release.generation();
            (generation < release.generation())
                .then(|| Obstacle::ContractPending { service: name.clone(), generation })
        };
        let unscheduled = || {
            let Program { service, release, generation, .. } =
                self.skipped_contract(release)?.clone();
            Some(Obstacle::ContractDue { service, release, generation })
        };
        self.database_services().find_map(pending).or_else(unscheduled).map_or(Ok(()), Err)
    }

    pub(crate) fn has_backup_hosts(&self, name: &ServiceName) -> bool {
        self.members(name).any(|(_, host_service)| host_service.declaration.backs_up)
    }

    /// Whether a host of the rollout has `before_migrate` and is not silent.
    pub(crate) fn can_back_up(&self, rollout: &Rollout) -> bool {
        self.members(&rollout.service).any(|(host, host_service)| {
            host_service.declaration.backs_up
                && host_service.availability != Availability::Unknown
                && rollout.has_host(host)
        })
    }

    /// A service on this database whose hosts have `before_migrate`.
    pub(crate) fn backup_service(&self) -> Option<&'a ServiceName> {
        self.database_services().map(|(name, _)| name).find(|name| self.has_backup_hosts(name))
    }

    /// The open rollouts that stop and migrate together with `rollout`, including itself: those of
    /// the same push, and with downtime also separate pushes of the same release to partners.
    pub(crate) fn companions(&self, rollout: &Rollout) -> Vec<&'a Rollout> {
        let id_of = |rollout: &Rollout| rollout.target.as_ref().map(|target| target.id.clone());
        // Look up the rollout's own service, because this view also checks the gates of partners'
        // rollouts.
        let partners = &self.service_of(rollout).database().partners;
        let is_companion = |other: &&Rollout| {
            let is_same_push = other.id == rollout.id
                && (other.service == rollout.service || rollout.joint.contains(&other.service));
            // Exclude a joint push that is still queued for some of its services. It cannot stop
            // its hosts yet, and may be waiting for `rollout` to end.
            let both_stop = rollout.downtime.requested
                && other.downtime.requested
                && self.queued_members(other).next().is_none();
            is_same_push
                || (both_stop
                    && partners.contains(&other.service)
                    && id_of(other) == id_of(rollout))
        };
        let active = self.all.iter().filter_map(|(_, service)| service.active());
        active.filter(is_companion).chain(self.queued_members(rollout)).collect()
    }

    /// Fails if any companion rollout has not staged the release, or is paused or halted.
    fn check_companions(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        let is_running = |it: &Rollout| {
            matches!(it.phase, RolloutPhase::Migrating | RolloutPhase::Rolling)
                && it.paused.is_none()
        };
        let waiting = self.companions(rollout).into_iter().find(|it| !is_running(it));
        waiting.map_or(Ok(()), |it| Err(Obstacle::OtherService { service: it.service.clone() }))
    }

    /// Whether the first host may stop for a downtime. Everything that could delay the migration is
    /// checked now.
    pub(crate) fn check_stop(&self, rollout: &Rollout) -> Result<(), Obstacle> {
        self.database_services().try_for_each(|(name, _)| self.check_disks(name))?;
        self.check_companions(rollout)?;
        let companions = self.companions(rollout);
        let Some(target) =
            rollout.target.as_ref().filter(|_| !companions.iter().any(|it| it.downtime.stopped))
        else {
            return Ok(());
        };
        self.check_floor(target)?;
        self.check_contracted(target)?;
        for entry in companions.iter().filter_map(|it| self.find_service(&it.service)) {
            self.check_hosts(entry, |host_service, _| {
                host_service.availability == Availability::Unknown
            })?;
        }
        if self.service.will_migrate(target) {
            self.check_downtime_migration(target, &companions)?;
        }
        // Jobs come last: they end by themselves, and would hide an obstacle that needs an
        // operator.
        companions
            .iter()
            .filter_map(|it| self.find_service(&it.service))
            .try_for_each(|entry| self.check_jobs_ended(entry))
    }

    /// Whether the migration could start once the hosts of `companions` have stopped.
    fn check_downtime_migration(
        &self,
        target: &Release,
        companions: &[&Rollout],
    ) -> Result<(), Obstacle> {
        if let Some((name, _)) =
            self.database_services().find(|(_, service)| service.migration_lock().is_some())
        {
            return Err(Obstacle::OtherService { service: name.clone() });
        }
        if let Some(service) =
            self.backup_service().filter(|_| !companions.iter().any(|it| self.can_back_up(it)))
        {
            return Err(Obstacle::NoBackupHost { service: service.clone() });
        }
        let mut running = self
            .database_services()
            .filter(|(name, _)| companions.iter().all(|it| it.service != **name));
        running.try_for_each(|entry| self.check_partner(entry, target, true))?;
        self.database_services().try_for_each(|entry| self.check_jobs_ended(entry))
    }

    /// Whether a service can keep running during the migration of `release`.
    fn check_partner(
        &self,
        entry @ (name, service): NamedService<'_>,
        release: &Release,
        has_downtime: bool,
    ) -> Result<(), Obstacle> {
        // If a partner has a downtime for this migration, that partner must run the migration.
        let stopping = service.active().filter(|it| {
            it.downtime.requested
                && it.target.as_ref().is_some_and(|target| target.id == release.id)
        });
        if name != self.name
            && (service.migration_lock().is_some() || (stopping.is_some() && !has_downtime))
        {
            return Err(Obstacle::OtherService { service: name.clone() });
        }
        // A joint push that is still queued for another service is no companion, but its
        // `--downtime` still applies.
        let is_forced = self.level >= since::YIELDING_PUSHES
            && stopping.is_some_and(|it| it.downtime.is_from_push());
        if has_downtime && (self.stops_to_migrate(entry, &[]) || is_forced) {
            self.check_hosts(entry, |_, _| true)?;
        }
        self.check_service(entry, release.tolerates())
    }

    /// Whether the rollout's migration must wait for another release: either to stop running
    /// against the database, or to have its `bin/contract` run.
    pub(in crate::fleet) fn awaits_other_release(&self, rollout: &Rollout) -> bool {
        let Some(target) =
            rollout.target.as_ref().filter(|_| rollout.phase == RolloutPhase::Migrating)
        else {
            return false;
        };
        let view =
            View { name: &rollout.service, service: self.service_of(rollout), ..self.clone() };
        if view.database_services().any(|(_, service)| service.migration_lock().is_some()) {
            return false;
        }
        let has_downtime = rollout.downtime.requested;
        let stopping = if has_downtime { view.companions(rollout) } else { Vec::new() };
        let mut running = view
            .database_services()
            .filter(|(name, _)| stopping.iter().all(|it| it.service != **name));
        view.check_contracted(target).is_err()
            || (view.service.will_migrate(target)
                && running.any(|entry| view.check_partner(entry, target, has_downtime).is_err()))
    }

    /// Fails until every host of this service has stopped.
    pub(crate) fn check_stopped(&self) -> Result<(), Obstacle> {
        self.check_hosts((self.name, self.service), |_, _| true)
    }

    /// Whether `bin/migrate` or `bin/contract` of `release` may start on any host.
    pub(crate) fn check_task(&self, task: Task, release: &Release) -> Result<(), Obstacle> {
        self.database_services().try_for_each(|(name, _)| self.check_disks(name))?;
        self.check_task_on_services(task, release)?;
        if let (Task::Contract, Some(contract)) = (task, self.service.contract()) {
            self.check_probations(contract)?;
        }

        let active = self.service.active();
        let has_downtime = active.is_some_and(|it| it.downtime.requested);
        let is_rollback = active.is_some_and(|it| it.is_undo() || it.kind == RolloutKind::Rollback);
        let raises_floor = release.tolerates() > self.service.database().floor.generation;
        if task == Task::Contract || (!is_rollback && (has_downtime || raises_floor)) {
            self.database_services().try_for_each(|entry| self.check_jobs_ended(entry))?;
        }
        Ok(())
    }

    fn check_task_on_services(&self, task: Task, release: &Release) -> Result<(), Obstacle> {
        self.check_floor(release)?;
        self.check_contracted(release)?;
        if task == Task::Contract {
            return self.database_services().try_for_each(|entry @ (name, service)| {
                self.check_service(entry, release.generation())?;
                let is_older = |it: &Release| it.generation() < release.generation();
                let is_busy = service.migration_lock().is_some()
                    || service.next().and_then(|it| it.target.as_ref()).is_some_and(is_older);
                if is_busy { Err(Obstacle::OtherService { service: name.clone() }) } else { Ok(()) }
            });
        }
        let rollout = self
            .service
            .active()
            .filter(|it| it.target.as_ref().is_some_and(|target| target.id == release.id));
        if rollout.is_none_or(|it| it.kind != RolloutKind::Push) {
            self.service.check_not_ahead(release)?;
        }
        let has_downtime = rollout.is_some_and(|it| it.downtime.requested);
        if let Some(rollout) = rollout {
            self.check_companions(rollout)?;
            let stopping = self.companions(rollout).into_iter().filter(|_| has_downtime);
            stopping
                .filter_map(|it| self.find_service(&it.service))
                .try_for_each(|entry| self.check_hosts(entry, |_, _| true))?;
        }
        self.database_services()
            .try_for_each(|entry| self.check_partner(entry, release, has_downtime))
    }
}

impl Service {
    /// P14: whether the release is at or above the floor.
    #[must_use]
    pub fn allows(&self, release: &Release) -> bool {
        self.database().floor.generation <= release.generation()
    }

    /// Whether the release has a migration for the whole fleet that has not succeeded.
    #[must_use]
    pub fn will_migrate(&self, release: &Release) -> bool {
        let has_run = |migrations: &Arc<Migrations>| {
            migrations.states().any(|(_, state)| *state == MigrationState::Succeeded)
        };
        release.migrates && !self.migrations().get(&release.id).is_some_and(has_run)
    }

    /// Whether `schema set` has undone a migration that this completed release needs.
    pub(crate) fn is_migration_undone(&self, release: &Release) -> bool {
        let is_undone =
            self.migrations().get(&release.id).is_some_and(|migrations| migrations.undone);
        self.is_ahead(release)
            || ((release.generation() > 0 || is_undone) && self.will_migrate(release))
    }

    /// Looks up a release in the service's history.
    pub(in crate::fleet) fn release(&self, id: &ReleaseId) -> Option<&Release> {
        self.known_releases().find(|release| release.id == *id)
    }

    pub(in crate::fleet) fn known_releases(&self) -> impl Iterator<Item = &Release> {
        self.completed()
            .iter()
            .chain(self.owned_rollouts().filter_map(|rollout| rollout.target.as_ref()))
    }
}
