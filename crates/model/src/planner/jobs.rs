//! Decides which jobs are due, and on which hosts they run.
//!
//! This is the only plan that depends on the wall clock, so the leader makes it apart from
//! [`plan`](super::plan).

use std::collections::{BTreeMap, BTreeSet};

use super::{Hold, HoldReason, ServicePlanner, Sightings};
use crate::{
    HostId, JobName, ServiceName, Timestamp,
    definition::Schedule,
    fleet::{Fleet, Job, JobStep, JobWait, Mutation, Obstacle, View, since},
    time::WallTime,
};

/// Clocks that differ by more than this count as wrong.
pub const MAX_CLOCK_SKEW_MS: u64 = 120_000;
/// A removed job's record is kept this long. If a push defines the job again, it then does not run
/// a second time for a due time that was already handled.
const RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
/// Limits the work of one plan after a long outage. Further steps count the rest.
const MAX_SKIPS_PER_STEP: u64 = 1000;

/// The due times around a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DueTimes {
    /// The latest at or before that moment.
    pub latest: Option<WallTime>,
    /// The first after it.
    pub next: Option<WallTime>,
}

/// Evaluates a schedule at a given time. Cron's syntax and the time zones are outside the model.
pub type Calendar<'a> = &'a dyn Fn(&Schedule, WallTime) -> Result<DueTimes, String>;

/// The inputs for planning jobs.
pub struct JobPlanner<'a> {
    pub fleet: &'a Fleet,
    pub sightings: &'a Sightings,
    /// The holds of the last plan.
    pub holds: Vec<&'a Hold>,
    pub now: Timestamp,
    pub wall: WallTime,
    pub calendar: Calendar<'a>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct JobPlan {
    pub mutations: Vec<Mutation>,
    pub forecasts: BTreeMap<(ServiceName, JobName), JobForecast>,
}

/// When a job will run, for `status`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobForecast {
    /// In the past if a due time is waiting to start.
    pub next: Option<WallTime>,
    /// Why the job could not start now, whether or not it is due.
    pub wait: Option<JobWait>,
}

