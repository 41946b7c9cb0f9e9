//! P24 jobs: a job starts at most once per due time, and never overlaps itself. It does not start
//! during a migration or run on an incompatible database, and it runs again after the faults end.
//!
//! The start conditions are checked at the log entry that allows a run, because its process always
//! starts a bit later.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence, JobName, Release, ServiceName,
    definition::{JobDefinition, Schedule},
    fleet::{
        Fleet, JobReport, JobRun, JobStep, JobTrigger, Lock, Mutation, Obstacle, Reply, Report,
        Request, Rollout, Task,
    },
    planner::{
        HoldReason,
        jobs::{JobPlan, MAX_CLOCK_SKEW_MS},
    },
    time::WallTime,
};

use super::{AppliedEntry, Verdict, downtime::Downtime, p14_floor::Floor, recoveries::Facts};
use crate::{
    ServiceIndex,
    coverage::Exception,
    world::{
        Instance, Leader, World,
        jobs::{JobProcess, due_times},
    },
};

#[derive(Default)]
pub(crate) struct Jobs {
    /// The locks of jobs and migrations that an operator broke.
    broken_locks: BTreeSet<Fence>,
    /// The true time at which each schedule was first deployed.
    deployed: BTreeMap<(ServiceName, JobName, Schedule), WallTime>,
    /// The latest time that was started, skipped or passed over by a new schedule.
    handled: BTreeMap<(ServiceName, JobName), WallTime>,
    /// The services that have defined each job, by its command.
    homes: BTreeMap<Vec<String>, BTreeSet<ServiceName>>,
    /// The runs whose host had not joined a new cluster when that allowed another start.
    unseen_runs: BTreeSet<Fence>,
}

/// Jobs of one name are really the same job only if they have the same command.
pub(super) fn command_of(run: &JobRun) -> &[String] {
    let mut jobs = run.release.definition.iter().flat_map(|definition| &definition.jobs);
    jobs.find(|job| job.name == run.job).map_or(&[], |job| &job.command)
}

fn violation(run: &JobRun, text: &str) -> Verdict {
    Err(("P24", format!("the job {} on {} ({:?}) {text}", run.job, run.host, run.trigger)))
}

/// The migrations, contracts and backups that really run on the service's database.
fn tasks(world: &World, service: ServiceIndex) -> impl Iterator<Item = (Task, Fence)> {
    let instances =
        |service| (0..world.hosts.len()).map(move |host| Instance::first(host, service));
    let runs = world
        .scenario
        .sharing_database(service)
        .flat_map(instances)
        .filter_map(|it| world.keeper(it).migration.as_ref());
    runs.filter(|run| run.end.is_none()).map(|run| (run.task, run.fence))
}

/// Whether a due time may run twice: `cluster recover` has lost the record of the first start, and
/// a wrong clock puts the due time after the recovery.
fn may_repeat(world: &World, run: &JobRun, due: WallTime) -> bool {
    let recovered = world.jobs.lost_starts.get(&run.fence);
    world.exempts(
        Exception::LostStart,
        recovered.is_some_and(|at| due.0 + world.jobs.max_lag > at.0),
    )
}

impl Jobs {
    fn is_lock_broken(&self, world: &World, exception: Exception, fence: Fence) -> bool {
        world.exempts(exception, self.broken_locks.contains(&fence))
    }

    pub(crate) fn on_entry(
        &mut self,
        world: &World,
        facts: &Facts,
        applied: &AppliedEntry<'_>,
    ) -> Verdict {
        if let Some(Request::BreakGrant { lock: Lock::Job(_) | Lock::Migration, fence }) =
            applied.request()
        {
            self.broken_locks.insert(*fence);
        }
        for job in world.services.iter().flat_map(|name| applied.after.defined_jobs(name)) {
            let key = (job.service.clone(), job.name.clone(), job.schedule.clone());
            self.deployed.entry(key).or_insert_with(|| world.true_wall());
            if !self.homes.get(&job.command).is_some_and(|homes| homes.contains(&job.service)) {
                self.homes.entry(job.command.clone()).or_default().insert(job.service.clone());
            }
        }
        if let Mutation::Job {
            service,
            job,
            step: JobStep::Skip { due: time, .. } | JobStep::Reschedule { now: time, .. },
        } = applied.mutation
            && *applied.reply == Reply::Done
        {
            self.record_handled(service, job, *time);
        }
        if let Mutation::Report {
            service, report: Report::Job(JobReport::Start { job, .. }), ..
        } = applied.mutation
            && let Some(number) = world.service_number(service)
            && let Some(run) =
                applied.after.services[service].jobs().get(job).and_then(|it| it.running())
            && applied.before.services[service].jobs()[job].running().is_none()
        {
            if let JobTrigger::Due(due) = run.trigger {
                self.record_handled(service, job, due);
            }
            let unseen = world.running_jobs().filter(|it| facts.is_absent(it.host, it.service));
            self.unseen_runs.extend(unseen.map(|process| process.run.fence));

            facts.check_job_release(world, number, run)?;
            self.check_service(world, facts, number, run)?;
            self.check_due_time(world, service, run)?;
        }
        Ok(())
    }

