//! When a job may start, and when other work must wait for one. `apply` and the planner share these
//! rules.

use super::{Job, JobEnd, JobRun, JobTrigger};
use crate::{
    HostId, JobName, Release, ReleaseId, ServiceName,
    definition::{JobDefinition, Schedule},
    fleet::{
        Availability, HostService, Obstacle, Refusal, RolloutKind, RolloutPhase,
        view::{NamedService, View},
    },
    time::WallTime,
};

/// Why a job cannot start now. `apply` replies with these texts, so a change of wording needs a
/// fleet level.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobWait {
    #[error("the last completed release does not define this job")]
    Undefined,
    #[error("all hosts of the service have jobs = false")]
    Disabled,
    #[error("the job is still running on {0}")]
    Running(HostId),
    #[error("{0} has not reported its jobs since the cluster was recovered")]
    Unreported(HostId),
    #[error("the service is stopped")]
    Stopped,
    #[error("a migration or contract is running, or its result is unknown")]
    Migration,
    #[error(
        "the migration of {release} may still be running; check it, and record the result: `deployinator migration resolve {release} succeeded|failed|retry --service {service} --reason WHY`"
    )]
    Unsettled { service: ServiceName, release: ReleaseId },
    #[error("a host's disk is ahead of the cluster's log")]
    DiskAhead,
    #[error("a downtime is in progress")]
    Downtime,
    #[error("the last completed release does not fit the database")]
    Schema,
    #[error("the last completed release is quarantined, or is being rolled back")]
    RolledBack,
    #[error("no host that allows jobs is in service and has the release")]
    NoHost,
    #[error("the job stays with its files on {0}, which is being updated")]
    HostUpdating(HostId),
    #[error("a release with another user is waiting for the persistent folders on {0}")]
    NewUserFirst(HostId),
    #[error("{0} runs as many jobs as it can at once")]
    HostFull(HostId),
    #[error("a rollout or a schema change is waiting for running jobs")]
    DatabaseFirst,
    #[error("most voters have not confirmed the leader's clock")]
    Clock,
    #[error("a clock was ahead, so later times count as done; to start from now, rename the job")]
    ClockWasAhead,
    #[error("the leader cannot read the schedule: {0}")]
    Unreadable(String),
}

impl From<JobWait> for Refusal {
    fn from(wait: JobWait) -> Self {
        Self::NotNow(wait.to_string())
    }
}

