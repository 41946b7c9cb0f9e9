//! Checks of the promises, one per file. They use the real state of the simulated world wherever it
//! can differ from the machines' view, and never influence the run.

mod backup;
mod batches;
mod downtime;
mod intent;
mod joint;
mod outages;
mod overridden;
mod p01_capacity;
mod p02_migrate_once;
mod p03_gate;
mod p04_order;
mod p05_evidence;
mod p06_failed_stays_failed;
mod p07_joiners;
mod p08_outlives;
mod p09_staged_first;
mod p10_reasons;
mod p11_acknowledged;
mod p12_caller;
mod p13_no_gap;
mod p14_floor;
pub(crate) mod p21_safe_advice;
pub(crate) mod p22_no_dead_end;
mod p23_secrets;
pub(crate) mod p24_jobs;
pub(crate) mod p26_probation;
pub(crate) mod p27_data;
mod p28_stragglers;
mod recorded;
pub(crate) mod recoveries;
pub(crate) mod rollbacks;
mod soaks;
mod users;

use model::{
    Fence, Release, ReleaseId, ServiceName,
    fleet::{
        Command, Fleet, HostService, MigrationLock, Mutation, Reply, Request, Rollout, Task,
        UpgradeLock,
    },
};

use crate::{
    HostIndex, Scenario, ServiceIndex,
    coverage::Exception,
    world::{Instance, Leader, World, jobs::JobProcess},
};

/// The result of a check. An error has the violated promise and a description.
pub(crate) type Verdict = Result<(), (&'static str, String)>;

/// A log entry that was just applied.
pub(crate) struct AppliedEntry<'a> {
    pub(crate) before: &'a Fleet,
    pub(crate) after: &'a Fleet,
    pub(crate) command: &'a Command,
    pub(crate) mutation: &'a Mutation,
    pub(crate) reply: &'a Reply,
}

impl AppliedEntry<'_> {
    /// The request that this entry has carried out. A duplicate gets the same reply, but writes no
    /// event.
    fn request(&self) -> Option<&Request> {
        let Mutation::Request { request, .. } = self.mutation else { return None };
        self.after
            .events
            .back()
            .is_some_and(|event| event.revision == self.after.revision)
            .then_some(request)
    }

    /// The release whose quarantine an operator has asked to lift: directly, or by retrying its
    /// failed migration or marking it as succeeded.
    fn unquarantined(&self) -> Option<&ReleaseId> {
        match self.request()? {
            Request::ReleaseQuarantine { release }
            | Request::RetryMigration { release }
            | Request::ResolveMigration { release, verdict: model::fleet::Verdict::Succeeded } => {
                Some(release)
            }
            _ => None,
        }
    }

    /// Whether the entry records a database restore after which the rollback's target release
    /// cannot run.
    fn invalidates_rollback(&self, world: &World, rollback: &Rollout) -> bool {
        let Some(to) = &rollback.target else { return false };
        match self.request() {
            Some(Request::SetSchema { generation, undo, .. }) if !world.scenario.has_advice => {
                *generation < to.generation() || undo.contains(&to.id)
            }
            Some(Request::SetSchema { .. } | Request::RecordRestore { .. }) => {
                !world.storage.data.fits(to)
            }
            _ => false,
        }
    }

    /// Whether an earlier entry has deferred the undo of a joint push. This entry may then start
    /// that undo, whatever its own command is.
    fn follows_deferred_undo(&self) -> bool {
        let services = &self.before.services;
        services.values().filter_map(|service| service.active()).any(|active| {
            active.joint.iter().any(|other| services[other].active_id() != Some(active.id))
        })
    }

    /// The migration lock that this entry has granted.
    pub(crate) fn new_lock(&self, service: &ServiceName) -> Option<&MigrationLock> {
        let lock = self.after.services.get(service)?.migration_lock();
        lock.filter(|lock| lock.fence.revision == self.after.revision)
    }

    /// The change that this entry has granted.
    pub(crate) fn new_change<'a>(&self, host_service: &'a HostService) -> Option<&'a UpgradeLock> {
        host_service.change.as_ref().filter(|change| change.fence.revision == self.after.revision)
    }
}