    fn record_handled(&mut self, service: &ServiceName, job: &JobName, time: WallTime) {
        let handled = self.handled.entry((service.clone(), job.clone())).or_default();
        *handled = time.max(*handled);
    }

    /// A due time that has not started stays due, or the job shows why it waits. `wall` is the
    /// leader's clock.
    pub(crate) fn check_forecasts(&self, world: &World, plan: &JobPlan, wall: WallTime) -> Verdict {
        for ((service, name), forecast) in &plan.forecasts {
            if forecast.wait.is_some() || forecast.next.is_some_and(|next| next <= wall) {
                continue;
            }
            let Some(job) = world.fleet.defined_jobs(service).find(|job| job.name == *name) else {
                continue;
            };
            let record = world.fleet.services[service].jobs().get(name);
            if record.is_none_or(|record| record.schedule.as_ref() != Some(&job.schedule)) {
                continue;
            }

            let homes = self.homes.get(&job.command).into_iter().flatten();
            let handled = homes.filter_map(|home| self.handled.get(&(home.clone(), name.clone())));
            if handled.max().copied() < due_times(&job.schedule, wall).latest {
                return Err((
                    "P24",
                    format!("the job {name} of {service} misses a due time without a reason"),
                ));
            }
        }
        Ok(())
    }

    fn check_service(
        &self,
        world: &World,
        facts: &Facts,
        number: ServiceIndex,
        run: &JobRun,
    ) -> Verdict {
        let Some(service) = world.service_record(number) else { return Ok(()) };
        let is_migrating = if world.recoveries.has_gap {
            facts.is_migrating(world, number, &run.release)
        } else {
            tasks(world, number).any(|(_, fence)| {
                !self.is_lock_broken(world, Exception::BrokenMigrationLock, fence)
            })
        };
        if is_migrating {
            violation(run, "starts during a migration")
        } else if service.stopped().is_some() {
            violation(run, "starts during a stop")
        } else if service.active().is_some_and(|active| active.downtime.stopped) {
            violation(run, "starts during a downtime")
        } else if service.last_completed() != Some(&run.release) {
            violation(run, "is not from the last completed release")
        } else {
            Ok(())
        }
    }

