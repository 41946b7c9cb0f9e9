//! Converts the definitions, locks and results of jobs.

use std::time::Duration;

use model::{
    definition::{JobDefinition, Schedule},
    fleet::{JobEnd, JobResult, JobRun},
};

use super::{Invalid, millis, parse_id};
use crate::v1::{self, JobOutcome};

impl From<&JobDefinition> for v1::JobDefinition {
    fn from(job: &JobDefinition) -> Self {
        Self {
            job: job.name.to_string(),
            line: job.line,
            service: job.service.to_string(),
            command: job.command.clone(),
            schedule: job.schedule.cron.clone(),
            zone: job.schedule.zone.clone(),
            timeout_ms: millis(job.timeout),
        }
    }
}

impl TryFrom<v1::JobDefinition> for JobDefinition {
    type Error = Invalid;
    fn try_from(wire: v1::JobDefinition) -> Result<Self, Invalid> {
        Ok(Self {
            name: parse_id("job", &wire.job)?,
            line: wire.line,
            service: parse_id("service", &wire.service)?,
            command: wire.command,
            schedule: Schedule { cron: wire.schedule, zone: wire.zone },
            timeout: Duration::from_millis(wire.timeout_ms),
        })
    }
}

impl From<&JobRun> for v1::JobLock {
    fn from(run: &JobRun) -> Self {
        Self {
            run: run.id(),
            host: run.host.to_string(),
            fence: Some(run.fence.into()),
            release: run.release.id.to_string(),
            granted_at_ms: run.granted_at.0,
            started: run.started,
        }
    }
}

impl From<JobResult> for v1::JobResult {
    fn from(JobResult { run, host, began, ended, end }: JobResult) -> Self {
        let (outcome, reason) = match end {
            JobEnd::Succeeded => (JobOutcome::Succeeded, String::new()),
            JobEnd::Failed { reason } => (JobOutcome::Failed, reason),
            JobEnd::TimedOut => (JobOutcome::TimedOut, String::new()),
            JobEnd::Stopped => (JobOutcome::Stopped, String::new()),
            JobEnd::NotStarted { reason } => (JobOutcome::NotStarted, reason),
            JobEnd::Unknown { reason } => (JobOutcome::Unknown, reason),
        };
        Self {
            run,
            host: host.into(),
            began_ms: began.0,
            ended_ms: ended.0,
            outcome: outcome.into(),
            reason,
        }
    }
}
