//! Scheduled jobs (fleet level 5).
//!
//! P24: a job starts at most once for each scheduled time (its *due time*), and never overlaps
//! itself. The leader grants a run to a host. The host then asks to start the run, which succeeds
//! only once. Until then the grant can be revoked; afterwards only the host's report, its departure
//! or an operator frees the lock (P5).
//!
//! Runs write no events and do not mark the service as changed: a frequent job would evict the
//! events of rollouts, and invalidate their plans.

mod conditions;
mod lock;
pub(super) mod moves;
pub(super) mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

pub use self::conditions::JobWait;
use crate::{
    Fence, HostId, JobName, Release, ServiceName,
    definition::{JobDefinition, Schedule},
    fleet::Fleet,
    time::WallTime,
};

/// The state of one job. Its definition is in the service's last completed release.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Job {
    /// The schedule in effect.
    pub schedule: Option<Schedule>,
    /// Runs that are due at or before this time may no longer start. The value never decreases.
    pub handled_until: WallTime,
    pub lock: Option<JobRun>,
    pub last: Option<JobResult>,
    /// The end of the last successful run.
    pub last_success: Option<WallTime>,
    /// The last due time that was skipped.
    pub last_skipped: Option<WallTime>,
    /// The number of skipped due times, from fleet level 6 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub skipped: u64,
    /// The end of the last run that left processes behind, from fleet level 6 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_killed: Option<WallTime>,
}

impl Job {
    /// The run that has started, and whose end is not reported yet.
    #[must_use]
    pub fn running(&self) -> Option<&JobRun> {
        self.lock.as_ref().filter(|run| run.started)
    }
}

/// A granted run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    pub fence: Fence,
    pub host: HostId,
    pub job: JobName,
    pub release: Release,
    pub trigger: JobTrigger,
    pub granted_at: WallTime,
    /// The fleet has allowed the start.
    pub started: bool,
}

impl JobRun {
    /// The id that `runs list` shows. It includes the time, because revisions can repeat if the
    /// Raft log is lost.
    #[must_use]
    pub fn id(&self) -> String {
        format!(
            "{}.{}-{:x}{:x}",
            self.host,
            self.job,
            self.granted_at.0 / 1000,
            self.fence.revision.0
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobTrigger {
    Due(WallTime),
    /// The name of the operator who asked for the run.
    Operator(String),
}

/// A finished run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobResult {
    pub run: String,
    pub host: HostId,
    pub began: WallTime,
    /// Equal to `began` if the duration is unknown.
    pub ended: WallTime,
    pub end: JobEnd,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobEnd {
    Succeeded,
    Failed {
        reason: String,
    },
    TimedOut,
    /// An operator interrupted the command.
    Stopped,
    /// The command never ran, so it has no output.
    NotStarted {
        reason: String,
    },
    Unknown {
        reason: String,
    },
}

/// A decision of the leader. It is validated again when it is applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobStep {
    /// Put the service's current schedule, or none, into effect for the times after `now`.
    Reschedule {
        schedule: Option<Schedule>,
        now: WallTime,
    },
    Grant {
        host: HostId,
        due: WallTime,
        now: WallTime,
    },
    /// Take back a grant that has not started. Its due time can be granted again.
    Revoke {
        fence: Fence,
    },
    /// Record that `count` due times will not run, of which `due` is the last.
    Skip {
        due: WallTime,
        /// Zero below fleet level 6.
        #[serde(default, skip_serializing_if = "crate::is_default")]
        count: u64,
    },
    /// Delete the record of a job that is no longer defined.
    Forget,
}

/// A host's report on the jobs of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobReport {
    /// Asks to start a granted run. The host starts it only if this very report is accepted.
    Start { job: JobName, fence: Fence },
    Ended {
        job: JobName,
        fence: Fence,
        end: JobEnd,
        duration: Duration,
        /// The command left processes behind, which were killed. False below fleet level 6.
        #[serde(default, skip_serializing_if = "crate::is_default")]
        left_processes: bool,
    },
    /// The runs in progress. A recovered cluster asks for them, because its log may lack their
    /// grants.
    Running(Vec<JobRun>),
}

/// A host's instructions for the jobs of one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AssignedJobs {
    pub runs: Vec<JobRun>,
    /// The fleet waits for [`JobReport::Running`].
    pub must_report: bool,
}

impl Fleet {
    /// The jobs of the service's last completed release, except those that have moved away.
    pub fn defined_jobs<'a>(
        &'a self,
        name: &'a ServiceName,
    ) -> impl Iterator<Item = &'a JobDefinition> {
        self.services.get(name).into_iter().flat_map(move |service| service.defined_jobs(name))
    }

    /// Includes services that the host no longer declares, whose jobs may still be running.
    pub(super) fn assigned_jobs(&self, host: &HostId) -> BTreeMap<ServiceName, AssignedJobs> {
        let mut assigned = BTreeMap::new();
        for (name, service) in &self.services {
            let locks = service.jobs().values().filter_map(|job| job.lock.as_ref());
            let jobs = AssignedJobs {
                runs: locks.filter(|run| run.host == *host).cloned().collect(),
                must_report: service.unreported_job_hosts().contains(host),
            };
            if jobs != AssignedJobs::default() {
                assigned.insert(name.clone(), jobs);
            }
        }
        assigned
    }

    /// The hosts whose [`AssignedJobs`] differ from `before`.
    pub(super) fn job_hosts_changed_since<'a>(&'a self, before: &'a Self) -> BTreeSet<&'a HostId> {
        let mut hosts = BTreeSet::new();
        for service in self.services.values().chain(before.services.values()) {
            hosts.extend(service.unreported_job_hosts());
            hosts.extend(
                service.jobs().values().filter_map(|job| job.lock.as_ref()).map(|run| &run.host),
            );
        }
        hosts.retain(|host| self.assigned_jobs(host) != before.assigned_jobs(host));
        hosts
    }
}
