//! The inputs of the host machine. A response to an effect carries that effect's ticket.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{FaultKind, Observation, TargetHealth};
use crate::{Fence, ReleaseId, Revision, fleet::ServiceAssignment};

/// Identifies an asynchronous effect. A response with an outdated ticket is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Identifies a report of this host and service. Keeps increasing across agent restarts.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct ReportId(pub u64);

#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The agent has started. Delivered once, as the first event.
    Booted,
    /// The time returned by [`super::HostMachine::deadline`] has passed. Spurious deliveries are
    /// harmless.
    DeadlinePassed,
    /// The host's assignment was updated. An assignment older than the current one is dropped.
    Assigned {
        /// The fleet revision that the assignment was derived from.
        revision: Revision,
        assignment: Box<ServiceAssignment>,
    },
    /// The system machine suspends the service under this fence, or resumes it with `None`.
    Suspend(Option<Fence>),
    /// Whether this host has no leader, and knows that the service's data has moved away.
    DataMoved(bool),
    /// A proposed report was committed and answered.
    ReportAnswered {
        id: ReportId,
        answer: Answer,
        /// The time from the `Propose` effect to the response, on the boot-time clock. The driver
        /// measures it, because the driver handles retries and a response may be queued
        /// for a long time.
        took: Duration,
    },
    /// A change notification from the supervisor's `changed`. The caller must forward these.
    ProcessChanged(Observation),
    /// Answers `Observe`.
    Observed { ticket: Ticket, result: Result<Observation, ObservedFault> },
    /// Answers `QueryTargetHealth`.
    TargetHealthRead {
        ticket: Ticket,
        /// The age of the response, if it came from a cache.
        age: Duration,
        result: Result<TargetHealth, ObservedFault>,
    },
    /// Answers `QueryStaged`.
    StagedRead { ticket: Ticket, result: Result<BTreeSet<ReleaseId>, ObservedFault> },
    /// Answers `Stage`.
    StageEnded { ticket: Ticket, result: Result<(), ObservedFault> },
    /// Answers `Collect`.
    Collected {
        ticket: Ticket,
        /// The removed releases.
        result: Result<Vec<ReleaseId>, ObservedFault>,
    },
    /// Answers `PrestartCheck`.
    PrestartChecked {
        ticket: Ticket,
        /// Empty if the checks could not run.
        obstacles: PrestartResult,
    },
    /// Answers `Leave`.
    Left {
        ticket: Ticket,
        /// The maximum duration of the drain, if the balancer reports one.
        result: Result<Option<Duration>, ObservedFault>,
    },
    /// Answers `Join`.
    Joined { ticket: Ticket, result: Result<(), ObservedFault> },
    /// Answers `Stop`.
    Stopped { ticket: Ticket, result: Result<Observation, Denied> },
    /// Answers `VerifyAndStart`.
    Started { ticket: Ticket, result: Result<Observation, Denied> },
    /// Answers `KeepRunning`.
    KeepRunningSet { ticket: Ticket, result: Result<(), Denied> },
    /// Answers `Probe`.
    Probed { ticket: Ticket, result: Result<(), ProbeError> },
    /// Answers `Migrate`.
    MigrateCalled { ticket: Ticket, result: Result<Observation, Denied> },
    /// Answers `StopMigration`.
    MigrationStopped { ticket: Ticket, result: Result<Observation, Denied> },
    /// Answers `ReadTail`.
    TailRead {
        ticket: Ticket,
        /// The end of the output, at most [`super::TAIL_LIMIT_BYTES`].
        result: Result<String, ObservedFault>,
    },
}

/// Conditions that are certain to fail a start. Each message includes a remedy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrestartResult {
    /// An obstacle to starting any release.
    pub host: Option<String>,
    /// An obstacle to starting any release beside the running one.
    pub beside: Option<String>,
    /// Obstacles to starting specific releases.
    pub releases: BTreeMap<ReleaseId, String>,
}

/// The reason why a probe did not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeError {
    /// The service answered wrongly, or is not ready.
    Service(String),
    /// The service runs, but the probe does not fit it, as with a redirect or a wrong path.
    Rejected(String),
    /// A lenient probe got a status of 500 or more. That fails only a new release.
    ServerError(String),
    /// The service did not answer in time. It may only be busy.
    TimedOut(String),
    /// Some instances did not answer in time, and the others passed.
    PartlyTimedOut(String),
    /// The connection was refused, or ended before an answer.
    Unreachable(String),
    /// The probe could not run, for example because the keeper is unreachable or the probe program
    /// is missing.
    NotRun(String),
}

impl ProbeError {
    pub(crate) fn reason(&self) -> &str {
        match self {
            Self::Service(why)
            | Self::Rejected(why)
            | Self::ServerError(why)
            | Self::TimedOut(why)
            | Self::PartlyTimedOut(why)
            | Self::Unreachable(why)
            | Self::NotRun(why) => why,
        }
    }
}

/// The fleet's response to a report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The report was applied, or is a duplicate.
    Accepted,
    Refused(String),
}

/// The error of a call to an external system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedFault {
    pub kind: FaultKind,
    /// The failed operation and its chain of causes, on one line.
    pub text: String,
}

/// An error from the store or the supervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Denied {
    /// The supervisor has seen a newer fence.
    Stale { newest: Fence },
    /// Another process is running.
    Occupied { text: String },
    /// The program could not be executed at all.
    Exec { text: String },
    /// The release could not be verified, or the keeper could not be reached.
    Fault(ObservedFault),
}