impl<'a> View<'a> {
    pub(crate) fn job_definition(&self, job: &JobName) -> Option<&'a JobDefinition> {
        self.service.defined_jobs(self.name).find(|defined| defined.name == *job)
    }

    /// The schedule that should be in effect. A disabled job has none, so that enabling the job
    /// does not catch up on the runs that it missed.
    pub(crate) fn wanted_schedule(&self, job: &JobName) -> Option<&'a Schedule> {
        self.job_definition(job)
            .filter(|_| !self.are_jobs_disabled())
            .map(|defined| &defined.schedule)
    }

    fn are_jobs_disabled(&self) -> bool {
        let mut hosts = self.members(self.name).peekable();
        hosts.peek().is_some()
            && hosts.all(|(_, host_service)| host_service.declaration.declines_jobs)
    }

    /// The job's own record, and those with which it shares its lock and its due times.
    fn job_records(&self, job: &JobName) -> impl Iterator<Item = &'a Job> {
        let sharing = self
            .all
            .iter()
            .filter(move |other| other.0 == self.name || self.shares_job(job, **other));
        sharing.filter_map(move |(_, service)| service.jobs().get(job).map(AsRef::as_ref))
    }

    pub(crate) fn job_handled_until(&self, job: &JobName) -> WallTime {
        self.job_records(job).map(|record| record.handled_until).max().unwrap_or_default()
    }

    /// Whether the job may start on any host. Returns its release.
    pub(crate) fn check_job(&self, job: &JobName) -> Result<&'a Release, JobWait> {
        let service = self.service;
        if let Some(run) = self.job_records(job).find_map(Job::running) {
            return Err(JobWait::Running(run.host.clone()));
        }
        let release =
            self.job_definition(job).and(service.last_completed()).ok_or(JobWait::Undefined)?;
        let is_rolling_back =
            service.active().is_some_and(|active| active.kind == RolloutKind::Rollback);
        if self.are_jobs_disabled() {
            Err(JobWait::Disabled)
        } else if self.database_services().any(|(name, _)| self.check_disks(name).is_err()) {
            Err(JobWait::DiskAhead)
        } else if let Some(host) = service.unreported_job_hosts().first() {
            Err(JobWait::Unreported(host.clone()))
        } else if service.stopped().is_some() {
            Err(JobWait::Stopped)
        } else if self.is_in_downtime() {
            Err(JobWait::Downtime)
        } else if self.database_services().any(|(_, service)| service.is_migrating()) {
            Err(JobWait::Migration)
        } else if let Some(wait) = self.unsettled_migration() {
            Err(wait)
        } else if !service.fits(release) {
            Err(JobWait::Schema)
        } else if is_rolling_back || service.quarantine().contains_key(&release.id) {
            Err(JobWait::RolledBack)
        } else {
            Ok(release)
        }
    }

    /// Whether a downtime blocks jobs. A partner's downtime blocks them while it migrates. The
    /// service's own blocks them until its rollout ends, because only then do jobs get the new
    /// release.
    fn is_in_downtime(&self) -> bool {
        let own = self.service.active().map(|active| self.companions(active)).unwrap_or_default();
        let mut partners = self.database_services().filter_map(|(_, service)| service.active());
        own.iter().any(|rollout| rollout.downtime.stopped)
            || partners
                .any(|rollout| rollout.downtime.stopped && rollout.phase == RolloutPhase::Migrating)
    }

    fn unsettled_migration(&self) -> Option<JobWait> {
        let (service, release, _) = self.unsettled_task()?;
        Some(JobWait::Unsettled { service: service.clone(), release: release.clone() })
    }

    fn can_run_jobs(&self, host: &HostId, host_service: &HostService, release: &Release) -> bool {
        !host_service.declaration.declines_jobs
            && !host_service.is_out()
            && host_service.is_included()
            && self.service.is_staged(host, host_service, release)
    }

    /// Prefers the host of the last run, because persistent folders are per host.
    pub(crate) fn choose_job_host(
        &self,
        job: &JobName,
        is_allowed: impl Fn(&HostId) -> bool,
    ) -> Result<&'a HostId, JobWait> {
        let release = self.check_job(job)?;
        let last = self.service.jobs().get(job).and_then(|record| record.last.as_ref());
        let rank = |host: &HostId| match last.filter(|last| last.host == *host) {
            Some(last) if matches!(last.end, JobEnd::NotStarted { .. }) => 2,
            Some(_) => 0,
            None => 1,
        };
        self.members(self.name)
            .filter(|(host, host_service)| {
                is_allowed(host) && self.can_run_jobs(host, host_service, release)
            })
            .min_by_key(|(host, host_service)| {
                (rank(host), host_service.current_id() != Some(&release.id))
            })
            .map(|(host, _)| host)
            .ok_or(JobWait::NoHost)
    }

    /// Whether a granted run may start.
    pub(crate) fn check_job_start(&self, run: &JobRun) -> Result<(), Refusal> {
        self.choose_job_host(&run.job, |host| *host == run.host)?;
        if self.service.last_completed() != Some(&run.release) {
            return Err(Refusal::NotNow("the release has changed since the grant".into()));
        }
        let JobTrigger::Due(due) = run.trigger else { return Ok(()) };
        let in_effect =
            self.service.jobs().get(&run.job).and_then(|record| record.schedule.as_ref());
        if due <= self.job_handled_until(&run.job) || in_effect != self.wanted_schedule(&run.job) {
            return Err(Refusal::NotNow("the job is not due at that time".into()));
        }
        Ok(())
    }

    /// Fails if the service may be running a job that matches `blocks`.
    pub(crate) fn check_no_jobs(
        &self,
        (name, service): NamedService<'_>,
        blocks: impl Fn(&JobRun) -> bool,
    ) -> Result<(), Obstacle> {
        let Some(run) =
            service.jobs().values().filter_map(|job| job.running()).find(|run| blocks(run))
        else {
            return Ok(());
        };
        let mut declared =
            self.hosts.get(&run.host).into_iter().flat_map(|host| host.services.values());
        let is_silent =
            declared.any(|host_service| host_service.availability == Availability::Unknown);
        let service = name.clone();
        let job = run.job.clone();
        let host = run.host.clone();
        Err(if is_silent {
            Obstacle::JobHostSilent { service, job, host }
        } else {
            Obstacle::JobRunning { service, job, host, run: run.id() }
        })
    }

    /// Fails unless all of the service's jobs are known to have ended.
    pub(in crate::fleet) fn check_jobs_ended(
        &self,
        entry @ (name, service): NamedService<'_>,
    ) -> Result<(), Obstacle> {
        if let Some(host) = service.unreported_job_hosts().first() {
            return Err(Obstacle::JobsUnreported { service: name.clone(), host: host.clone() });
        }
        self.check_no_jobs(entry, |_| true)
    }
}