/// The state of all checks.
pub(crate) struct Invariants {
    pub(crate) batches: batches::Batches,
    intent: intent::Intent,
    backups: backup::Backups,
    downtime: downtime::Downtime,
    floor: p14_floor::Floor,
    outages: outages::Outages,
    /// `outages` and `downtime` when the log was last copied.
    copy: (outages::Outages, downtime::Downtime),
    overrides: overridden::Overrides,
    capacity: p01_capacity::Capacity,
    pub(crate) migrate_once: p02_migrate_once::MigrateOnce,
    failed: p06_failed_stays_failed::FailedStaysFailed,
    waits: p10_reasons::Waits,
    acknowledgements: p11_acknowledged::Acknowledgements,
    secrets: p23_secrets::Secrets,
    pub(crate) jobs: p24_jobs::Jobs,
    pub(crate) probations: p26_probation::Probations,
    pub(crate) data: p27_data::Data,
    pub(crate) facts: recoveries::Facts,
    soaks: soaks::Soaks,
    pub(crate) users: users::Users,
}

impl Invariants {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        Self {
            batches: batches::Batches::default(),
            intent: intent::Intent::default(),
            backups: backup::Backups::default(),
            downtime: downtime::Downtime::default(),
            floor: p14_floor::Floor::default(),
            outages: outages::Outages::default(),
            copy: Default::default(),
            overrides: overridden::Overrides::default(),
            capacity: p01_capacity::Capacity::new(scenario.services.len()),
            migrate_once: p02_migrate_once::MigrateOnce::default(),
            failed: p06_failed_stays_failed::FailedStaysFailed::default(),
            waits: p10_reasons::Waits::default(),
            acknowledgements: p11_acknowledged::Acknowledgements::default(),
            secrets: p23_secrets::Secrets::default(),
            jobs: p24_jobs::Jobs::default(),
            probations: p26_probation::Probations::default(),
            data: p27_data::Data::default(),
            facts: recoveries::Facts::default(),
            soaks: soaks::Soaks::default(),
            users: users::Users::default(),
        }
    }

    /// A log entry was applied.
    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        self.overrides.on_entry(world, applied);
        self.soaks.on_entry(world, applied);
        self.migrate_once.on_entry(world, applied)?;
        if world.scenario.has_recoveries {
            self.facts.on_entry(world, applied)?;
        }
        self.jobs.on_entry(world, &self.facts, applied)?;
        p09_staged_first::on_entry(world, applied)?;
        if world.scenario.has_probation {
            self.probations.on_entry(world, &self.downtime, applied)?;
        }
        world.unless_recovering(self.check_history(world, applied))?;
        if world.recoveries.has_gap {
            return recorded::check_grants(applied);
        }

        self.data.on_entry(world, applied)?;
        self.failed.on_entry(world, applied)?;
        self.waits.on_entry(world, applied)?;
        self.intent.on_entry(applied)?;
        recorded::on_entry(applied)?;
        if world.scenario.database.is_some() {
            self.floor.on_entry(world, applied);
            backup::on_entry(world, applied)?;
            joint::on_entry(world, applied)?;
        }
        Ok(())
    }

    /// The checks that follow the log's history. Each also updates its records, even if another's
    /// violation is excused.
    fn check_history(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        self.outages.on_entry(applied, &self.downtime);
        let verdicts = [
            self.capacity.on_entry(world, &self.outages, applied),
            p05_evidence::on_entry(world, &self.outages, applied),
            p07_joiners::on_entry(world, applied),
            self.acknowledgements.on_entry(applied),
            self.check_rollbacks(world, applied),
            self.check_downtime(world, applied),
            p28_stragglers::on_entry(world, &self.overrides, applied),
            p12_caller::on_entry(world, &self.overrides, &self.probations, applied),
        ];
        verdicts.into_iter().collect()
    }

    fn check_rollbacks(&self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        rollbacks::on_entry(applied, |rollback| {
            // A stop for a restore suspends the active rollout, and empties the queue.
            let active = applied.after.services[&rollback.service].active();
            let is_dequeued = applied.request() == Some(&Request::Stop)
                && active.is_some_and(|active| self.outages.is_suspended(active));
            world
                .exempts(Exception::RestoredRollback, applied.invalidates_rollback(world, rollback))
                || world.exempts(Exception::DequeuedRollback, is_dequeued)
        })
    }

    fn check_downtime(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        if world.scenario.database.is_some() {
            self.downtime.inherit_on_retry(applied);
            self.downtime.on_entry(world, applied)?;
        } else if world.scenario.has_data {
            self.downtime.record_request(applied);
        }
        Ok(())
    }

    /// The log is copied.
    pub(crate) fn on_copy(&mut self) {
        self.copy = (self.outages.clone(), self.downtime.clone());
    }

    /// A cluster begins from the copy of the log, or from nothing.
    pub(crate) fn on_new_cluster(&mut self, world: &World, has_copy: bool) {
        (self.outages, self.downtime) =
            if has_copy { self.copy.clone() } else { Default::default() };
        self.acknowledgements = Default::default();
        self.probations.on_new_cluster(world);
        self.adopt(world);
    }

    /// The log may have taken state from a disk.
    pub(crate) fn adopt(&mut self, world: &World) {
        self.outages.adopt(world);
    }

    /// A host leaves or joins the balancer.
    pub(crate) fn check_balancer_call(
        &mut self,
        world: &World,
        instance: Instance,
        join: bool,
    ) -> Verdict {
        if join {
            return p04_order::check_join(world, instance);
        }
        p13_no_gap::check_leave(world, &self.overrides, instance)?;
        self.batches.check_disruption(world, instance)?;
        world.unless_recovering(self.capacity.check_disruption(world, &self.overrides, instance))
    }

    /// A process is about to be stopped.
    pub(crate) fn check_stop(&mut self, world: &World, instance: Instance) -> Verdict {
        p08_outlives::check_stop(world, instance)?;
        p04_order::check_stop(world, instance)?;
        p13_no_gap::check_stop(world, instance)?;
        self.batches.check_disruption(world, instance)?;
        world.unless_recovering(self.capacity.check_disruption(world, &self.overrides, instance))
    }

    /// A process is about to be started.
    pub(crate) fn check_start(
        &mut self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        release: &Release,
        fence: Fence,
    ) -> Verdict {
        p03_gate::check_start(world, &self.migrate_once, host, service, release)?;
        self.secrets.check_start(world, (host, service), release, fence)?;
        if world.recoveries.has_gap {
            return self.facts.check_start(world, host, service, release);
        }
        self.failed.check_start(world, host, service, release, fence)
    }

    /// A keeper is about to start a process, on request or by itself.
    pub(crate) fn check_spawn(
        &mut self,
        world: &World,
        instance: Instance,
        release: &ReleaseId,
    ) -> Verdict {
        self.data.check_host(world, instance.host, instance.service, release)?;
        p27_data::check_alone(world, instance, release)?;
        self.facts.record_spawn(instance.service, release);
        self.check_running(world, instance, release, None)
    }

    /// Checks a process against its database. `starting` is the grant of a task that is about to
    /// start.
    fn check_running(
        &self,
        world: &World,
        instance: Instance,
        release: &ReleaseId,
        starting: Option<Fence>,
    ) -> Verdict {
        if self.overrides.was_untracked(instance) {
            return Ok(());
        }
        if world.recoveries.has_gap {
            return self.facts.check_running(world, instance, release, starting);
        }
        p21_safe_advice::check_running(world, instance, release)?;
        self.floor.check_running(world, instance, release)?;
        self.downtime.check_running(world, instance, release)
    }

    /// A program is about to be started under the migration lock.
    pub(crate) fn check_task_start(
        &mut self,
        world: &World,
        instance: Instance,
        release: &Release,
        fence: Fence,
        task: Task,
    ) -> Verdict {
        if !world.recoveries.has_gap {
            self.migrate_once.check_start(world, instance, release, fence, task)?;
        }
        self.data.check_host(world, instance.host, instance.service, &release.id)?;
        if task == Task::Migrate && !world.recoveries.has_gap {
            let verdict = p27_data::check_alone(world, instance, &release.id);
            let is_untracked = verdict.is_err() && self.overrides.was_untracked(instance);
            if !world.exempts(Exception::MigrationAfterBrokenSlot, is_untracked) {
                verdict?;
            }
        }
        self.facts.check_task_start(world, fence)?;
        p23_secrets::check_present(world, instance.host, instance.service, release)?;
        self.backups.check_start(world, instance, release, task)?;
        self.floor.on_task_start(release, fence, task);
        self.downtime.on_task_start(fence);
        for job in world
            .running_jobs()
            .filter(|job| world.scenario.sharing_database(instance.service).contains(&job.service))
        {
            self.jobs.check_running(
                world,
                (&self.floor, &self.downtime, &self.facts),
                job,
                Some((task, fence)),
            )?;
        }
        let mut processes = world
            .scenario
            .sharing_database(instance.service)
            .flat_map(|service| world.processes(service));
        processes.try_for_each(|(instance, release)| {
            self.check_running(world, instance, release, Some(fence))
        })
    }

    /// A program under the migration lock has really succeeded.
    pub(crate) fn on_task_success(
        &mut self,
        world: &World,
        instance: Instance,
        release: &ReleaseId,
        task: Task,
    ) {
        match task {
            Task::Migrate => self.migrate_once.record_success(world, instance, release),
            Task::BackupForMigrate | Task::BackupForContract => {
                self.backups.record_success(instance, release);
            }
            Task::Contract => (),
        }
    }

    /// A job's process is about to start.
    pub(crate) fn check_job_start(&mut self, world: &World, process: &JobProcess) -> Verdict {
        self.data.check_host(world, process.host, process.service, &process.run.release.id)?;
        p23_secrets::check_present(world, process.host, process.service, &process.run.release)?;
        self.jobs.check_start(world, process)?;
        self.jobs.check_running(world, (&self.floor, &self.downtime, &self.facts), process, None)
    }

    /// A host has just stored the end of a change.
    pub(crate) fn check_change_end(
        &mut self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        fence: Fence,
    ) -> Verdict {
        let front = world.front(host, service);
        world.instances(front).try_for_each(|instance| {
            p04_order::check_change_end(world, instance, fence, &self.overrides, &self.soaks)
        })?;
        self.batches.check_change_end(world, front)?;
        self.secrets.check_change_end(world, host, service)?;
        p13_no_gap::check_change_end(world, front, fence)
    }

    /// A leader has planned.
    pub(crate) fn check_plan(&mut self, world: &World, leader: &Leader, fleet: &Fleet) -> Verdict {
        self.probations.on_plan(world, leader, fleet);
        p24_jobs::check_plan(leader, fleet)?;
        p10_reasons::check_plan(world, leader, fleet)
    }

    /// A host was booted a while ago.
    pub(crate) fn check_serving_after_boot(&mut self, world: &World, host: HostIndex) -> Verdict {
        p08_outlives::check_serving_after_boot(world, host)
    }

    /// The run has settled.
    pub(crate) fn check_settled(&mut self, world: &World) -> Verdict {
        p13_no_gap::check_settled(world)?;
        p11_acknowledged::check_settled(world)
    }
}
