//! What the host machine wants done. Only [`Effect::Persist`] has an order: it is done before anything after it in the list begins.

use std::{collections::BTreeSet, time::Duration};

use super::{Instances, Ledger, ReportId, Side, Ticket};
use crate::{
    Fence, Release, ReleaseId,
    fleet::{Report, TaskStep},
};

/// One thing to do. Those with a ticket may begin in any order, and are answered later by the event named; every one of them must be
/// answered within a deadline of its own, with a fault if need be.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write the ledger durably *before* anything after it in the list begins.
    Persist(Box<Ledger>),
    /// Ask the supervisor what runs. Answered by `Observed`.
    Observe {
        /// To answer with.
        ticket: Ticket,
    },
    /// Ask the balancer. Answered by `StandingRead`. Never sent for a headless service.
    QueryStanding {
        /// To answer with.
        ticket: Ticket,
        /// How old an answer may be that somebody else was given; zero where only one of now will do.
        age: Duration,
    },
    /// Ask the store what is staged. Answered by `StagedRead`.
    QueryStaged {
        /// To answer with.
        ticket: Ticket,
    },
    /// Fetch, verify and pin. Answered by `StageEnded`.
    Stage {
        /// To answer with.
        ticket: Ticket,
        /// The release.
        release: Release,
        /// Not before the balancer is known to be usable.
        preflight: bool,
    },
    /// Remove old releases, but none of these. Answered by `Collected`.
    Collect {
        /// To answer with.
        ticket: Ticket,
        /// What must stay.
        keep: BTreeSet<ReleaseId>,
    },
    /// Look whether anything makes a start fail for certain, and change nothing. Answered by `LookedAhead`.
    LookAhead {
        /// To answer with.
        ticket: Ticket,
        /// The releases that may be started; each is staged.
        releases: Vec<Release>,
        /// Nothing of the service serves or runs here: whoever listens on its port is somebody else.
        first: bool,
        /// The start would be on the other side, beside what runs. What the balancer says about that may be so old.
        beside: Option<Duration>,
    },
    /// Deregister. Answered by `Left`.
    Leave {
        /// To answer with.
        ticket: Ticket,
        /// What is to be started as soon as it has left: it is verified meanwhile.
        next: Option<ReleaseId>,
    },
    /// Register. Answered by `Joined`.
    Join {
        /// To answer with.
        ticket: Ticket,
    },
    /// Stop the service's process. Answered by `Stopped`.
    Stop {
        /// To answer with.
        ticket: Ticket,
        /// The grant.
        fence: Fence,
        /// From SIGTERM to SIGKILL.
        grace: Duration,
        /// No process follows, so clients must not wait at a held socket.
        close_socket: bool,
    },
    /// Verify the staged release, unless that was done while the host left, and start its `bin/serve`; it is not restarted when it exits, until it is to be kept. Answered by `Started`.
    VerifyAndStart {
        /// To answer with.
        ticket: Ticket,
        /// The grant.
        fence: Fence,
        /// The release.
        release: Release,
    },
    /// Have the keeper restart the process of this fence when it exits, or no longer. Answered by `Kept`.
    KeepRunning {
        /// To answer with.
        ticket: Ticket,
        /// The grant the process was started under.
        fence: Fence,
        /// Whether.
        keep: bool,
    },
    /// Probe the service once. Answered by `Probed`. Never sent where no probe is configured.
    Probe {
        /// To answer with.
        ticket: Ticket,
    },
    /// Verify the staged release and start its `bin/migrate`, unless it was started under this grant. Answered by `MigrateCalled`.
    Migrate {
        /// To answer with.
        ticket: Ticket,
        /// The grant.
        fence: Fence,
        /// The release.
        release: Release,
        /// The program: the migration, the contract, or the backup before either.
        step: TaskStep,
    },
    /// Stop a running migration. Answered by `MigrationStopped`.
    StopMigration {
        /// To answer with.
        ticket: Ticket,
        /// The grant.
        fence: Fence,
        /// From SIGTERM to SIGKILL.
        grace: Duration,
    },
    /// Read the end of what was written under a grant, at most [`super::TAIL_LIMIT_BYTES`]. Answered by `TailRead`.
    ReadTail {
        /// To answer with.
        ticket: Ticket,
        /// The grant.
        fence: Fence,
        /// What `bin/migrate` wrote, not `bin/serve`.
        migration: bool,
    },
    /// Propose a report to the fleet, again and again until it is answered, by `ReportAnswered`. There is never more than one unanswered.
    Propose {
        /// To answer with.
        id: ReportId,
        /// What happened.
        report: Report,
    },
    /// Tell whoever reads the agent's log.
    Log(String),
    /// Do it with the ports, keepers and targets of side B. Answered like the effect itself.
    Beside(Box<Effect>),
    /// Do it with the keepers and targets of these instances only. Answered like the effect itself; an observation covers all instances.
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

    /// The instances that it is limited to, and what is to be done with them.
    #[must_use]
    pub fn by_instances(self) -> (Option<Instances>, Self) {
        match self {
            Self::Only(instances, effect) => (Some(instances), *effect),
            effect => (None, effect),
        }
    }

    /// The side that it is about, and what is to be done there.
    #[must_use]
    pub fn by_side(self) -> (Side, Self) {
        match self {
            Self::Beside(effect) => (Side::B, *effect),
            effect => (Side::A, effect),
        }
    }
}
