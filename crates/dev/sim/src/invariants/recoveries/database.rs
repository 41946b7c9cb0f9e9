//! P2 (migrate once), P14 (floor) and downtimes, across clusters and applications.

use std::{collections::BTreeSet, ops::Range};

use model::{
    Fence, Release, ReleaseId,
    fleet::{Lock, MigrationEnd, MigrationLock, Mutation, Refusal, Reply, Report, Request, Task},
    policy::MigratePer,
};

use super::{AppliedEntry, Facts, Trail, Verdict, rejects_claim};
use crate::{
    HostIndex, ServiceIndex,
    coverage::Exception,
    scenario::OTHER_RELEASE,
    world::{Instance, World, recoveries::DatabaseId},
};

/// A granted migration or contract.
pub(super) struct TaskRun {
    lock: MigrationLock,
    instance: Instance,
    database: DatabaseId,
    per: MigratePer,
    has_started: bool,
    /// Its host no longer has the record of the grant.
    has_lost_ledger: bool,
    /// The oldest generation that works after it.
    floor: u32,
    /// The services that must be down while it runs.
    down: Vec<ServiceIndex>,
    /// The partners whose link to the database an operator had discarded with their disks.
    unlinked: Vec<ServiceIndex>,
    /// The releases that it may have broken, until an operator asks for them.
    broken: BTreeSet<(ServiceIndex, ReleaseId)>,
    /// The hosts that had not joined the cluster at the grant.
    absent: BTreeSet<(HostIndex, ServiceIndex)>,
    /// An operator has declared that it has ended, and may have allowed another run.
    is_resolved: bool,
    /// The number of clusters before the one that granted it.
    cluster: u32,
    /// A later cluster has accepted a push or rollback. Those do not wait for unknown results.
    is_passed_over: bool,
    /// The releases of those pushes. Only they may start during its downtime.
    pushed_over: BTreeSet<ReleaseId>,
    /// The migration of such a push has succeeded, which ends the wait of jobs.
    is_superseded: bool,
}

impl TaskRun {
    fn is_running(&self, world: &World) -> bool {
        let run = world.keeper(self.instance).migration.as_ref();
        run.is_some_and(|run| run.fence == self.lock.fence && run.end.is_none())
    }

    fn must_run_alone(&self, world: &World) -> bool {
        !self.is_resolved && !world.exempts(Exception::DeployedAnyway, self.is_passed_over)
    }

    fn keeps_down(&self, world: &World, release: &ReleaseId) -> bool {
        !self.is_resolved
            && !world.exempts(Exception::DeployedAnyway, self.pushed_over.contains(release))
    }

    /// A later cluster has begun a rollout for this request.
    fn pass_over(&mut self, request: &Request) {
        self.is_passed_over = true;
        self.pushed_over.extend(match request {
            Request::Push { release, .. } => Some(release.id.clone()),
            Request::Follow(reading) => reading.fingerprint.parse().ok(),
            _ => None,
        });
    }

    /// Whether the log of an earlier run is lost, and its host has not shown its ledger. Checkpoints
    /// name only the latest releases.
    fn cannot_know(&self, world: &World, earlier: &Self) -> bool {
        let Instance { host, service, .. } = earlier.instance;
        let lacks_ledger = earlier.has_lost_ledger || self.absent.contains(&(host, service));
        world.exempts(Exception::NoLedger, earlier.cluster < self.cluster && lacks_ledger)
    }

    /// Whether both runs migrate only their own hosts, and the lock of the earlier one was lost with
    /// the log. A new host then does not wait for that run.
    fn has_other_data(&self, world: &World, earlier: &Self) -> bool {
        let are_separate = self.per == MigratePer::Host
            && earlier.per == MigratePer::Host
            && self.instance.host != earlier.instance.host;
        world.exempts(Exception::OtherHostsData, earlier.cluster < self.cluster && are_separate)
    }

    fn repeats(&self, earlier: &Self) -> bool {
        let (release, other) = (&self.lock.release, &earlier.lock.release);
        let is_per_host = [self.per, earlier.per].contains(&MigratePer::Host);
        match (self.lock.task, earlier.lock.task) {
            (Task::Contract, Task::Contract) => release.generation() == other.generation(),
            (Task::Migrate, Task::Migrate) => {
                release.id == other.id && (!is_per_host || self.instance == earlier.instance)
            }
            _ => false,
        }
    }

