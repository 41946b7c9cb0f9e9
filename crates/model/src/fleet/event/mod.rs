//! What happened, in order: kept for a while, so that a watcher who comes back misses nothing.

pub(super) mod outbox;
pub(super) mod retention;
mod text;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Fence, HostId, ReleaseId, Revision, RolloutId, ServiceName,
    fleet::{
        Availability, Evidence, Failure, MigrationState, Operator, Outcome, PhaseKind, RolloutKind,
        RolloutPhase, Task,
    },
    key::KeyId,
    time::WallTime,
};

/// One thing that happened. One revision can bring several: (`revision`, `index`) orders them all.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The log entry it came with.
    pub revision: Revision,
    /// Its place among the events of that entry.
    pub index: u32,
    /// When the entry was proposed, for people.
    pub at: WallTime,
    /// The service it is about.
    pub service: Option<ServiceName>,
    /// The rollout it belongs to.
    pub rollout: Option<RolloutId>,
    /// The host it happened on.
    pub host: Option<HostId>,
    /// What happened.
    pub kind: EventKind,
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum EventKind {
    /// A rollout was asked for.
    RolloutBegan {
        /// The release wanted.
        release: Option<ReleaseId>,
        /// Why.
        why: RolloutKind,
        /// Who asked.
        by: Operator,
    },
    /// A rollout went on to another phase.
    RolloutMoved {
        /// Which.
        phase: RolloutPhase,
    },
    /// A rollout is over.
    RolloutEnded {
        /// How.
        outcome: Outcome,
    },
    /// An operator paused the rollout.
    Paused {
        /// Who.
        by: Operator,
    },
    /// An operator ended a pause or halt.
    Resumed {
        /// Who.
        by: Operator,
    },
    /// An alarm halts the rollout or rolls it back.
    AlarmFired {
        /// Its name.
        alarm: String,
    },
    /// A wave began.
    WaveStarted {
        /// Its number, from 0, the canary.
        wave: u32,
        /// Its hosts.
        hosts: Vec<HostId>,
    },
    /// A wave has soaked.
    WaveSoaked {
        /// Its number.
        wave: u32,
    },
    /// A host has the release.
    Staged {
        /// Which.
        release: ReleaseId,
    },
    /// A host could not fetch the release; it tries again.
    NotStaged {
        /// Which.
        release: ReleaseId,
        /// Why.
        reason: String,
    },
    /// A host takes no part in the rollout any more.
    Dropped {
        /// Why.
        reason: String,
    },
    /// The state of a backup or a contract.
    Task {
        /// The program.
        task: Task,
        /// The release.
        release: ReleaseId,
        /// Its state.
        state: MigrationState,
    },
    /// The schema floor has changed.
    Floor {
        /// The new floor.
        generation: u32,
    },
    /// What is known of a migration.
    Migration {
        /// The release.
        release: ReleaseId,
        /// What is known now.
        state: MigrationState,
    },
    /// A host has a slot.
    Granted {
        /// Number of the grant.
        fence: Fence,
        /// The release it goes to.
        to: Option<ReleaseId>,
    },
    /// A host's change went on.
    HostMoved {
        /// Where it was.
        from: PhaseKind,
        /// Where it is.
        to: PhaseKind,
        /// Why, where that is worth saying.
        reason: Option<String>,
    },
    /// A release leaves the balancer, while another one serves on the host's other port.
    Retiring {
        /// Which.
        release: ReleaseId,
    },
    /// It has drained, and is stopped.
    Retired {
        /// Which.
        release: ReleaseId,
    },
    /// A release failed on a host.
    HostFailed {
        /// The release.
        release: Option<ReleaseId>,
        /// How.
        failure: Failure,
    },
    /// A host's change is over, and its slot is free.
    HostSettled {
        /// What it runs now.
        release: Option<ReleaseId>,
        /// How the change ended.
        end: Settled,
    },
    /// A host came into service, fell out of it, or fell silent.
    Availability {
        /// What it is now.
        availability: Availability,
        /// Why.
        reason: String,
        /// The end of the process's output, when it exited.
        tail: Arc<str>,
    },
    /// A release is kept from use.
    Quarantined {
        /// Which.
        release: ReleaseId,
        /// Why.
        reason: String,
    },
    /// A release may be used again.
    QuarantineReleased {
        /// Which.
        release: ReleaseId,
        /// Who said so.
        by: Operator,
    },
    /// An operator freed a lock.
    LockBroken {
        /// Which.
        lock: String,
        /// Who.
        by: Operator,
    },
    /// An operator did something else.
    Asked {
        /// What.
        what: String,
        /// Who.
        by: Operator,
    },
    /// A host joined the fleet, or came back with another configuration.
    Enrolled,
    /// A host is no more.
    Departed {
        /// What proves it.
        evidence: Evidence,
    },
    /// The cluster lost its majority, and was rebuilt from what one host knew.
    Rebuilt {
        /// The cluster that it was.
        from: ClusterId,
        /// The last log entry that was known. What was committed after it is lost.
        last: Revision,
        /// Who asked for it, and why.
        by: Operator,
    },
    /// What a channel says is not pushed.
    ChannelRefused {
        /// Its address.
        channel: String,
        /// Why.
        reason: String,
    },
    /// Another key came with a valid proof for this host, and was refused.
    SecondKey {
        /// That key.
        key: KeyId,
    },
    /// New behaviour was switched on.
    LevelRaised {
        /// The level.
        level: u32,
    },
}

