//! The commands that the fleet machine accepts, and its replies. Each command carries its own
//! preconditions.

pub(super) mod deduplication;
pub(super) mod operator;
pub(super) mod precondition;
pub(super) mod rejection;
pub(super) mod reply;
pub(super) mod report;
pub(super) mod request;
pub(super) mod step;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, HostId, JobName, Revision, ServiceName,
    fleet::{
        Ban, Caller, Enrolment, JobStep, KeyChange, Operator, Origin, OutboxChange, Report,
        Request, Step,
    },
    time::WallTime,
};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Identifies the agent process: its host name, and a random id generated at startup.
    pub proposer: String,
    /// The proposer's sequence number. A duplicate gets the original reply.
    pub sequence: u64,
    /// The time of the proposal, for display.
    pub at: WallTime,
    #[serde(rename = "act")]
    pub mutation: Mutation,
}

/// The operation that a command performs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(
    clippy::large_enum_variant,
    reason = "few acts are in memory at a time, and a box would prevent nested patterns"
)]
pub enum Mutation {
    /// Registers a host and its services. Sent each time the agent starts.
    Enrol(Enrolment),
    /// Removes a host from the fleet.
    Depart {
        host: HostId,
        evidence: Evidence,
    },
    /// Removes a host and keeps it from enrolling again, or allows that.
    SetLost {
        host: HostId,
        is_lost: bool,
        by: Operator,
    },
    /// The host's status reports have timed out, so its availability becomes unknown.
    #[serde(rename = "silent")]
    MarkSilent {
        host: HostId,
    },
    /// A member has lost entries that it had acknowledged.
    LogReverted {
        host: HostId,
    },
    /// The leader has learnt how the cluster began, or that its loss is repaired.
    SetOrigin {
        origin: Origin,
    },
    Report {
        host: HostId,
        service: ServiceName,
        report: Report,
    },
    /// Steps that the planner chose for one service.
    Plan {
        service: ServiceName,
        /// The service's revision when the plan was made. The plan is refused if the service has
        /// changed since.
        planned_at: Revision,
        /// Applied in order. A refused step does not stop later ones.
        steps: Vec<Step>,
    },
    /// A step that the leader chose for a scheduled job.
    Job {
        service: ServiceName,
        job: JobName,
        step: JobStep,
    },
    /// A request from an operator or CI.
    #[serde(rename = "ask")]
    Request {
        service: ServiceName,
        by: Operator,
        request: Request,
    },
    /// An operator drains several services of a host. They take their slots together.
    DrainHost {
        host: HostId,
        services: BTreeSet<ServiceName>,
        by: Operator,
    },
    /// Atomically grants a host the slots of all services that it is waiting to drain.
    ParkHost {
        host: HostId,
    },
    /// Raises the fleet level once all agents support it.
    RaiseLevel {
        level: u32,
    },
    /// Marks this cluster for replacement by a lost one that is being restored from a backup. Later
    /// requests are refused.
    #[serde(rename = "give_way")]
    MarkReplaced {
        /// The lost cluster.
        to: ClusterId,
        by: Operator,
    },
    /// An admin chooses between the log and the disks that are ahead of it.
    Choose {
        /// The host whose disk wins, or `None` for the log.
        disk: Option<HostId>,
        by: Operator,
    },
    /// The leader has verified a key.
    Key(KeyChange),
    /// The leader queues a notification, or records its delivery.
    Outbox(OutboxChange),
    /// Makes agents with TLS reject plaintext, or accept it again where their configuration allows.
    RequireTls {
        required: bool,
        by: Operator,
    },
    /// An operator freezes the fleet, which blocks rollouts and contracts.
    Freeze {
        by: Operator,
    },
    /// An operator ends the freeze.
    Thaw {
        by: Operator,
    },
    /// An admin bans a person, host or key.
    Ban {
        ban: Ban,
        by: Operator,
    },
    LiftBan {
        ban: Ban,
        by: Operator,
    },
}

impl Mutation {
    /// The operator who requested this mutation, if any.
    #[must_use]
    pub fn by(&self) -> Option<&Operator> {
        match self {
            Self::Request { by, .. }
            | Self::DrainHost { by, .. }
            | Self::MarkReplaced { by, .. }
            | Self::RequireTls { by, .. }
            | Self::Ban { by, .. }
            | Self::LiftBan { by, .. }
            | Self::Freeze { by }
            | Self::Thaw { by }
            | Self::Choose { by, .. }
            | Self::SetLost { by, .. }
            | Self::Depart { evidence: Evidence::Removed(by), .. } => Some(by),
            _ => None,
        }
    }

    /// Sets the caller, unless one is already set.
    #[must_use]
    pub fn with_default_caller(mut self, caller: impl FnOnce() -> Caller) -> Self {
        if let Self::Request { by, .. }
        | Self::DrainHost { by, .. }
        | Self::MarkReplaced { by, .. }
        | Self::RequireTls { by, .. }
        | Self::Ban { by, .. }
        | Self::LiftBan { by, .. }
        | Self::Freeze { by }
        | Self::Thaw { by }
        | Self::Choose { by, .. }
        | Self::SetLost { by, .. }
        | Self::Depart { evidence: Evidence::Removed(by), .. } = &mut self
        {
            by.caller.get_or_insert_with(|| Box::new(caller()));
        }
        self
    }
}

/// Evidence that a host is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    /// The inventory reports the host as terminated.
    Terminated,
    /// An operator has removed the host.
    Removed(Operator),
}