    fn check_due_time(&self, world: &World, service: &ServiceName, run: &JobRun) -> Verdict {
        let JobTrigger::Due(due) = run.trigger else { return Ok(()) };
        let Some(job) = run.release.jobs(service).find(|job| job.name == run.job) else {
            return violation(run, "is not defined");
        };
        let deployed = self.deployed[&(service.clone(), job.name.clone(), job.schedule.clone())];
        if due_times(&job.schedule, run.granted_at).latest != Some(due) {
            violation(run, "was not the latest due time at its grant")
        } else if due < deployed
            && !world.exempts(Exception::ClockBehind, due.0 + world.jobs.max_lag >= deployed.0)
        {
            violation(run, "was due before its schedule was deployed")
        } else if due.0 > world.true_wall().0 + MAX_CLOCK_SKEW_MS
            && !world.exempts(Exception::ClocksAhead, world.jobs.was_majority_ahead)
        {
            violation(run, "starts long before it is due")
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_start(&self, world: &World, process: &JobProcess) -> Verdict {
        let run = &process.run;
        if world.jobs.opted_out.contains(&(process.host, process.service)) {
            return violation(run, "starts on a host that has opted out");
        }
        for other in
            world.jobs.processes.iter().filter(|other| command_of(&other.run) == command_of(run))
        {
            if let JobTrigger::Due(due) = run.trigger
                && other.run.trigger == run.trigger
                && !may_repeat(world, &other.run, due)
            {
                return violation(run, "starts twice");
            }
            let fences = [other.run.fence, run.fence];
            if other.ends_at > world.at
                && !world
                    .exempts(Exception::AbsentHost, self.unseen_runs.contains(&other.run.fence))
                && !fences
                    .iter()
                    .any(|it| self.is_lock_broken(world, Exception::BrokenJobLock, *it))
            {
                return violation(run, &format!("overlaps its run on h{}", other.host));
            }
        }
        Ok(())
    }

    /// Checks a running job against the database. `starting` is a database task that is about to
    /// start.
    pub(crate) fn check_running(
        &self,
        world: &World,
        (floor, downtime, facts): (&Floor, &Downtime, &Facts),
        process: &JobProcess,
        starting: Option<(Task, Fence)>,
    ) -> Verdict {
        let run = &process.run;
        let mut exclusive = tasks(world, process.service)
            .chain(starting)
            .filter(|(task, fence)| *task == Task::Contract || downtime.covers_migration(*fence));
        let verdict = if world.recoveries.has_gap {
            let instance = Instance::first(process.host, process.service);
            let fence = starting.map(|(_, fence)| fence);
            match facts.check_running(world, instance, &run.release.id, fence) {
                Ok(()) => return Ok(()),
                Err((_, text)) => violation(run, &format!("does not fit its database: {text}")),
            }
        } else if exclusive
            .any(|(_, fence)| !self.is_lock_broken(world, Exception::BrokenMigrationLock, fence))
        {
            violation(run, "runs during a contract, or the migration of a downtime")
        } else if floor
            .check_running(world, Instance::first(process.host, process.service), &run.release.id)
            .is_err()
        {
            violation(run, "runs below the floor")
        } else {
            return Ok(());
        };
        if self.is_lock_broken(world, Exception::BrokenJobLock, run.fence) {
            Ok(())
        } else {
            verdict
        }
    }
}

/// A rollback never waits for a job.
pub(crate) fn check_plan(leader: &Leader, fleet: &Fleet) -> Verdict {
    for hold in &leader.holds {
        if let HoldReason::Blocked { obstacle } = &hold.why
            && let Obstacle::JobRunning { .. }
            | Obstacle::JobHostSilent { .. }
            | Obstacle::JobsUnreported { .. } = obstacle
            && let Some(id) = hold.rollout
            && fleet.services[&hold.service]
                .rollouts()
                .get(&id)
                .is_some_and(|it| Rollout::is_rollback(it))
        {
            return Err(("P24", format!("the rollback {id} waits: {obstacle}")));
        }
    }
    Ok(())
}

/// A job that could run, and has not run on schedule since the faults ended.
pub(crate) fn overdue_job(world: &World) -> Option<&JobName> {
    let faults_ended_at = world.scenario.end_time();
    let has_run = |command: &[String]| {
        let mut recent =
            world.jobs.processes.iter().filter(|process| process.started_at > faults_ended_at);
        recent.any(|it| {
            command_of(&it.run) == command && matches!(it.run.trigger, JobTrigger::Due(_))
        })
    };
    world.services.iter().enumerate().find_map(|(number, name)| {
        let release = world.service_record(number)?.last_completed()?;
        let job = release
            .jobs(name)
            .find(|job| !has_run(&job.command) && !is_elsewhere(world, name, job))?;
        (!cannot_run(world, number, release)).then_some(&job.name)
    })
}

/// Whether the fleet has given the job to another service. That service may have dropped it since.
fn is_elsewhere(world: &World, name: &ServiceName, job: &JobDefinition) -> bool {
    let mut homes =
        world.invariants.iter().flat_map(|it| it.jobs.homes.get(&job.command)).flatten();
    world.fleet.defined_jobs(name).all(|it| it.name != job.name)
        && world.exempts(Exception::MovedJob, homes.any(|home| home != name))
}

fn cannot_run(world: &World, number: ServiceIndex, release: &Release) -> bool {
    let name = &world.services[number];
    let service = &world.fleet.services[name];
    let included = world
        .fleet
        .hosts_declaring(name)
        .filter(|(_, host_service)| host_service.excluded.is_none());
    let has_host = included.filter_map(|(host, _)| world.host_number(host)).any(|host| {
        !world.jobs.opted_out.contains(&(host, number))
            && world.is_in_service(host, number)
            && world.hosts[host].disks[number].ledger.serving.as_ref() == Some(release)
            && world.release_spec(number, &release.id).defect_on(host).is_none()
    });
    let is_unfit = !service.allows(release)
        || service.is_ahead(release)
        || service.quarantine().contains_key(&release.id);
    world.exempts(Exception::NoJobHost, !has_host)
        || world.exempts(Exception::UnfitJobRelease, is_unfit)
        || world.exempts(Exception::ClocksAhead, world.jobs.was_majority_ahead)
}