/// How a host's change ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Settled {
    /// On the release wanted.
    Changed,
    /// Back on what it had.
    Reverted,
    /// Given up before anything was stopped.
    Abandoned {
        /// Why.
        reason: String,
    },
    /// Out of service for maintenance.
    Parked,
}

impl EventKind {
    /// A short, stable name for machines.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::RolloutBegan { .. } => "rollout_began",
            Self::RolloutMoved { .. } => "rollout_moved",
            Self::RolloutEnded { .. } => "rollout_ended",
            Self::Paused { .. } => "paused",
            Self::Resumed { .. } => "resumed",
            Self::AlarmFired { .. } => "alarm_fired",
            Self::WaveStarted { .. } => "wave_started",
            Self::WaveSoaked { .. } => "wave_soaked",
            Self::Staged { .. } => "staged",
            Self::NotStaged { .. } => "not_staged",
            Self::Dropped { .. } => "dropped",
            Self::Migration { .. } => "migration",
            Self::Task { task: Task::Contract, .. } => "contract",
            Self::Task { .. } => "backup",
            Self::Floor { .. } => "floor",
            Self::Granted { .. } => "granted",
            Self::HostMoved { .. } => "host_moved",
            Self::Retiring { .. } => "retiring",
            Self::Retired { .. } => "retired",
            Self::HostFailed { .. } => "host_failed",
            Self::HostSettled { .. } => "host_settled",
            Self::Availability { .. } => "availability",
            Self::Quarantined { .. } => "quarantined",
            Self::QuarantineReleased { .. } => "quarantine_released",
            Self::LockBroken { .. } => "lock_broken",
            Self::Asked { .. } => "asked",
            Self::Enrolled => "enrolled",
            Self::Departed { .. } => "departed",
            Self::Rebuilt { .. } => "rebuilt",
            Self::ChannelRefused { .. } => "channel_refused",
            Self::SecondKey { .. } => "second_key",
            Self::LevelRaised { .. } => "level_raised",
        }
    }

    /// The end of a process's output that came with it; empty when there is none.
    #[must_use]
    pub fn tail(&self) -> &str {
        match self {
            Self::HostFailed { failure, .. } => &failure.tail,
            Self::Availability { tail, .. }
            | Self::Task {
                state: MigrationState::Failed { tail, .. } | MigrationState::Unknown { tail, .. },
                ..
            }
            | Self::Migration {
                state: MigrationState::Failed { tail, .. } | MigrationState::Unknown { tail, .. },
                ..
            } => tail,
            _ => "",
        }
    }
}
