//! Reports from hosts, and their dispatch.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Release, ReleaseId, Revision, RolloutId,
    fleet::{
        Availability, DataReceipt, DataRestore, Holdings, JobReport, Overlap, PhaseKind, Refusal,
        Rejection, RemovalState, Reply, context::ServiceContext,
    },
    secrets::StoredSecrets,
    system::SystemReport,
};

/// A state change that a host reports for one service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// A release is fetched, verified and pinned.
    Staged { release: ReleaseId },
    /// Staging failed, and the host will retry.
    NotStaged { release: ReleaseId, reason: String },
    /// Corrects the recorded release, for example after the agent has started without its state.
    #[serde(rename = "runs")]
    CurrentRelease {
        /// The host's current release, if any.
        release: Option<Release>,
    },
    /// A new data host has written its receipt (fleet level 7).
    DataReceived(DataReceipt),
    /// The data host's disk lacks this receipt (fleet level 7).
    DataMissing(DataReceipt),
    /// A restore of the persistent folders has ended (fleet level 7).
    DataRestore(DataRestore),
    /// The host restarts the service under `restart_if_hung` (fleet level 7).
    Hung { unanswered_for: std::time::Duration },
    /// The change enters another phase. The first transition, from `Granted`, requests permission
    /// to start.
    #[serde(rename = "moved")]
    PhaseChanged { fence: Fence, from: PhaseKind, to: PhaseKind, reason: Option<String> },
    /// The new release failed, and the host is reverting.
    Failed { fence: Fence, failure: Failure },
    /// The change is done: in service and soaked. Frees the slot.
    Changed { fence: Fence },
    /// The leader's replacement for `Changed` when other hosts are waiting. Passes the slot to the
    /// first eligible one.
    HandedOff {
        fence: Fence,
        rollout: RolloutId,
        /// The waiting hosts, in order.
        next: Vec<HostId>,
        /// The hosts of the next wave, if this report ends a wave that needs no soak.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        wave: Vec<HostId>,
    },
    /// The host is back on its previous release. Frees the slot.
    Reverted { fence: Fence },
    /// The revert failed. The host is out of service, and keeps the slot.
    Stuck { fence: Fence, failure: Failure },
    /// The host cancelled the change before stopping anything, and is back in service. Frees the
    /// slot.
    Abandoned {
        fence: Fence,
        /// A description of the infrastructure failure.
        reason: String,
    },
    /// The host has drained and stopped for maintenance.
    Parked { fence: Fence },
    /// The host entered or left service outside a change.
    Availability {
        availability: Availability,
        cause: Cause,
        /// Human-readable details.
        reason: String,
        /// The tail of the process's output, if it exited.
        tail: Arc<str>,
        /// The release that this report is about. A delayed report must not count against a newer
        /// release.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "of")]
        release: Option<ReleaseId>,
    },
    /// The host's second port or retiring release has changed.
    Overlap(Overlap),
    /// The secrets that the host has.
    Secrets(StoredSecrets),
    /// The result of deleting a removed service.
    Removal { id: Revision, state: RemovalState },
    /// The host's saved state, whose milestone is missing from its assignment.
    Disk(Box<Holdings>),
    /// The start or end of a job.
    Job(JobReport),
    /// A report of `@system`.
    System(Box<SystemReport>),
    /// `bin/migrate` was started under this grant.
    MigrationStarted { fence: Fence },
    /// `bin/migrate` has ended, possibly with an unknown result.
    MigrationEnded {
        fence: Fence,
        end: MigrationEnd,
        /// The tail of the program's output.
        tail: Arc<str>,
    },
}

impl Report {
    /// A short description for log messages.
    pub(crate) fn subject(&self) -> String {
        match self {
            Self::Staged { release } | Self::NotStaged { release, .. } => {
                format!("on staging {release}")
            }
            Self::Overlap(_) => "on its other port".to_owned(),
            Self::Secrets(_) => "on its secrets".to_owned(),
            Self::Removal { .. } => "on its removal".to_owned(),
            Self::DataRestore(_) => "on a restore".to_owned(),
            Self::Hung { .. } => "on a hang".to_owned(),
            Self::Disk(_) | Self::DataReceived(_) | Self::DataMissing(_) => {
                "on its disk".to_owned()
            }
            Self::Job(_) => "on a job".to_owned(),
            Self::System(_) => "on its system".to_owned(),
            Self::CurrentRelease { .. } => "on what it runs".to_owned(),
            Self::PhaseChanged { fence, from, to, .. } => {
                format!("that change {fence} went from {from} to {to}")
            }
            Self::Failed { fence, .. } => format!("that change {fence} failed"),
            Self::Changed { fence } | Self::HandedOff { fence, .. } => {
                format!("that change {fence} is done")
            }
            Self::Reverted { fence } => format!("that change {fence} was taken back"),
            Self::Stuck { fence, .. } => format!("that change {fence} is stuck"),
            Self::Abandoned { fence, .. } => format!("that change {fence} was given up"),
            Self::Parked { fence } => format!("that change {fence} is parked"),
            Self::Availability { availability, .. } => format!("that it is {availability}"),
            Self::MigrationStarted { fence } => format!("that migration {fence} was started"),
            Self::MigrationEnded { fence, .. } => format!("that migration {fence} has ended"),
        }
    }
}

