//! One attempt to move a service to a release.

mod abort;
pub(super) mod channel;
mod failure;
pub(super) mod halt;
mod joint_push;
mod lifecycle;
mod lookup;
mod participants;
mod pause_resume;
pub(super) mod provenance;
pub(super) mod push;
pub(super) mod quarantine;
mod queue;
mod restart;
mod rollback;
mod staging;
mod waves;

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    HostId, Policy, Release, RolloutId, ServiceName,
    fleet::{Downtime, Failure, Gating, Halt, Halting, Operator, Provenance},
    system::Reboot,
    time::WallTime,
};

/// One attempt to move a service to a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// Its name.
    pub id: RolloutId,
    /// The service.
    pub service: ServiceName,
    /// The release wanted; none takes the service away, as the roll back of a first rollout does.
    pub target: Option<Release>,
    /// The last completed release when it began.
    pub before: Option<Release>,
    /// Why it is made.
    pub kind: RolloutKind,
    /// Who asked for it.
    pub by: Operator,
    /// Where its release comes from, as the push said.
    #[serde(default, skip_serializing_if = "Provenance::is_empty")]
    pub provenance: Provenance,
    /// How far it is.
    pub phase: RolloutPhase,
    /// An operator asked to wait.
    pub paused: Option<Operator>,
    /// The part of each host.
    pub parts: BTreeMap<HostId, Part>,
    /// Number of waves started; the first is the canary wave.
    pub waves: u32,
    /// Whether the last wave started has soaked.
    pub wave_soaked: bool,
    /// What failed, in order.
    pub failures: Vec<(HostId, Failure)>,
    /// Waits that were committed so far.
    pub elapsed: Vec<(Timer, u64)>,
    /// When it was asked for, for people.
    pub began: WallTime,
    /// When it ended, for people.
    pub ended: Option<WallTime>,
    /// All services of its push in their order, if there are several. Their rollouts have the same id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joint: Vec<ServiceName>,
    /// Whether it stops all hosts, and how far that is.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub downtime: Downtime,
    /// Set for a rolling reboot, which is a restart of `@system` without a target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot: Option<Reboot>,
    /// Its approvals, overrides and alarms.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub gating: Gating,
    /// For a rollback: the reason with which it quarantines `before` when it completes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantines: Option<String>,
}

impl Rollout {
    /// The command line sends some rollbacks as a push. Their reason begins with this, followed by the release's id.
    pub const ROLLBACK_PREFIX: &str = "roll back to ";

    /// Whether `reason` marks a push of `release` as a rollback.
    #[must_use]
    pub fn is_rollback_reason(reason: &str, release: &str) -> bool {
        let rest = reason.strip_prefix(Self::ROLLBACK_PREFIX).and_then(|rest| rest.strip_prefix(release));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
    }

    /// Whether it is a rollback of any kind: automatic, requested, or sent as a push.
    pub(crate) fn goes_back(&self) -> bool {
        let is_marked = |target: &Release| Self::is_rollback_reason(&self.by.reason, target.id.as_str());
        !self.has_canary() || self.target.as_ref().is_some_and(is_marked)
    }

    /// Whether the host takes part.
    pub(crate) fn has_host(&self, host: &HostId) -> bool {
        self.parts.get(host).is_some_and(|part| part.state != PartState::Dropped)
    }

    /// Whether it is over.
    #[must_use]
    pub fn outcome(&self) -> Option<&Outcome> {
        match &self.phase {
            RolloutPhase::Ended { outcome } => Some(outcome),
            _ => None,
        }
    }

    /// Whether it takes the fleet back after another one.
    #[must_use]
    pub fn is_rollback(&self) -> bool {
        matches!(self.kind, RolloutKind::RollbackOf { .. })
    }

    /// Whether it goes through a canary wave.
    #[must_use]
    pub fn has_canary(&self) -> bool {
        matches!(self.kind, RolloutKind::Push | RolloutKind::Restart)
    }

    /// How many of its hosts may have a slot at once. A roll back has its own number; P1's sum is the same for all.
    #[must_use]
    pub fn slots(&self, policy: &Policy, max_unavailable: u32) -> u32 {
        match self.kind {
            // Stopped hosts start together. The budget still protects those that serve.
            _ if self.downtime.stopped => u32::MAX,
            RolloutKind::RollbackOf { .. } | RolloutKind::Rollback => {
                policy.rollback_parallel.get().max(max_unavailable)
            }
            RolloutKind::Push | RolloutKind::Restart => max_unavailable,
        }
    }

    /// The size of its later waves; `None` for all hosts that are left.
    pub(crate) fn wave_size(&self, policy: &Policy) -> Option<u32> {
        policy.wave_size(self.parts.values().filter(|part| part.state != PartState::Dropped).count())
    }