    /// An operator's request for a service on this database was accepted.
    fn on_request(&mut self, world: &World, request: &Request) {
        match request {
            Request::Push { release, .. } => self.broken.retain(|(_, id)| *id != release.id),
            Request::Follow(reading) => {
                self.broken.retain(|(_, id)| id.as_str() != reading.fingerprint);
            }
            Request::Rollback
            | Request::Revert(_)
            | Request::RollbackAndQuarantine
            | Request::Abort { .. } => self.broken.clear(),
            Request::SetSchema { generation, .. } => {
                self.floor = self.floor.min(*generation);
                self.broken.clear();
                self.is_resolved = true;
            }
            Request::ResolveMigration { release, .. }
            | Request::RetryMigration { release }
            | Request::ReleaseQuarantine { release } => {
                let generation =
                    world.release_spec(self.instance.service, release).release().generation();
                self.is_resolved |= *release == self.lock.release.id
                    || self.lock.task == Task::Contract
                        && generation == self.lock.release.generation();
            }
            Request::BreakGrant { lock: Lock::Migration, fence } => {
                self.is_resolved |= *fence == self.lock.fence;
            }
            _ => (),
        }
    }
}

impl Facts {
    pub(super) fn record_tasks(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        if let (Mutation::Request { service, .. }, Some(request)) =
            (applied.mutation, applied.request())
            && let Some(service) = world.service_number(service)
        {
            let sharing = world.scenario.sharing_database(service);
            for (run, _) in self.tasks.iter_mut().filter(|it| sharing.contains(&it.1.service)) {
                run.on_request(world, request);
                if run.cluster < world.recoveries.lost_clusters
                    && matches!(applied.reply, Reply::Accepted(_))
                {
                    run.pass_over(request);
                }
            }
        }
        if let Mutation::Report {
            report: Report::MigrationEnded { fence, end: MigrationEnd::Succeeded, .. },
            ..
        } = applied.mutation
            && *applied.reply == Reply::Done
        {
            self.record_success(*fence);
        }
        for (service, name) in world.services.iter().enumerate() {
            // A partner's disks hold its own record of the downtime.
            if rejects_claim(world, applied, service) {
                self.overruled.insert(service);
                for (run, trail) in &mut self.tasks {
                    if run.cluster < world.recoveries.lost_clusters
                        && !trail.is_in_copy
                        && trail.service != service
                        && run.down.contains(&service)
                    {
                        trail.excuse = Some(Exception::Discarded);
                    }
                }
            }
            if let Some(lock) = applied.new_lock(name).filter(|lock| !lock.task.is_backup()) {
                self.tasks.push((self.new_run(world, service, lock), Trail::new(service)));
            }
        }
    }

    fn record_success(&mut self, fence: Fence) {
        let runs = self.tasks.iter_mut().rev().map(|(run, _)| run);
        let mut runs = runs.skip_while(|run| run.lock.fence != fence);
        let Some(later) = runs.next().filter(|run| run.lock.task == Task::Migrate) else { return };
        for earlier in runs.filter(|run| run.database == later.database) {
            earlier.is_superseded |= earlier.is_passed_over;
        }
    }

    fn new_run(&self, world: &World, service: ServiceIndex, lock: &MigrationLock) -> TaskRun {
        let release = &lock.release;
        let mut down = Vec::new();
        let mut broken = BTreeSet::new();
        for other in world.scenario.sharing_database(service) {
            let Some(record) = world.service_record(other) else { continue };
            let has_downtime = record.active().is_some_and(|active| {
                active.downtime.requested
                    && active.downtime.stopped
                    && active.target.as_ref().is_some_and(|it| it.id == release.id)
            });
            if lock.task != Task::Migrate || !has_downtime {
                continue;
            }
            down.push(other);
            if release.schema.is_none() {
                let queued = record.next().and_then(|next| next.target.as_ref());
                broken.extend(self.spawned.iter().filter(|(of, _)| *of == other).cloned());
                for wanted in queued.into_iter().chain([release]) {
                    broken.remove(&(other, wanted.id.clone()));
                }
            }
        }

        let migrations =
            world.service_record(service).and_then(|it| it.migrations().get(&release.id));
        let is_unlinked = |other: &ServiceIndex| {
            *other != service
                && (self.overruled.contains(other) || self.overruled.contains(&service))
                && world.service_record(*other).is_some_and(|it| it.database().partners.is_empty())
        };
        TaskRun {
            lock: lock.clone(),
            unlinked: world.scenario.sharing_database(service).filter(is_unlinked).collect(),
            instance: Instance::first(world.names[&lock.host], service),
            database: world.database_of(service, &release.id),
            per: migrations.map_or(MigratePer::Fleet, |migrations| migrations.per),
            has_started: false,
            has_lost_ledger: false,
            floor: if lock.task == Task::Contract {
                release.generation()
            } else {
                release.tolerates()
            },
            down,
            broken,
            absent: self.absent.clone(),
            is_resolved: false,
            cluster: world.recoveries.lost_clusters,
            is_passed_over: false,
            pushed_over: BTreeSet::new(),
            is_superseded: false,
        }
    }

    pub(super) fn forget_ledgers(&mut self, host: HostIndex, services: &Range<ServiceIndex>) {
        for (run, trail) in &mut self.tasks {
            run.has_lost_ledger |= run.instance.host == host && services.contains(&trail.service);
        }
        self.tasks.retain(|(run, _)| run.per == MigratePer::Fleet || !run.has_lost_ledger);
    }

