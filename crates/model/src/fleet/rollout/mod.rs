//! Rollouts: their state, and the commands that drive them.

mod abort;
pub(super) mod admission;
mod failure;
pub(super) mod halt;
mod joint_push;
mod lifecycle;
mod lookup;
mod ownership;
mod participants;
mod pause_resume;
pub(super) mod progress;
pub(super) mod push;
mod queue;
mod restart;
mod retention;
mod staging;
pub(super) mod state;
mod stragglers;
mod survival;
pub(super) mod warning;
mod waves;

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Policy, Release, RolloutId, ServiceName,
    fleet::{Downtime, Failure, Gating, Halt, HaltedPhase, Intent, Operator, Provenance, Warning},
    system::Reboot,
    time::WallTime,
};

/// One attempt to move a service to a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    pub id: RolloutId,
    pub service: ServiceName,
    /// `None` stops the service, as in the rollback of a first rollout.
    pub target: Option<Release>,
    /// The last completed release when the rollout began.
    pub before: Option<Release>,
    pub kind: RolloutKind,
    pub by: Operator,
    #[serde(default, skip_serializing_if = "Provenance::is_empty")]
    pub provenance: Provenance,
    pub phase: RolloutPhase,
    /// The operator who paused the rollout.
    pub paused: Option<Operator>,
    /// Each participating host's wave and progress.
    pub parts: BTreeMap<HostId, Part>,
    /// Number of waves started; the first is the canary wave.
    pub waves: u32,
    /// Whether the last wave started has soaked.
    pub wave_soaked: bool,
    /// Host failures, oldest first.
    pub failures: Vec<(HostId, Failure)>,
    /// The last checkpoint of each timer, in milliseconds.
    pub elapsed: Vec<(Timer, u64)>,
    /// The time of the request, for display.
    pub began: WallTime,
    /// The end time, for display.
    pub ended: Option<WallTime>,
    /// The services of a joint push, in order; otherwise empty. Their rollouts share one id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joint: Vec<ServiceName>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub downtime: Downtime,
    /// Set for a rolling reboot, which is a restart of `@system` without a target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot: Option<Reboot>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub gating: Gating,
    /// If set, this rollback quarantines `before` on completion, with this reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantines: Option<String>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub intent: Option<Intent>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub warnings: Vec<Warning>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub secrets: super::RolloutSecrets,
    /// An urgent rollback was requested. If this rollout is undone, the undo inherits that.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub urgent: bool,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub overlap_test: super::OverlapTest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probation: Option<super::Probation>,
}

impl Rollout {
    #[must_use]
    pub fn is_halted(&self) -> bool {
        matches!(self.phase, RolloutPhase::Halted { .. })
    }

    /// Whether no host has begun its update.
    #[must_use]
    pub fn has_changed_no_host(&self) -> bool {
        self.waves == 0 || self.gating.awaits_start
    }

    /// Whether the host takes part in this rollout.
    pub(crate) fn has_host(&self, host: &HostId) -> bool {
        self.parts.get(host).is_some_and(|part| part.state != PartState::Dropped)
    }

    /// The outcome, if the rollout has ended.
    #[must_use]
    pub fn outcome(&self) -> Option<&Outcome> {
        match &self.phase {
            RolloutPhase::Ended { outcome } => Some(outcome),
            _ => None,
        }
    }

    /// Whether this rollout undoes a failed or aborted one.
    #[must_use]
    pub fn is_undo(&self) -> bool {
        matches!(self.kind, RolloutKind::RollbackOf { .. })
    }

    #[must_use]
    pub fn has_canary(&self) -> bool {
        matches!(self.kind, RolloutKind::Push | RolloutKind::Restart)
    }

    /// The maximum number of concurrent slots. Rollbacks have their own limit, but P1's budget
    /// applies to all rollouts.
    #[must_use]
    pub fn slots(&self, policy: &Policy, max_unavailable: u32) -> u32 {
        match self.kind {
            // Stopped hosts start together. `max_unavailable` still applies to hosts that are in
            // service.
            _ if self.downtime.stopped => u32::MAX,
            RolloutKind::RollbackOf { .. } | RolloutKind::Rollback => {
                policy.rollback_parallel.get().max(max_unavailable)
            }
            RolloutKind::Push | RolloutKind::Restart => max_unavailable,
        }
    }

    /// The size of each wave after the canary, or `None` for all remaining hosts.
    pub(crate) fn wave_size(&self, policy: &Policy) -> Option<u32> {
        policy
            .wave_size(self.parts.values().filter(|part| part.state != PartState::Dropped).count())
    }

    /// Whether the target has passed its soak on at least one host.
    #[must_use]
    pub fn is_proven(&self) -> bool {
        self.parts.values().any(|part| part.state == PartState::Changed)
    }

    /// Whether all hosts have been dropped from the rollout.
    #[must_use]
    pub fn has_no_hosts(&self) -> bool {
        self.parts.values().all(|part| part.state == PartState::Dropped)
    }

    fn is_past_canary(&self) -> bool {
        self.is_proven() && (self.waves > 1 || (self.waves == 1 && self.wave_soaked))
    }