    /// Whether a host has the target in soaked service: until then nobody knows that it works.
    #[must_use]
    pub fn is_proven(&self) -> bool {
        self.parts.values().any(|part| part.state == PartState::Changed)
    }

    /// Whether nobody who was there at the push is left.
    #[must_use]
    pub fn is_deserted(&self) -> bool {
        self.parts.values().all(|part| part.state == PartState::Dropped)
    }

    /// P7: whether a host that joined late may take part. It may once the canary wave has soaked; or when nobody who was there at the
    /// push is left, as an acknowledged push is not lost (P11).
    #[must_use]
    pub fn takes_joiners(&self) -> bool {
        let soaked = self.is_proven() && (1 < self.waves || (self.waves == 1 && self.wave_soaked));
        match self.phase {
            RolloutPhase::Rolling if self.kind == RolloutKind::Push => soaked || self.is_deserted(),
            RolloutPhase::Rolling | RolloutPhase::Staging => !self.is_rollback() && self.is_deserted(),
            _ => false,
        }
    }

    /// Forgets the cause of a halt. With `parts` it starts over, and meets its start gates again.
    fn reset_after_halt(&mut self, parts: Option<BTreeMap<HostId, Part>>) {
        self.elapsed.clear();
        self.failures.clear();
        self.gating.fired = None;
        if let Some(parts) = parts {
            (self.parts, self.waves, self.wave_soaked) = (parts, 0, true);
            self.gating.started = false;
            self.gating.armed.clear();
            self.gating.compared.clear();
        }
    }

    /// How long this wait had lasted when it was committed last.
    #[must_use]
    pub fn elapsed(&self, timer: Timer) -> Duration {
        let found = self.elapsed.iter().find(|(other, _)| *other == timer);
        Duration::from_millis(found.map_or(0, |(_, ms)| *ms))
    }
}

/// Why a rollout is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutKind {
    /// A release was pushed.
    Push,
    /// Another rollout failed or was aborted.
    RollbackOf {
        /// That one.
        rollout: RolloutId,
        /// It was aborted, not failed.
        aborted: bool,
    },
    /// An operator asked for the release before.
    Rollback,
    /// An operator asked for a restart.
    Restart,
}

/// How far a rollout is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutPhase {
    /// Another one must end first.
    Queued,
    /// Every host fetches the release; nothing is disturbed.
    Staging,
    /// `bin/migrate` is run under the migration lock.
    Migrating,
    /// Hosts are changed, wave by wave.
    Rolling,
    /// It failed or was aborted; this other rollout takes the fleet back.
    RollingBack {
        /// That one.
        by: RolloutId,
    },
    /// Stopped until an operator decides.
    Halted {
        /// What it was doing.
        during: Halting,
        /// Why.
        why: Halt,
    },
    /// It is over.
    Ended {
        /// How.
        outcome: Outcome,
    },
}

impl RolloutPhase {
    /// The word for it.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Staging => "staging",
            Self::Migrating => "migrating",
            Self::Rolling => "rolling",
            Self::RollingBack { .. } => "rolling back",
            Self::Halted { .. } => "halted",
            Self::Ended { outcome } => outcome.word(),
        }
    }
}

impl fmt::Display for RolloutPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

/// How a rollout ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All hosts run the release, in service and soaked.
    Completed,
    /// `bin/migrate` failed; no host was disturbed.
    FailedInMigration,
    /// It failed, and there was nothing to go back to: a first rollout, a restart, or a release that others had condemned.
    Failed,
    /// It failed, and all hosts are back.
    RolledBack,
    /// It failed or was aborted, and not all hosts came back.
    RollbackFailed,
    /// An operator gave it up.
    Aborted,
    /// A newer push took its place.
    Superseded {
        /// That one.
        by: RolloutId,
    },
}

impl Outcome {
    /// The word for it.
    #[must_use]
    pub fn word(&self) -> &'static str {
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

/// The part of one host in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The wave it belongs to, once that is known.
    pub wave: Option<u32>,
    /// How far it is.
    pub state: PartState,
}

/// How far a host's part of a rollout is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartState {
    /// Its turn has not come.
    Pending,
    /// It has a slot.
    Changing,
    /// It is on the target, in service and soaked.
    Changed,
    /// The release failed on it.
    Failed,
    /// It is no longer part: silent before staging ended, removed, terminated or excluded.
    Dropped,
}

impl PartState {
    /// The word for it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Changing => "changing",
            Self::Changed => "changed",
            Self::Failed => "failed",
            Self::Dropped => "dropped",
        }
    }
}

/// A wait of the leader that outlives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Timer {
    /// Until the release is staged everywhere.
    Staging,
    /// Until this wave has soaked.
    WaveSoak(u32),
    /// `contract_after`, from the completion of the rollout.
    Contract,
}
