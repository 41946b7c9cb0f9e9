//! Grants and frees the locks of jobs.
//!
//! Guarantee (P24): a due time starts at most once, and a job never overlaps itself.
//!
//! Limits:
//! - `locks break` and the removal of a host free the lock without stopping the command.
//! - A renamed job is a new job, and can overlap a run under its old name.
//! - After the loss of the log, a run on a host that the fleet does not know yet can overlap the
//!   next one. A due time whose record was lost runs again if the new leader's clock is before it.
//! - Each fleet runs its own jobs, even if two fleets share a database.

use std::{sync::Arc, time::Duration};

use super::{Job, JobEnd, JobReport, JobResult, JobRun, JobStep, JobTrigger, JobWait};
use crate::{
    Fence, HostId, JobName,
    fleet::{EventKind, Operator, Refusal, Reply, context::ServiceContext},
    time::WallTime,
};

impl Job {
    /// Frees the lock. A scheduled run that has not started leaves no result, because it will be
    /// granted again.
    fn finish(&mut self, end: JobEnd, duration: Duration) {
        let Some(run) = self.lock.take() else { return };
        if !run.started && matches!(run.trigger, JobTrigger::Due(_)) {
            return;
        }
        let began = run.granted_at;
        let ended = WallTime(
            began.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)),
        );
        if end == JobEnd::Succeeded {
            self.last_success = Some(ended);
        }
        self.last = Some(JobResult { run: run.id(), host: run.host, began, ended, end });
    }

    /// Frees the lock without a report from its host.
    fn abandon(&mut self, reason: &str) {
        let reason = reason.to_owned();
        let end = if self.running().is_some() {
            JobEnd::Unknown { reason }
        } else {
            JobEnd::NotStarted { reason }
        };
        self.finish(end, Duration::ZERO);
    }
}