    /// P7: whether a new host may join the rollout. It may once the canary wave has soaked, or if
    /// all original hosts have been dropped, because an acknowledged push must not be lost
    /// (P11).
    #[must_use]
    pub fn accepts_joiners(&self) -> bool {
        match self.phase {
            RolloutPhase::Rolling if self.kind == RolloutKind::Push => {
                self.is_past_canary() || self.has_no_hosts()
            }
            // Otherwise the new host would get the release that is being rolled back.
            RolloutPhase::Rolling if self.is_protected() && !self.is_undo() => true,
            RolloutPhase::Rolling | RolloutPhase::Staging => !self.is_undo() && self.has_no_hosts(),
            _ => false,
        }
    }

    /// Clears the cause of a halt. If `parts` is given, the rollout starts over and must pass its
    /// start gates again.
    fn reset_after_halt(&mut self, parts: Option<BTreeMap<HostId, Part>>) {
        self.elapsed.clear();
        self.failures.clear();
        self.gating.fired = None;
        if let Some(parts) = parts {
            (self.parts, self.waves, self.wave_soaked) = (parts, 0, true);
            (self.gating.started, self.gating.awaits_start, self.gating.awaits_wave) =
                (false, false, false);
            // From fleet level 4, where `intent` is set, alarms stay armed for hosts that an
            // earlier push has updated.
            if self.intent.is_none() || self.downtime.stopped {
                self.gating.armed.clear();
            }
            self.gating.compared.clear();
        }
    }

    /// The timer's value at its last checkpoint.
    #[must_use]
    pub fn elapsed(&self, timer: Timer) -> Duration {
        let found = self.elapsed.iter().find(|(other, _)| *other == timer);
        Duration::from_millis(found.map_or(0, |(_, ms)| *ms))
    }
}

/// The trigger of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutKind {
    /// A release was pushed.
    Push,
    /// Another rollout failed or was aborted.
    RollbackOf {
        rollout: RolloutId,
        /// True if that rollout was aborted, false if it failed.
        aborted: bool,
    },
    /// An operator requested an earlier release.
    Rollback,
    /// An operator asked for a restart.
    Restart,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutPhase {
    /// Waiting for the active rollout to end.
    Queued,
    /// Hosts fetch the release while they keep serving.
    Staging,
    /// `bin/migrate` is run under the migration lock.
    Migrating,
    /// Hosts are changed, wave by wave.
    Rolling,
    /// Failed or aborted, and being undone by the rollout `by`.
    RollingBack {
        by: RolloutId,
    },
    /// Stopped until an operator decides.
    Halted {
        /// The interrupted phase.
        during: HaltedPhase,
        why: Halt,
    },
    Ended {
        outcome: Outcome,
    },
}

impl RolloutPhase {
    /// The stable name used in replies and output.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Staging => "staging",
            Self::Migrating => "migrating",
            Self::Rolling => "rolling",
            Self::RollingBack { .. } => "rolling back",
            Self::Halted { .. } => "halted",
            Self::Ended { outcome } => outcome.label(),
        }
    }
}

impl fmt::Display for RolloutPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.label())
    }
}

/// How a rollout ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All hosts run the release, in service and soaked.
    Completed,
    /// `bin/migrate` failed before any host was changed.
    FailedInMigration,
    /// Failed without a rollback: a first rollout, a restart, or a release that was quarantined
    /// elsewhere.
    Failed,
    /// Failed, and all hosts were rolled back.
    RolledBack,
    /// Failed or aborted, and some hosts could not be rolled back.
    RollbackFailed,
    /// Aborted by an operator.
    Aborted,
    /// Replaced by the newer rollout `by`.
    Superseded { by: RolloutId },
}

impl Outcome {
    /// The stable name used in replies and output.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::FailedInMigration => "failed in migration",
            Self::Failed => "failed",
            Self::RolledBack => "rolled back",
            Self::RollbackFailed => "rollback failed",
            Self::Aborted => "aborted",
            Self::Superseded { .. } => "superseded",
        }
    }

    /// The exit code that `push --wait` and `watch` end with.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Completed => 0,
            Self::FailedInMigration | Self::Failed | Self::RolledBack | Self::Aborted => 1,
            Self::RollbackFailed => 2,
            Self::Superseded { .. } => 4,
        }
    }
}

/// Exit code of a rollout that is halted until an operator decides.
pub const EXIT_HALTED: u8 = 3;

/// One host's participation in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The host's wave, once assigned.
    pub wave: Option<u32>,
    pub state: PartState,
}

/// A host's progress in a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartState {
    /// Waiting for a slot.
    Pending,
    /// Holding a slot.
    Changing,
    /// Running the target, in service and soaked.
    Changed,
    /// The release failed on this host.
    Failed,
    /// No longer in the rollout: silent during staging, removed, terminated, drained or excluded.
    Dropped,
}

impl PartState {
    /// The stable name used in replies and output.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Changing => "changing",
            Self::Changed => "changed",
            Self::Failed => "failed",
            Self::Dropped => "dropped",
        }
    }
}

/// A leader timer that is checkpointed in the log, so that it survives a leader change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Timer {
    /// The staging timeout.
    Staging,
    /// The soak of this wave.
    WaveSoak(u32),
    /// `contract_after`, from the completion of the rollout.
    Contract,
    /// `probation`, from the completion of the rollout.
    Probation,
    /// `probation`, from the last failure of an unproven release. Only its end is committed.
    Retrial,
}