impl JobPlanner<'_> {
    #[must_use]
    pub fn plan(&self) -> JobPlan {
        let mut plan = JobPlan::default();
        for (name, service) in &self.fleet.services {
            let defined = self.fleet.defined_jobs(name).map(|job| &job.name);
            for job in defined.chain(service.jobs().keys()).collect::<BTreeSet<_>>() {
                let view = self.fleet.view(name, service);
                let record = service.jobs().get(job).cloned().unwrap_or_default();
                let forecast = self.forecast(&view, job, &record);
                if let Some(step) = self.step(&view, job, &record, &forecast) {
                    plan.mutations.push(Mutation::Job {
                        service: name.clone(),
                        job: job.clone(),
                        step,
                    });
                }
                plan.forecasts.insert((name.clone(), job.clone()), forecast);
            }
        }
        super::job_limit::defer_excess_grants(self.fleet, &mut plan);
        plan
    }

    fn forecast(&self, view: &View<'_>, job: &JobName, record: &Job) -> JobForecast {
        let wait = self.choose_host(view, job).err();
        let Some(schedule) = view.wanted_schedule(job) else {
            return JobForecast { next: None, wait };
        };
        let handled_until = view.job_handled_until(job);
        match (self.calendar)(schedule, self.wall.max(handled_until)) {
            Ok(times) => {
                let can_be_due =
                    record.schedule.as_ref() == Some(schedule) && record.running().is_none();
                let due = times.latest.filter(|latest| can_be_due && *latest > handled_until);
                JobForecast { next: due.or(times.next), wait }
            }
            Err(reason) => JobForecast { next: None, wait: Some(JobWait::Unreadable(reason)) },
        }
    }

    fn step(
        &self,
        view: &View<'_>,
        job: &JobName,
        record: &Job,
        forecast: &JobForecast,
    ) -> Option<JobStep> {
        if let Some(run) = record.lock.as_ref().filter(|run| !run.started) {
            return view
                .check_job_start(run)
                .is_err()
                .then_some(JobStep::Revoke { fence: run.fence });
        }
        if !self.is_clock_confirmed() {
            return None;
        }
        let schedule = view.wanted_schedule(job);
        if record.schedule.as_ref() != schedule {
            return Some(JobStep::Reschedule { schedule: schedule.cloned(), now: self.wall });
        }
        if forecast.wait == Some(JobWait::Undefined) {
            return (self.wall.0.saturating_sub(record.handled_until.0) > RETENTION_MS)
                .then_some(JobStep::Forget);
        }
        let due = forecast.next.filter(|next| *next <= self.wall)?;
        let counts_skips = self.fleet.level >= since::LOST_JOB_WORK;
        if counts_skips
            && let Some(skip) = self.skip_between(schedule?, view.job_handled_until(job), due)
        {
            return Some(skip);
        }

        // Skip a due time that fell within the last run. This is decided only after the run,
        // because a job on a silent host may have ended long ago.
        if record.last.as_ref().is_some_and(|last| due > last.began && due < last.ended) {
            return Some(JobStep::Skip { due, count: counts_skips.into() });
        }
        let host = self.choose_host(view, job).ok()?.clone();
        Some(JobStep::Grant { host, due, now: self.wall })
    }

    /// Skips the due times that `latest` has overtaken, if there are any.
    fn skip_between(
        &self,
        schedule: &Schedule,
        handled: WallTime,
        latest: WallTime,
    ) -> Option<JobStep> {
        let mut due = handled;
        let mut count = 0;
        while count < MAX_SKIPS_PER_STEP
            && let Some(next) = (self.calendar)(schedule, due).ok()?.next
            && next < latest
        {
            due = next;
            count += 1;
        }
        (count > 0).then_some(JobStep::Skip { due, count })
    }

    fn choose_host<'v>(&self, view: &View<'v>, job: &JobName) -> Result<&'v HostId, JobWait> {
        self.check_folders(view, job)?;
        // A host that has not reported to a new leader yet is eligible too. If it is down, its
        // grant is revoked later.
        let host = view.choose_job_host(job, |host| !self.sightings.is_silent(host, self.now))?;
        if !self.is_clock_confirmed() {
            Err(JobWait::Clock)
        } else if view.job_handled_until(job).0.saturating_sub(self.wall.0) > MAX_CLOCK_SKEW_MS {
            Err(JobWait::ClockWasAhead)
        } else if self.is_database_waiting(view) {
            Err(JobWait::DatabaseFirst)
        } else {
            Ok(host)
        }
    }

    /// Whether a schema change is waiting for running jobs. It takes priority over new runs,
    /// because overlapping jobs could block it forever. A schema change that a gate or a freeze
    /// also holds gets no priority.
    fn is_database_waiting(&self, view: &View<'_>) -> bool {
        let is_gated = |hold: &Hold| {
            let mut gates =
                self.holds.iter().filter(|other| matches!(other.why, HoldReason::Gate { .. }));
            gates.any(|gate| gate.service == hold.service && gate.rollout == hold.rollout)
        };
        self.holds.iter().any(|hold| match &hold.why {
            HoldReason::Blocked { obstacle: Obstacle::JobRunning { service, .. } }
                if !is_gated(hold) =>
            {
                view.database_services().any(|(name, _)| name == service || *name == hold.service)
            }
            _ => false,
        })
    }

    /// Whether a majority of voters agree with the leader's clock. A leader whose clock is ahead
    /// would mark future due times as handled, and the jobs would not run when those times
    /// really come.
    fn is_clock_confirmed(&self) -> bool {
        let voters = self.sightings.voters();
        let agrees = |voter: &&HostId| {
            let clock = self.sightings.clock_of(voter, self.now);
            self.sightings.is_leader(voter)
                || clock.is_some_and(|it| it.0.abs_diff(self.wall.0) <= MAX_CLOCK_SKEW_MS)
        };
        voters.iter().filter(agrees).count() > voters.len() / 2
    }
}

impl ServicePlanner<'_> {
    /// Records a hold if jobs wait because a migration may have broken their release. Hosts cause
    /// that hold only if they have to start the release.
    pub(super) fn hold_jobs_of_broken_release(&mut self) {
        let Some(release) = self.service.last_completed() else { return };
        let Err(obstacle @ Obstacle::MayBeBroken { .. }) = self.service.check_fits(release) else {
            return;
        };
        let is_waiting = release
            .jobs(self.name)
            .any(|job| self.view.check_job(&job.name) == Err(JobWait::Schema));
        let is_shown = self
            .holds
            .iter()
            .any(|(hold, _)| matches!(hold.why, HoldReason::SchemaMismatch { .. }));
        if is_waiting && !is_shown && self.service.active_id().is_none() {
            self.hold(None, HoldReason::Blocked { obstacle });
        }
    }

    /// Records a hold for each silent host that keeps a job from starting.
    pub(super) fn hold_lost_jobs(&mut self) {
        let service = self.service;
        for run in service.jobs().values().filter_map(|job| job.running()) {
            if self.is_silent(&run.host) {
                let obstacle = Obstacle::JobHostSilent {
                    service: self.name.clone(),
                    job: run.job.clone(),
                    host: run.host.clone(),
                };
                self.hold(None, HoldReason::Blocked { obstacle });
            }
        }
        for host in service.unreported_job_hosts() {
            if self.is_silent(host) {
                let obstacle =
                    Obstacle::JobsUnreported { service: self.name.clone(), host: host.clone() };
                self.hold(None, HoldReason::Blocked { obstacle });
            }
        }
    }
}
