//! The event log. Recent events are retained, so that a watcher can reconnect without missing any.

pub(super) mod outbox;
pub(super) mod retention;
mod text;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, Fence, HostId, ReleaseId, Revision, RolloutId, ServiceName,
    fleet::{
        Availability, Evidence, Failure, MigrationState, Operator, Outcome, PhaseKind,
        ProbationState, RolloutKind, RolloutPhase, Task,
    },
    key::KeyId,
    time::WallTime,
};

/// An entry in the event log. One revision can produce several events, so they are ordered by
/// (`revision`, `index`).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// The log entry that produced the event.
    pub revision: Revision,
    /// The position among that entry's events.
    pub index: u32,
    /// The time of the proposal, for display.
    pub at: WallTime,
    pub service: Option<ServiceName>,
    pub rollout: Option<RolloutId>,
    pub host: Option<HostId>,
    pub kind: EventKind,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum EventKind {
    /// A rollout was created.
    RolloutBegan {
        release: Option<ReleaseId>,
        why: RolloutKind,
        by: Operator,
    },
    /// A rollout entered another phase.
    #[serde(rename = "rollout_moved")]
    RolloutPhaseChanged {
        phase: RolloutPhase,
    },
    RolloutEnded {
        outcome: Outcome,
    },
    DataRestore {
        restore: super::DataRestore,
    },
    /// The service answered no probe for this long.
    HangRestart {
        seconds: u64,
    },
    /// The probation of a completed push has begun or ended.
    Probation {
        state: ProbationState,
    },
    Paused {
        by: Operator,
    },
    /// An operator ended a pause or halt.
    Resumed {
        by: Operator,
    },
    /// An alarm halts the rollout or rolls it back.
    AlarmFired {
        alarm: String,
    },
    WaveStarted {
        /// Zero-based. Wave 0 is the canary.
        wave: u32,
        hosts: Vec<HostId>,
    },
    WaveSoaked {
        wave: u32,
    },
    /// A host has staged the release.
    Staged {
        release: ReleaseId,
    },
    /// A host failed to stage the release, and will retry.
    NotStaged {
        release: ReleaseId,
        reason: String,
    },
    /// A host was dropped from the rollout.
    Dropped {
        reason: String,
    },
    /// A backup or contract changed state.
    Task {
        task: Task,
        release: ReleaseId,
        state: MigrationState,
    },
    /// The schema floor has changed.
    Floor {
        /// The new floor.
        generation: u32,
    },
    /// A migration changed state.
    Migration {
        release: ReleaseId,
        state: MigrationState,
    },
    /// A host was granted a slot.
    Granted {
        fence: Fence,
        /// The target release.
        to: Option<ReleaseId>,
    },
    /// A host's change entered another phase.
    #[serde(rename = "host_moved")]
    HostPhaseChanged {
        from: PhaseKind,
        to: PhaseKind,
        reason: Option<String>,
    },
    /// A release is draining while another serves on the host's other port.
    Retiring {
        release: ReleaseId,
    },
    /// The retiring release has drained and stopped.
    Retired {
        release: ReleaseId,
    },
    /// An overlap has failed, so the rest of the rollout stops the old release first.
    StopsFirst,
    /// A release failed on a host.
    HostFailed {
        release: Option<ReleaseId>,
        failure: Failure,
    },
    /// A host's change has ended, or the host has finished draining.
    HostSettled {
        /// The host's current release.
        release: Option<ReleaseId>,
        end: ChangeOutcome,
    },
    /// A host entered service, left service or went silent.
    Availability {
        availability: Availability,
        reason: String,
        /// The tail of the process's output, if it exited.
        tail: Arc<str>,
    },
    Quarantined {
        release: ReleaseId,
        reason: String,
    },
    /// An operator lifted a quarantine.
    QuarantineReleased {
        release: ReleaseId,
        by: Operator,
    },
    /// An operator force-released a lock.
    LockBroken {
        lock: String,
        by: Operator,
    },
    /// Any other operator action.
    #[serde(rename = "asked")]
    OperatorAction {
        #[serde(rename = "what")]
        action: String,
        by: Operator,
    },
    /// A host joined the fleet or enrolled again.
    Enrolled,
    /// A host was terminated or removed.
    Departed {
        evidence: Evidence,
    },
    /// The cluster lost its quorum, and was rebuilt from one host's state.
    Rebuilt {
        /// The id of the lost cluster.
        from: ClusterId,
        /// The last recovered log entry. Later commits are lost.
        last: Revision,
        by: Operator,
    },
    /// A channel's content was rejected.
    ChannelRefused {
        /// The channel's address.
        channel: String,
        reason: String,
    },
    /// A second key presented a valid proof for this host, and was refused.
    SecondKey {
        key: KeyId,
    },
    /// The fleet level was raised.
    LevelRaised {
        level: u32,
    },
}

/// How a host's change ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeOutcome {
    /// The host runs the target release.
    Changed,
    /// The host is back on its previous release.
    Reverted,
    /// The change was cancelled before anything was stopped.
    Abandoned { reason: String },
    /// Out of service for maintenance.
    Parked,
}

impl EventKind {
    /// A stable, machine-readable name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::RolloutBegan { .. } => "rollout_began",
            Self::RolloutPhaseChanged { .. } => "rollout_moved",
            Self::RolloutEnded { .. } => "rollout_ended",
            Self::DataRestore { .. } => "data_restore",
            Self::HangRestart { .. } => "hang_restart",
            Self::Probation { .. } => "probation",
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
            Self::HostPhaseChanged { .. } => "host_moved",
            Self::Retiring { .. } => "retiring",
            Self::Retired { .. } => "retired",
            Self::StopsFirst => "stops_first",
            Self::HostFailed { .. } => "host_failed",
            Self::HostSettled { .. } => "host_settled",
            Self::Availability { .. } => "availability",
            Self::Quarantined { .. } => "quarantined",
            Self::QuarantineReleased { .. } => "quarantine_released",
            Self::LockBroken { .. } => "lock_broken",
            Self::OperatorAction { .. } => "asked",
            Self::Enrolled => "enrolled",
            Self::Departed { .. } => "departed",
            Self::Rebuilt { .. } => "rebuilt",
            Self::ChannelRefused { .. } => "channel_refused",
            Self::SecondKey { .. } => "second_key",
            Self::LevelRaised { .. } => "level_raised",
        }
    }

    /// The tail of process output attached to the event, or an empty string.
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
