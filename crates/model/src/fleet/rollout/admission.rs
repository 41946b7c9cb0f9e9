//! The table that says which requests may replace or end the active rollout.

use super::progress::{Impact, MigrationStage};
use crate::{
    ServiceName,
    fleet::{Fleet, Refusal, Rollout, RolloutKind, RolloutPhase, View, context::ServiceContext},
};

/// A request that would replace or end the active rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// A new push to one service.
    Push,
    /// A new push to several services.
    JointPush,
    /// The rollout in the queue, before it has staged.
    Queued,
    /// A queued rollout that returns to a completed release.
    QueuedRollback,
    /// The rollout in the queue, once it has staged.
    Staged,
    /// `abort`, or `rollback` during a rollout.
    Abort,
    Stop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Admission {
    /// The active rollout ends in this log entry.
    Now,
    /// The new rollout stages while the active one continues.
    AfterStaging,
    /// The new rollout waits without staging.
    Queue,
    Refuse(Refusal),
}

impl View<'_> {
    /// Decides whether and when a claim may replace or end `active`. The first matching row applies.
    pub(super) fn admit(&self, active: &Rollout, claim: Claim) -> Admission {
        use Admission::{AfterStaging, Now, Queue};
        use Claim::{Abort, JointPush, Push, Queued, QueuedRollback, Staged, Stop};

        let progress = self.progress(active);
        let is_halted = |rollout: &Rollout| matches!(rollout.phase, RolloutPhase::Halted { .. });
        let (is_paused, is_joint) = (active.paused.is_some(), !active.joint.is_empty());
        let is_unstarted = progress.is_preparing
            && progress.migration != MigrationStage::Locked
            && !progress.is_down_for_migration;
        let is_before_gates = is_unstarted
            && self.whole_push(active).any(|member| self.is_gated(member))
            && self
                .whole_push(active)
                .all(|member| self.progress(member).is_preparing && member.paused.is_none());
        let is_interruptible = matches!(active.kind, RolloutKind::Push | RolloutKind::Restart)
            && matches!(progress.migration, MigrationStage::Idle | MigrationStage::AwaitsContract)
            && !matches!(active.phase, RolloutPhase::RollingBack { .. } | RolloutPhase::Ended { .. });
        // Replacing one rollout of a joint push rolls the others back.
        let yields = is_interruptible && (!is_joint || is_halted(active));
        let has_gated_companion = || self.companions(active).into_iter().any(|other| self.is_gated(other));
        let busy =
            |phase: &str| Admission::Refuse(Refusal::Busy { rollout: active.id, phase: phase.to_owned() });

        match claim {
            // Otherwise both pushes would run when the gates open.
            Push if is_before_gates && !is_joint => Now,
            Push | Queued | QueuedRollback if yields => AfterStaging,
            Push | Queued => Queue,

            // A gate can hold a push for days, but must not delay a rollback.
            QueuedRollback if is_paused || !has_gated_companion() => Queue,
            QueuedRollback if is_interruptible => Now,
            QueuedRollback if is_unstarted && active.phase == RolloutPhase::Migrating => Now,
            QueuedRollback => Queue,

            Staged if !yields => busy(&active.phase.to_string()),
            // A pause applies to the service, so another push does not end it.
            Staged if is_paused => busy("paused"),
            Staged => Now,

            // A joint push cannot queue, because its rollouts would become active at different times.
            JointPush if is_before_gates => Now,
            JointPush if is_interruptible && !is_paused && self.whole_push(active).any(is_halted) => Now,
            JointPush => busy(&format!("{} in {}", active.phase, active.service)),

            Abort if active.is_rollback() => busy("a roll back, which cannot be aborted"),
            Abort if progress.is_down_for_migration => {
                busy("migrating, and the old release must not start meanwhile")
            }
            Abort => Now,

            // A gate must not delay maintenance.
            Stop if is_before_gates && progress.impact == Impact::None => Now,
            Stop => busy(active.phase.word()),
        }
    }

    /// Whether a rollout in the queue may stage, and then supersede the active one.
    pub(crate) fn may_stage_next(&self) -> bool {
        self.service
            .active()
            .is_none_or(|active| self.admit(active, Claim::Queued) == Admission::AfterStaging)
    }
}

impl Fleet {
    /// Whether a rollout in this service's queue may stage, and then supersede the active one.
    #[must_use]
    pub fn may_stage_next(&self, name: &ServiceName) -> bool {
        self.services.get(name).is_none_or(|service| self.view(name, service).may_stage_next())
    }
}

impl ServiceContext<'_> {
    /// Fails if the admission table refuses the claim.
    pub(super) fn check_claim(&self, active: &Rollout, claim: Claim) -> Result<(), Refusal> {
        match self.view().admit(active, claim) {
            Admission::Refuse(refusal) => Err(refusal),
            Admission::Now | Admission::AfterStaging | Admission::Queue => Ok(()),
        }
    }
}