impl ServiceContext<'_> {
    pub(super) fn job_mut(&mut self, job: &JobName) -> &mut Job {
        Arc::make_mut(self.service.jobs.records.entry(job.clone()).or_default())
    }

    pub(in crate::fleet) fn job_lock(&self, job: &JobName) -> Option<&JobRun> {
        self.service.jobs().get(job)?.lock.as_ref()
    }

    pub(in crate::fleet) fn apply_job_step(
        &mut self,
        job: &JobName,
        step: &JobStep,
    ) -> Result<Reply, Refusal> {
        let lock = self.job_lock(job);
        match step {
            JobStep::Reschedule { schedule, now }
                if self.view().wanted_schedule(job) == schedule.as_ref() =>
            {
                let record = self.job_mut(job);
                if record.schedule != *schedule {
                    record.schedule.clone_from(schedule);
                    record.handled_until = record.handled_until.max(*now);
                }
            }
            JobStep::Grant { host, due, now } => {
                return self.grant_job(job, host, JobTrigger::Due(*due), *now);
            }
            JobStep::Revoke { fence }
                if lock.is_some_and(|run| run.fence == *fence && !run.started) =>
            {
                self.job_mut(job).abandon("its host or the service changed before the start");
            }
            JobStep::Skip { due, count }
                if self.service.jobs().get(job).is_some_and(|it| *due > it.handled_until) =>
            {
                let record = self.job_mut(job);
                record.handled_until = *due;
                record.last_skipped = Some(*due);
                record.skipped = record.skipped.saturating_add(*count);
            }
            JobStep::Forget if lock.is_none() && self.view().job_definition(job).is_none() => {
                self.service.jobs.records.remove(job);
            }
            _ => {
                return Err(Refusal::NotNow(
                    "the job has changed since this step was planned".into(),
                ));
            }
        }
        Ok(Reply::Done)
    }

    /// Starts a job now, at an operator's request.
    pub(in crate::fleet) fn run_job(
        &mut self,
        job: &JobName,
        host: Option<&HostId>,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let host =
            self.view().choose_job_host(job, |it| host.is_none_or(|host| host == it))?.clone();
        let name = by.caller.as_ref().map_or(&by.name, |caller| &caller.name).clone();
        let reply = self.grant_job(job, &host, JobTrigger::Operator(name), self.writer.at)?;
        self.emit(
            None,
            Some(&host),
            EventKind::OperatorAction { action: format!("run the job {job}"), by: by.clone() },
        );
        Ok(reply)
    }

    fn grant_job(
        &mut self,
        job: &JobName,
        host: &HostId,
        trigger: JobTrigger,
        granted_at: WallTime,
    ) -> Result<Reply, Refusal> {
        if let Some(run) = self.job_lock(job) {
            return Err(JobWait::Running(run.host.clone()).into());
        }
        let run = JobRun {
            fence: self.writer.fence(),
            host: host.clone(),
            job: job.clone(),
            release: self.view().check_job(job)?.clone(),
            trigger,
            granted_at,
            started: false,
        };
        self.view().check_job_start(&run)?;
        let reply = Reply::JobGranted { run: run.id() };
        self.job_mut(job).lock = Some(run);
        Ok(reply)
    }

    pub(in crate::fleet) fn on_job_report(
        &mut self,
        host: &HostId,
        report: &JobReport,
    ) -> Result<(), Refusal> {
        match report {
            JobReport::Start { job, fence } => {
                let run = self.granted_run(job, host, *fence)?.clone();
                self.view().check_job_start(&run)?;
                self.record_start(run);
            }
            JobReport::Ended { job, fence, end, duration, left_processes } => {
                self.granted_run(job, host, *fence)?;
                let record = self.job_mut(job);
                record.finish(end.clone(), *duration);
                if *left_processes {
                    record.last_killed = record.last.as_ref().map(|last| last.ended);
                }
            }
            JobReport::Running(runs) => self.restore_job_locks(host, runs)?,
        }
        Ok(())
    }

    fn granted_run(&self, job: &JobName, host: &HostId, fence: Fence) -> Result<&JobRun, Refusal> {
        let run = self.job_lock(job).filter(|run| run.host == *host && run.fence == fence);
        run.ok_or_else(|| Refusal::NotNow("the host no longer has this grant".into()))
    }

    fn record_start(&mut self, run: JobRun) {
        let record = self.job_mut(&run.job);
        if let JobTrigger::Due(due) = run.trigger {
            record.handled_until = record.handled_until.max(due);
        }
        record.lock = Some(JobRun { started: true, ..run });
    }

    fn restore_job_locks(&mut self, host: &HostId, runs: &[JobRun]) -> Result<(), Refusal> {
        if !self.service.unreported_job_hosts().contains(host) {
            return Ok(());
        }
        // A job has only one lock. If another host holds it, refuse the report; the host retries
        // until one of the two runs has ended.
        let mut locks = runs.iter().filter_map(|run| self.job_lock(&run.job));
        if let Some(other) = locks.find(|lock| lock.host != *host) {
            return Err(JobWait::Running(other.host.clone()).into());
        }
        self.service.jobs.unreported_hosts.remove(host);
        for run in runs.iter().filter(|run| run.host == *host) {
            self.record_start(run.clone());
        }
        Ok(())
    }

    pub(in crate::fleet) fn break_job_lock(&mut self, job: &JobName, by: &Operator) -> Reply {
        if let Some(run) = self.job_lock(job).cloned() {
            self.job_mut(job).abandon("its lock was broken");
            let lock = format!("lock of the job {job} on {} (fence {})", run.host, run.fence);
            self.emit(None, Some(&run.host), EventKind::LockBroken { lock, by: by.clone() });
        }
        Reply::Done
    }

    pub(in crate::fleet) fn free_job_locks_of(&mut self, host: &HostId) {
        self.service.jobs.unreported_hosts.remove(host);
        for job in self.service.jobs.records.values_mut() {
            if job.lock.as_ref().is_some_and(|run| run.host == *host) {
                Arc::make_mut(job).abandon("its host left the fleet");
            }
        }
    }

    /// Resets all jobs, because the lost part of the log may have started any scheduled run on any
    /// host. Schedules restart from the current time, and the locks are rebuilt from the hosts'
    /// reports of their running jobs.
    pub(in crate::fleet) fn reset_jobs_after_recovery(&mut self) {
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in &hosts {
            self.ask_for_running_jobs(host);
        }
        for job in self.service.jobs.records.values_mut().map(Arc::make_mut) {
            self.service
                .jobs
                .unreported_hosts
                .extend(job.lock.as_ref().map(|run| run.host.clone()));
            job.abandon("the cluster was recovered");
            job.schedule = None;
        }
    }

    pub(in crate::fleet) fn ask_for_running_jobs(&mut self, host: &HostId) {
        if self.service.known_releases().any(|release| release.jobs(self.name).next().is_some()) {
            self.service.jobs.unreported_hosts.insert(host.clone());
        }
    }
}