    fn started_on(&self, database: DatabaseId) -> impl Iterator<Item = &(TaskRun, Trail)> {
        self.tasks.iter().filter(move |(run, _)| run.has_started && run.database == database)
    }

    /// A program is about to start under the migration lock.
    pub(in crate::invariants) fn check_task_start(
        &mut self,
        world: &World,
        fence: Fence,
    ) -> Verdict {
        let Some(index) = self.tasks.iter().rposition(|(run, _)| run.lock.fence == fence) else {
            return Ok(());
        };
        let (run, _) = &self.tasks[index];
        for (earlier, trail) in self.started_on(run.database) {
            let problem =
                if run.repeats(earlier) && !earlier.is_resolved && !run.cannot_know(world, earlier)
                {
                    "again"
                } else if earlier.is_running(world)
                    && earlier.must_run_alone(world)
                    && !run.has_other_data(world, earlier)
                {
                    "while another program runs"
                } else {
                    continue;
                };
            if !run.is_resolved
                && !world.exempts(Exception::Discarded, run.unlinked.contains(&trail.service))
                && trail.binds(world)
            {
                let MigrationLock { task, release, .. } = &run.lock;
                return Err((
                    "P2",
                    format!("{} starts {task} of {} {problem}", run.instance, release.id),
                ));
            }
        }

        let (run, trail) = &mut self.tasks[index];
        run.has_started = true;
        trail.witnesses.insert(run.instance.host);
        Ok(())
    }

    pub(in crate::invariants) fn record_spawn(
        &mut self,
        service: ServiceIndex,
        release: &ReleaseId,
    ) {
        self.spawned.insert((service, release.clone()));
    }

    /// Checks a process or job against its database. `starting` is the grant of a task that is
    /// about to start.
    pub(in crate::invariants) fn check_running(
        &self,
        world: &World,
        instance: Instance,
        release: &ReleaseId,
        starting: Option<Fence>,
    ) -> Verdict {
        let Instance { host, service, .. } = instance;
        let generation = world.release_spec(service, release).schema.unwrap_or_default().generation;
        for (run, trail) in self.started_on(world.database_of(service, release)) {
            let is_running = starting == Some(run.lock.fence) || run.is_running(world);
            let (promise, problem) = if generation < run.floor {
                ("P14", "below the floor")
            } else if run.broken.contains(&(service, release.clone())) {
                ("downtime", "by itself after the migration")
            } else if run.down.contains(&service) && is_running && run.keeps_down(world, release) {
                ("downtime", "during the migration")
            } else {
                continue;
            };
            if !world.exempts(Exception::AbsentHost, run.absent.contains(&(host, service)))
                && !world.exempts(Exception::Discarded, run.unlinked.contains(&service))
                && trail.binds(world)
            {
                return Err((
                    promise,
                    format!("{instance} runs {release} {problem} of {}", run.lock.release.id),
                ));
            }
        }
        Ok(())
    }

    /// Whether a migration or contract runs on the release's database, and the fleet must know.
    pub(in crate::invariants) fn is_migrating(
        &self,
        world: &World,
        service: ServiceIndex,
        release: &Release,
    ) -> bool {
        self.started_on(world.database_of(service, &release.id)).any(|(run, trail)| {
            run.is_running(world)
                && !world.exempts(Exception::ResolvedEarly, run.is_resolved)
                && !world.exempts(Exception::DeployedAnyway, run.is_superseded)
                && !world.exempts(Exception::Discarded, run.unlinked.contains(&service))
                && trail.binds(world)
        })
    }
}

/// One application's database never sets the floor of another.
pub(super) fn check_separation(world: &World, applied: &AppliedEntry<'_>) -> Verdict {
    if let Mutation::Request { service, request: Request::Push { release, .. }, .. } =
        applied.mutation
        && let Reply::Refused(refusal @ (Refusal::BelowFloor { .. } | Refusal::NotTolerated { .. })) =
            applied.reply
        && release.id.as_str() == OTHER_RELEASE
    {
        return Err((
            "removal",
            format!("the former database of {service} blocks another application: {refusal}"),
        ));
    }
    for (service, name) in world.services.iter().enumerate() {
        if let Some(record) = world.service_record(service)
            && let Some(own) = record.last_completed()
            && let Some(other) = &record.database().floor.raised_by
            && world.database_of(service, &own.id) != world.database_of(service, other)
            && !world.exempts(Exception::PresumedRename, has_returned(world, service, own))
        {
            return Err((
                "removal",
                format!("{other} of another application has raised the floor of {name}"),
            ));
        }
    }
    Ok(())
}

/// Whether a recovery has given the only service back to its former application. The fleet cannot
/// tell the other application from a renamed one, and keeps the higher floor.
fn has_returned(world: &World, service: ServiceIndex, own: &Release) -> bool {
    world.recoveries.lost_clusters > 0
        && world.scenario.sharing_database(service).len() == 1
        && own.id.as_str() != OTHER_RELEASE
}
