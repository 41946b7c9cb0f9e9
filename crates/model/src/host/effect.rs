//! The outputs of the host machine: actions for the agent to execute.

use std::{collections::BTreeSet, time::Duration};

use super::{Instances, Ledger, ReportId, Side, Ticket};
use crate::{
    Fence, Release, ReleaseId,
    fleet::{Report, TaskStep},
};

/// An action to execute. Effects with a ticket may run in any order. The caller must respond to
/// each with the named event and the same ticket, and must turn a timeout into a fault.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write the ledger durably *before* anything after it in the list begins.
    Persist(Box<Ledger>),
    /// Query the supervisor for the state of the processes. Answered by `Observed`.
    Observe { ticket: Ticket },
    /// Query the balancer for the target's health. Answered by `TargetHealthRead`. Never sent
    /// without a balancer.
    QueryTargetHealth {
        ticket: Ticket,
        /// Maximum age of a cached response. Zero requires a new request.
        age: Duration,
    },
    /// List the staged releases. Answered by `StagedRead`.
    QueryStaged { ticket: Ticket },
    /// Fetch, verify and pin. Answered by `StageEnded`.
    Stage {
        ticket: Ticket,
        release: Release,
        /// Check first that the balancer is usable.
        preflight: bool,
    },
    /// Remove old releases, except those in `keep`. Answered by `Collected`.
    Collect { ticket: Ticket, keep: BTreeSet<ReleaseId> },
    /// Run the read-only checks for conditions that are certain to fail a start. Answered by
    /// `PrestartChecked`.
    PrestartCheck {
        ticket: Ticket,
        /// The releases that may be started; each is staged.
        releases: Vec<Release>,
        /// The service does not run here yet, so any listener on its port is another program.
        first: bool,
        /// Set if the start would be on the other side: the maximum age of the balancer's cached
        /// settings.
        beside: Option<Duration>,
    },
    /// Deregister. Answered by `Left`.
    Leave {
        ticket: Ticket,
        /// The release to start next. It is verified during the drain.
        next: Option<ReleaseId>,
    },
    /// Register. Answered by `Joined`.
    Join { ticket: Ticket },
    /// Stop the service's process. Answered by `Stopped`.
    Stop {
        ticket: Ticket,
        fence: Fence,
        /// The time between SIGTERM and SIGKILL.
        grace: Duration,
        /// Close the listening socket, because no new process will accept its connections.
        close_socket: bool,
    },
    /// Verify the staged release, unless that was done during the drain, and start its `bin/serve`.
    /// The keeper does not restart the process until `KeepRunning` enables that. Answered by
    /// `Started`.
    VerifyAndStart { ticket: Ticket, fence: Fence, release: Release },
    /// Enable or disable automatic restarts of the process. Answered by `KeepRunningSet`.
    KeepRunning { ticket: Ticket, fence: Fence, auto_restart: bool },
    /// Probe the service once. Answered by `Probed`. Never sent if no probe is configured.
    Probe {
        ticket: Ticket,
        /// The probe judges the start or soak of a pushed release, or of new secrets.
        is_new_release: bool,
    },
    /// Verify the staged release and start its `bin/migrate`, unless it was started under this
    /// grant. Answered by `MigrateCalled`.
    Migrate {
        ticket: Ticket,
        fence: Fence,
        release: Release,
        /// The program: the migration, the contract, or the backup before either.
        step: TaskStep,
    },
    /// Stop a running migration. Answered by `MigrationStopped`.
    StopMigration {
        ticket: Ticket,
        fence: Fence,
        /// The time between SIGTERM and SIGKILL.
        grace: Duration,
    },
    /// Read the last [`super::TAIL_LIMIT_BYTES`] of the output under a fence. Answered by
    /// `TailRead`.
    ReadTail {
        ticket: Ticket,
        fence: Fence,
        /// Read the output of `bin/migrate` instead of `bin/serve`.
        migration: bool,
    },
    /// Propose a report, and retry until the fleet responds. At most one is in flight. Answered by
    /// `ReportAnswered`.
    Propose { id: ReportId, report: Report },
    /// Write a line to the agent's log.
    Log(String),
    /// Execute the inner effect with the ports, keepers and targets of side B.
    Beside(Box<Effect>),
    /// Execute the inner effect for these instances only. An observation in the response still
    /// covers all instances.
    Only(Instances, Box<Effect>),
}

impl Effect {
    pub(super) fn on(self, side: Side) -> Self {
        match side {
            Side::A => self,
            Side::B => Self::Beside(Box::new(self)),
        }
    }

    pub(super) fn only(self, instances: Instances) -> Self {
        Self::Only(instances, Box::new(self))
    }

    /// Unwraps [`Effect::Only`] into its instances and the inner effect.
    #[must_use]
    pub fn by_instances(self) -> (Option<Instances>, Self) {
        match self {
            Self::Only(instances, effect) => (Some(instances), *effect),
            effect => (None, effect),
        }
    }

    /// Unwraps [`Effect::Beside`]. Any other effect applies to side A.
    #[must_use]
    pub fn by_side(self) -> (Side, Self) {
        match self {
            Self::Beside(effect) => (Side::B, *effect),
            effect => (Side::A, effect),
        }
    }
}
