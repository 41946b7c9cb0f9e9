//! Replies to commands, including refusals.

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, HostId, ReleaseId, RolloutId, ServiceName,
    advice::RemoveHost,
    fleet::{Rejection, Restore, stored_text::rejection_text},
};

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The command was applied, or had nothing to change.
    Done,
    /// A push, rollback or restart was accepted as this rollout.
    Accepted(RolloutId),
    /// This existing rollout already targets the release.
    Joined(RolloutId),
    /// A job was granted as the run with this id.
    JobGranted { run: String },
    /// The command was refused, and changed nothing.
    Refused(Refusal),
    /// The result of each step of a plan.
    Planned(Vec<Result<(), Refusal>>),
}

/// The reason why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// P14: the release is below the schema floor.
    #[error("{release} has schema version {generation}, but the database needs at least {floor}")]
    BelowFloor {
        release: ReleaseId,
        generation: u32,
        floor: u32,
        /// The name of a backup that fits the release.
        backup: Option<String>,
        /// The restore to perform. Set only if the database's history lists that backup, which
        /// needs fleet level 4.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore: Option<Box<Restore>>,
    },
    /// The pushed release's migration would break a running release.
    #[error(
        "its migration needs schema version {tolerates} or later, but {host} runs the older {running} of {service}"
    )]
    NotTolerated {
        /// The oldest generation that still works after the migration.
        tolerates: u32,
        /// A host that runs an older generation.
        host: HostId,
        service: ServiceName,
        /// The release that the host runs.
        running: ReleaseId,
    },
    /// The caller is not authenticated or not authorized.
    #[error("{0}")]
    NotAllowed(String),
    /// The host has a key already.
    #[error(
        "the fleet knows {host} by another key; if it lost its state directory, let it rejoin: `{}`",
        RemoveHost(host.as_str())
    )]
    SecondKey { host: HostId },
    #[error("no host declares service {service}; declared are: {}", list(.declared))]
    UnknownService { service: ServiceName, declared: Vec<ServiceName> },
    #[error("host {host} is not in the fleet or does not declare this service")]
    UnknownHost { host: HostId },
    /// The rollout does not exist, or has ended.
    #[error("no rollout is under way")]
    NoRollout,
    #[error("release {release} is quarantined: {reason}")]
    Quarantined { release: ReleaseId, reason: String },
    #[error("there is no earlier completed release to roll back to")]
    NothingBefore,
    /// The request conflicts with a rollout in progress.
    #[error("rollout {rollout} is {phase}")]
    Busy { rollout: RolloutId, phase: String },
    /// A precondition no longer holds. The proposer should read the state again.
    #[error("assumed {assumed}, but it is {actual}")]
    Outdated { assumed: String, actual: String },
    /// P1: too many hosts would be out.
    #[error("{out} hosts are out of service, and max_unavailable is {limit}")]
    Budget { out: u32, limit: u32 },
    #[error("all {limit} slots are taken")]
    NoFreeSlot { limit: u32 },
    /// P3: the release's migration is not recorded as succeeded or not needed.
    #[error("the migration of {release} is {state}")]
    NotMigrated { release: ReleaseId, state: String },
    /// P9: the release is not staged on the host.
    #[error("{release} is not staged on {host}")]
    NotStaged { host: HostId, release: ReleaseId },
    /// P2: the migration lock is taken, or this migration was started before.
    #[error("the migration of {release} cannot be granted: {reason}")]
    MigrationLocked { release: ReleaseId, reason: String },
    /// The host is excluded, parked or already changing.
    #[error("host {host} is {state}")]
    HostNotFree { host: HostId, state: String },
    /// The host's name is taken by another machine.
    #[error("host {host} is enrolled with another state directory ({enrolled}, not {offered})")]
    AnotherHost { host: HostId, enrolled: String, offered: String },
    /// A delayed request from a machine that the inventory has reported as terminated.
    #[error(
        "the inventory reports host {host} as terminated, so its state directory cannot be reused"
    )]
    Terminated { host: HostId },
    /// The host's agent does not support the current fleet level.
    #[error(
        "the agent of {host} supports fleet level {supported}, but the cluster is at {current}"
    )]
    AgentTooOld {
        host: HostId,
        /// The highest level that the agent supports.
        #[serde(rename = "knows")]
        supported: u32,
        /// The fleet's current level.
        #[serde(rename = "at")]
        current: u32,
    },
    #[error("a reason is required for this override")]
    ReasonMissing,
    /// This cluster is marked for replacement by a restored cluster.
    #[error(
        "this cluster has no rollouts, and is superseded by {to}, which is being rebuilt from a backup"
    )]
    #[serde(rename = "gives_way")]
    BeingReplaced {
        /// The lost cluster.
        to: ClusterId,
    },
    #[error("{by} has stopped service {service}: {reason}")]
    Stopped {
        service: ServiceName,
        /// The operator's name.
        by: String,
        reason: String,
    },
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A [`Rejection`] as text: stored below fleet level 4, or raised before a command reaches the
    /// log.
    #[error("{0}")]
    NotNow(String),
}

impl Reply {
    /// The form that agents below fleet level 4 store and understand.
    pub(in crate::fleet) fn without_codes(self) -> Self {
        match self {
            Self::Refused(refusal) => Self::Refused(refusal.without_code()),
            Self::Planned(steps) => Self::Planned(
                steps.into_iter().map(|step| step.map_err(Refusal::without_code)).collect(),
            ),
            other => other,
        }
    }
}

impl Refusal {
    fn without_code(self) -> Self {
        match self {
            Self::Rejected(rejection) if rejection.is_denial() => {
                Self::NotAllowed(rejection_text(&rejection))
            }
            Self::Rejected(rejection) => Self::NotNow(rejection_text(&rejection)),
            other => other,
        }
    }

    /// Whether the caller is not authenticated or not authorized.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        match self {
            Self::Rejected(rejection) => rejection.is_denial(),
            other => matches!(other, Self::NotAllowed(_)),
        }
    }

    /// The stable name used in replies and output.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self::UnknownService { .. } => "unknown service",
            Self::UnknownHost { .. } => "unknown host",
            Self::NoRollout => "no rollout",
            Self::Quarantined { .. } => "quarantined",
            Self::NothingBefore => "nothing before",
            Self::Busy { .. } => "busy",
            Self::Outdated { .. } => "outdated",
            Self::Budget { .. } => "budget",
            Self::NoFreeSlot { .. } => "no free slot",
            Self::NotMigrated { .. } => "not migrated",
            Self::NotStaged { .. } => "not staged",
            Self::MigrationLocked { .. } => "migration locked",
            Self::HostNotFree { .. } => "host not free",
            Self::Terminated { .. } => "terminated",
            Self::AgentTooOld { .. } => "agent too old",
            Self::AnotherHost { .. } => "another host",
            Self::ReasonMissing => "reason missing",
            Self::BeingReplaced { .. } => "gives way",
            Self::NotAllowed(_) => "not allowed",
            Self::SecondKey { .. } => "second key",
            Self::Stopped { .. } => "stopped",
            Self::BelowFloor { .. } => "below floor",
            Self::NotTolerated { .. } => "not tolerated",
            Self::Rejected(rejection) if rejection.is_denial() => "not allowed",
            Self::Rejected(_) | Self::NotNow(_) => "not now",
        }
    }
}

pub(super) fn list<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
    }
}
