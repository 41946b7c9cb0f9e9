//! What can happen to the host machine. Outcomes of effects name the ticket of the effect they answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{FaultKind, Observation, TargetHealth};
use crate::{Fence, ReleaseId, Revision, fleet::ServiceAssignment};

/// Names one asynchronous effect. An answer with a ticket that is no longer waited for is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Names one report of this host and service. Grows, also over restarts of the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct ReportId(pub u64);

/// Everything that can happen.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The agent has started. Comes once, first.
    Booted,
    /// The moment that [`super::Host::deadline`] named has come. Harmless at any other time.
    DeadlinePassed,
    /// The host's view of the fleet, whenever a newer one is known. Older revisions than the newest seen are dropped.
    Assigned {
        /// The revision it was made from.
        revision: Revision,
        /// What to do.
        assignment: Box<ServiceAssignment>,
    },
    /// The system machine wants the service down under this grant, or no longer.
    Suspend(Option<Fence>),
    /// A proposed report was committed and answered.
    ReportAnswered {
        /// Which.
        id: ReportId,
        /// What the fleet said.
        answer: Answer,
        /// How long that took, from the `Propose` effect to the answer, on the boot-time clock. Counted by the shell, as it
        /// retries by itself; an answer may wait for long before the machine gets to see it.
        took: Duration,
    },
    /// The supervisor's news, unasked: something changed. Must be wired to its `changed`.
    ProcessChanged(Observation),
    /// Answers `Observe`.
    Observed {
        /// The effect's.
        ticket: Ticket,
        /// What the supervisor knows.
        result: Result<Observation, FaultSeen>,
    },
    /// Answers `QueryStanding`.
    StandingRead {
        /// The effect's.
        ticket: Ticket,
        /// How old the answer was already, where somebody else was given it.
        age: Duration,
        /// What the balancer says.
        result: Result<TargetHealth, FaultSeen>,
    },
    /// Answers `QueryStaged`.
    StagedRead {
        /// The effect's.
        ticket: Ticket,
        /// The releases that are staged.
        result: Result<BTreeSet<ReleaseId>, FaultSeen>,
    },
    /// Answers `Stage`.
    StageEnded {
        /// The effect's.
        ticket: Ticket,
        /// Whether it is staged now.
        result: Result<(), FaultSeen>,
    },
    /// Answers `Collect`.
    Collected {
        /// The effect's.
        ticket: Ticket,
        /// What was removed.
        result: Result<Vec<ReleaseId>, FaultSeen>,
    },
    /// Answers `LookAhead`.
    LookedAhead {
        /// The effect's.
        ticket: Ticket,
        /// What was found; nothing where it could not be looked.
        outlook: Outlook,
    },
    /// Answers `Leave`.
    Left {
        /// The effect's.
        ticket: Ticket,
        /// It is deregistered, and its drain takes so long at the most, where the balancer says so.
        result: Result<Option<Duration>, FaultSeen>,
    },
    /// Answers `Join`.
    Joined {
        /// The effect's.
        ticket: Ticket,
        /// Whether it is registered.
        result: Result<(), FaultSeen>,
    },
    /// Answers `Stop`.
    Stopped {
        /// The effect's.
        ticket: Ticket,
        /// What the supervisor sees after it.
        result: Result<Observation, Denied>,
    },
    /// Answers `VerifyAndStart`.
    Started {
        /// The effect's.
        ticket: Ticket,
        /// What the supervisor sees after it.
        result: Result<Observation, Denied>,
    },
    /// Answers `KeepRunning`.
    Kept {
        /// The effect's.
        ticket: Ticket,
        /// Whether the keeper took note.
        result: Result<(), Denied>,
    },
    /// Answers `Probe`.
    Probed {
        /// The effect's.
        ticket: Ticket,
        /// Whether it passed, or why not.
        result: Result<(), Miss>,
    },
    /// Answers `Migrate`.
    MigrateCalled {
        /// The effect's.
        ticket: Ticket,
        /// What the supervisor sees after it.
        result: Result<Observation, Denied>,
    },
    /// Answers `StopMigration`.
    MigrationStopped {
        /// The effect's.
        ticket: Ticket,
        /// What the supervisor sees after it.
        result: Result<Observation, Denied>,
    },
    /// Answers `ReadTail`.
    TailRead {
        /// The effect's.
        ticket: Ticket,
        /// The end of the output, at most [`super::TAIL_LIMIT_BYTES`].
        result: Result<String, FaultSeen>,
    },
}

/// What makes a start fail for certain, in words that name the way out. What may go well is not in it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outlook {
    /// Whatever the release.
    pub host: Option<String>,
    /// Whatever the release, if it starts beside the one that runs.
    pub beside: Option<String>,
    /// That of one release.
    pub releases: BTreeMap<ReleaseId, String>,
}

/// Why a probe did not pass, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Miss {
    /// The service was asked, and is not healthy.
    Service(String),
    /// The service could not be asked: the keeper does not answer, or the program that probes is not there.
    Unasked(String),
}

/// The fleet's answer to a report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// It was taken note of, now or before.
    Accepted,
    /// No, and why.
    Refused(String),
}

/// A call to the outside that did not work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultSeen {
    /// How it is classified.
    pub kind: FaultKind,
    /// What was attempted on what and why it failed, with all causes, on one line.
    pub text: String,
}

/// Why the store or the supervisor did not do it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Denied {
    /// The supervisor has seen a newer fence.
    Stale {
        /// That one.
        newest: Fence,
    },
    /// Something else runs.
    Occupied {
        /// What.
        text: String,
    },
    /// The program could not be executed at all.
    Exec {
        /// What and why.
        text: String,
    },
    /// The release could not be verified, or the keeper could not be reached.
    Fault(FaultSeen),
}
