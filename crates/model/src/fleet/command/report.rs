//! What hosts tell the fleet machine.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Release, ReleaseId, RolloutId,
    fleet::{Availability, Overlap, PhaseKind, Refusal, Reply, context::ServiceContext},
    system::SystemReport,
};

/// What happened on a host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// A release is fetched, verified and pinned.
    Staged {
        /// Which.
        release: ReleaseId,
    },
    /// A release could not be staged; it is tried again.
    NotStaged {
        /// Which.
        release: ReleaseId,
        /// Why.
        reason: String,
    },
    /// What the host found itself running when its agent started with an empty memory, or after it was set right.
    Runs {
        /// The release in soaked service, if any.
        release: Option<Release>,
    },
    /// The change goes from one phase to the next. The first one, from granted, asks for leave to begin.
    Moved {
        /// The grant.
        fence: Fence,
        /// The phase it was in.
        from: PhaseKind,
        /// The phase it is in now.
        to: PhaseKind,
        /// Why, where that is worth saying.
        reason: Option<String>,
    },
    /// The new release failed on this host, which now goes back.
    Failed {
        /// The grant.
        fence: Fence,
        /// How.
        failure: Failure,
    },
    /// The change is done: in service and soaked. Frees the slot.
    Changed {
        /// The grant.
        fence: Fence,
    },
    /// The same, as the leader writes it when hosts wait for the slot: it goes to the first of them that may have it.
    HandedOff {
        /// The grant.
        fence: Fence,
        /// The rollout that they wait in.
        rollout: RolloutId,
        /// They, in order.
        next: Vec<HostId>,
        /// The next wave, if this ends one that need not soak.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        wave: Vec<HostId>,
    },
    /// The host is back on what it had before. Frees the slot.
    Reverted {
        /// The grant.
        fence: Fence,
    },
    /// The host could not go back: it is out, and keeps the slot.
    Stuck {
        /// The grant.
        fence: Fence,
        /// How.
        failure: Failure,
    },
    /// The host gave up before it stopped anything, and is in service again on what it had. Frees the slot.
    Abandoned {
        /// The grant.
        fence: Fence,
        /// Why: a fault of the surroundings.
        reason: String,
    },
    /// The host is out of service for maintenance, and stays so.
    Parked {
        /// The grant.
        fence: Fence,
    },
    /// The host came into service or fell out of it, outside a change.
    Availability {
        /// What it is now.
        availability: Availability,
        /// Why.
        cause: Cause,
        /// More about it, for people.
        reason: String,
        /// The end of the process's output, when it exited.
        tail: Arc<str>,
        /// The release that it serves: only that one is to blame. A report may come long after the host has gone on to another.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        of: Option<ReleaseId>,
    },
    /// Its second port has changed, or what drains beside the release in service.
    Overlap(Overlap),
    /// A report of `@system`.
    System(Box<SystemReport>),
    /// `bin/migrate` was started under this grant.
    MigrationStarted {
        /// The grant.
        fence: Fence,
    },
    /// `bin/migrate` has ended, or nobody saw how.
    MigrationEnded {
        /// The grant.
        fence: Fence,
        /// How: succeeded, failed or unknown.
        end: MigrationEnd,
        /// The end of its output.
        tail: Arc<str>,
    },
}

impl Report {
    /// What it is about, for the log.
    pub(crate) fn subject(&self) -> String {
        match self {
            Self::Staged { release } | Self::NotStaged { release, .. } => format!("on staging {release}"),
            Self::Overlap(_) => "on its other port".to_owned(),
            Self::System(_) => "on its system".to_owned(),
            Self::Runs { .. } => "on what it runs".to_owned(),
            Self::Moved { fence, from, to, .. } => format!("that change {fence} went from {from} to {to}"),
            Self::Failed { fence, .. } => format!("that change {fence} failed"),
            Self::Changed { fence } | Self::HandedOff { fence, .. } => format!("that change {fence} is done"),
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
    /// It was started, and its end was not seen, or it was stopped at its deadline.
    Unknown {
        /// How that came.
        reason: String,
    },
    /// It was not started, and never will be under this grant (the release is gone from the host, say).
    NotStarted {
        /// Why.
        reason: String,
    },
}

/// Whose fault it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The release: it exited, or does not answer as it should. Condemns it during its rollout.
    Release,
    /// The surroundings: cloud, balancer, host, operator. Condemns nothing.
    Surroundings,
}

/// How a release failed on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The phase it happened in.
    pub phase: PhaseKind,
    /// Whose fault it is.
    pub cause: Cause,
    /// "exited with code 3", "probe GET /healthz answered 503 until the deadline of 1m".
    pub reason: String,
    /// The end of the process's output, at most 16 KiB.
    pub tail: Arc<str>,
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn report(&mut self, host: &HostId, report: &Report) -> Result<Reply, Refusal> {
        self.host(host)?;
        match report {
            Report::Staged { release } => self.staged(host, release)?,
            Report::NotStaged { release, reason } => self.not_staged(host, release, reason)?,
            Report::System(report) => self.system_report(host, report)?,
            _ if self.name.is_system() => {
                return Err(Refusal::NotNow("this applies only to services".into()));
            }
            Report::Runs { release } => self.runs(host, release.as_ref())?,
            Report::Moved { fence, from, to, reason } => {
                self.moved(host, *fence, *from, *to, reason.as_ref())?;
            }
            Report::Failed { fence, failure } => self.failed(host, *fence, failure)?,
            Report::Changed { fence } => self.changed(host, *fence)?,
            Report::HandedOff { fence, rollout, next, wave } => {
                self.changed(host, *fence)?;
                self.roll_on(*rollout, wave);
                self.hand_off(*rollout, next);
            }
            Report::Reverted { fence } => self.reverted(host, *fence)?,
            Report::Stuck { fence, failure } => self.stuck(host, *fence, failure)?,
            Report::Abandoned { fence, reason } => self.abandoned(host, *fence, reason)?,
            Report::Parked { fence } => self.parked(host, *fence)?,
            Report::Availability { availability, cause, reason, tail, of } => {
                self.availability(host, *availability, (*cause, of.as_ref()), reason, tail)?;
            }
            Report::Overlap(overlap) => self.overlap(host, overlap)?,
            Report::MigrationStarted { fence } => self.migration_started(host, *fence)?,
            Report::MigrationEnded { fence, end, tail } => self.migration_ended(host, *fence, end, tail)?,
        }
        Ok(Reply::Done)
    }
}