/// How a run of `bin/migrate` ended, as its host saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationEnd {
    /// Exit code 0.
    Succeeded,
    /// Any other exit before its deadline.
    Failed {
        /// Such as "exit code 3".
        reason: String,
    },
    /// The program started, but its exit was not observed or it timed out.
    Unknown { reason: String },
    /// The program did not start, and never will under this grant; for example, the release is
    /// missing from the host.
    NotStarted { reason: String },
}

/// The source of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The release exited or failed its probe. During its rollout, this counts toward a quarantine.
    Release,
    /// The cloud, load balancer, host or operator. Never causes a quarantine.
    #[serde(rename = "surroundings")]
    Infrastructure,
}

/// How a release failed on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub phase: PhaseKind,
    pub cause: Cause,
    /// For example, "exited with code 3".
    pub reason: String,
    /// The tail of the process's output, at most 16 KiB.
    pub tail: Arc<str>,
}

impl Failure {
    /// Ends the reason if the host's disk is full. The fleet matches it, so it must not change.
    pub const FULL_DISK: &str = "; the host's disk is full";
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn apply_report(
        &mut self,
        host: &HostId,
        report: &Report,
    ) -> Result<Reply, Refusal> {
        if !matches!(report, Report::Removal { .. } | Report::Job(_)) {
            self.host(host)?;
        }
        match report {
            Report::Removal { id, state } => self.on_removal(host, *id, state),
            Report::Staged { release } => self.on_staged(host, release)?,
            Report::NotStaged { release, reason } => self.on_not_staged(host, release, reason)?,
            // It concerns the whole fleet: see `Fleet::compare_disk`.
            Report::Disk(_) => (),
            Report::System(report) => self.system_report(host, report)?,
            _ if self.name.is_system() => {
                return Err(Rejection::ServiceReportForSystem.into());
            }
            Report::CurrentRelease { release } => {
                self.on_running_release(host, release.as_ref())?;
            }
            Report::Hung { unanswered_for } => {
                let seconds = unanswered_for.as_secs();
                self.emit(None, Some(host), crate::fleet::EventKind::HangRestart { seconds });
            }
            Report::DataRestore(restore) => self.on_data_restore(host, restore)?,
            Report::DataReceived(receipt) => self.on_data_received(host, *receipt),
            Report::DataMissing(receipt) => self.on_data_missing(host, *receipt),
            Report::PhaseChanged { fence, from, to, reason } => {
                self.on_phase_changed(host, *fence, *from, *to, reason.as_ref())?;
            }
            Report::Failed { fence, failure } => self.on_failed(host, *fence, failure)?,
            Report::Changed { fence } => self.on_changed(host, *fence)?,
            Report::HandedOff { fence, rollout, next, wave } => {
                self.on_changed(host, *fence)?;
                self.advance_wave(*rollout, wave);
                self.with_census(|context| context.hand_off(*rollout, next));
            }
            Report::Reverted { fence } => self.on_reverted(host, *fence)?,
            Report::Stuck { fence, failure } => self.on_stuck(host, *fence, failure)?,
            Report::Abandoned { fence, reason } => self.on_abandoned(host, *fence, reason)?,
            Report::Parked { fence } => self.on_parked(host, *fence)?,
            Report::Availability { availability, cause, reason, tail, release } => {
                self.on_availability(
                    host,
                    *availability,
                    (*cause, release.as_ref()),
                    reason,
                    tail,
                )?;
            }
            Report::Job(report) => self.on_job_report(host, report)?,
            Report::Secrets(inventory) => self.on_secrets(host, inventory)?,
            Report::Overlap(overlap) => self.on_overlap(host, overlap)?,
            Report::MigrationStarted { fence } => self.migration_started(host, *fence)?,
            Report::MigrationEnded { fence, end, tail } => {
                self.migration_ended(host, *fence, end, tail)?;
            }
        }
        Ok(Reply::Done)
    }
}
