//! What may be asked of the fleet machine. A command carries what it assumes.

pub(super) mod deduplication;
pub(super) mod operator;
pub(super) mod precondition;
pub(super) mod reply;
pub(super) mod report;
pub(super) mod request;
pub(super) mod step;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use super::{Cause, Failure, MigrationEnd, Report}; // TEMP: a private import of `Report` stays
use crate::{
    ClusterId, HostId, Revision, ServiceName,
    fleet::{Ban, Caller, Enrolment, KeyChange, Operator, OutboxChange, Request, Step},
    time::WallTime,
};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// One run of one agent: its host and a word drawn when it started.
    pub proposer: String,
    /// Counts this run's proposals. The same number again gets the first reply.
    pub sequence: u64,
    /// When it was proposed, for people.
    pub at: WallTime,
    /// What is asked.
    pub act: Act,
}

/// What is asked of the fleet machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(
    clippy::large_enum_variant,
    reason = "few acts are in memory at a time, and a box would prevent nested patterns"
)]
pub enum Act {
    /// A host says who it is and which services it declares. Done at each start of its agent.
    Enrol(Enrolment),
    /// A host is no more.
    Depart {
        /// The host.
        host: HostId,
        /// What proves it.
        evidence: Evidence,
    },
    /// The leader has not heard from a host for too long: its availability is unknown from now on.
    Silent {
        /// The host.
        host: HostId,
    },
    /// A host reports what happened on it.
    Report {
        /// The host.
        host: HostId,
        /// The service.
        service: ServiceName,
        /// What happened.
        report: Report,
    },
    /// The planner's choice, made while looking at one revision.
    Plan {
        /// The service.
        service: ServiceName,
        /// The service's revision that was looked at; another one now, and the plan is refused.
        planned_at: Revision,
        /// In this order; one that is refused does not stop those after it.
        steps: Vec<Step>,
    },
    /// An operator or CI asks.
    Ask {
        /// The service.
        service: ServiceName,
        /// Who asks, and why.
        by: Operator,
        /// What for.
        request: Request,
    },
    /// An operator drains several services of a host. They take their slots together.
    DrainHost {
        /// The host.
        host: HostId,
        /// Its services.
        services: BTreeSet<ServiceName>,
        /// The operator, and the reason.
        by: Operator,
    },
    /// The planner gives a host the slots of all services that it is to leave, or none.
    ParkHost {
        /// The host.
        host: HostId,
    },
    /// New behaviour of `apply` up to this level is switched on, as all voters support it.
    RaiseLevel {
        /// The level.
        level: u32,
    },
    /// A lost cluster is about to be rebuilt from a backup in place of this one: from here on nothing is asked of this one any more.
    GiveWay {
        /// The lost cluster.
        to: ClusterId,
        /// Who rebuilds it, and why.
        by: Operator,
    },
    /// The leader has verified a key.
    Key(KeyChange),
    /// The leader queues a notification, or records its delivery.
    Outbox(OutboxChange),
    /// Agents with TLS take no more plaintext, or take it again where their configuration allows it.
    RequireTls {
        /// Which of the two.
        required: bool,
        /// Who asks, and why.
        by: Operator,
    },
    /// An operator holds all rollouts and contracts.
    Freeze {
        /// The operator, and the reason.
        by: Operator,
    },
    /// An operator ends the freeze.
    Thaw {
        /// The operator.
        by: Operator,
    },
    /// An admin bans a person, host or key.
    Ban {
        /// The subject.
        ban: Ban,
        /// The admin, and the reason.
        by: Operator,
    },
    /// A ban is lifted.
    LiftBan {
        /// The subject.
        ban: Ban,
        /// The caller, and the reason.
        by: Operator,
    },
}

impl Act {
    /// Who asks for it, if it is asked for.
    #[must_use]
    pub fn by(&self) -> Option<&Operator> {
        match self {
            Self::Ask { by, .. }
            | Self::DrainHost { by, .. }
            | Self::GiveWay { by, .. }
            | Self::RequireTls { by, .. }
            | Self::Ban { by, .. }
            | Self::LiftBan { by, .. }
            | Self::Freeze { by }
            | Self::Thaw { by }
            | Self::Depart { evidence: Evidence::Removed(by), .. } => Some(by),
            _ => None,
        }
    }

    /// The same, with who made the call where nobody was said to have made it.
    #[must_use]
    pub fn asked_by(mut self, caller: impl FnOnce() -> Caller) -> Self {
        if let Self::Ask { by, .. }
        | Self::DrainHost { by, .. }
        | Self::GiveWay { by, .. }
        | Self::RequireTls { by, .. }
        | Self::Ban { by, .. }
        | Self::LiftBan { by, .. }
        | Self::Freeze { by }
        | Self::Thaw { by }
        | Self::Depart { evidence: Evidence::Removed(by), .. } = &mut self
        {
            by.caller.get_or_insert_with(|| Box::new(caller()));
        }
        self
    }
}

/// What proves that a host is no more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    /// The cloud said so.
    Terminated,
    /// An operator said so, and replaces the evidence by his word.
    Removed(Operator),
}
