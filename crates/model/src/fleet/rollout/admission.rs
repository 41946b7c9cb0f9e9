//! The rules that say which requests may replace or end the active rollout.

use super::progress::{Impact, MigrationStage};
use crate::{
    Release, ServiceName,
    fleet::{
        Fleet, MigrationState, MissingSecrets, PartState, Refusal, Rejection, Rollout, RolloutKind,
        RolloutPhase, View, context::ServiceContext, since,
    },
};

/// A request that would replace or end the active rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::fleet) enum Claim {
    /// A new push to one service.
    Push,
    /// A new push to several services.
    JointPush,
    /// The rollout in the queue, before it has staged.
    Queued,
    /// A queued push of an earlier good release.
    QueuedRollback,
    /// A requested rollback, from fleet level 4 on.
    Revert,
    /// The rollout in the queue, once it has staged.
    Staged,
    /// `abort`, or `rollback` during a rollout.
    Abort,
    Stop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::fleet) enum Admission {
    /// The active rollout ends in this log entry.
    Now,
    /// The new rollout stages while the active one continues.
    AfterStaging,
    /// The new rollout waits without staging.
    Queue,
    Refuse(Refusal),
}

impl View<'_> {
    /// Decides whether and when a claim may replace or end `active`.
    pub(in crate::fleet) fn admit(&self, active: &Rollout, claim: Claim) -> Admission {
        let is_stalled = self.is_stalled_rollback(active);
        match claim {
            Claim::Push => self.admit_push(active, is_stalled),
            Claim::JointPush => self.admit_joint_push(active, is_stalled),
            Claim::Queued => self.admit_queued(active, is_stalled),
            Claim::QueuedRollback => self.admit_queued_rollback(active, is_stalled),
            Claim::Staged => self.admit_staged(active, is_stalled),
            Claim::Revert => self.admit_revert(active, is_stalled),
            Claim::Abort => self.admit_abort(active, is_stalled),
            Claim::Stop => self.admit_stop(active),
        }
    }

    /// The ordinary push stages and then replaces `active`, or queues if `active` does not yield.
    fn admit_push(&self, active: &Rollout, is_stalled: bool) -> Admission {
        // A wrong secret would fail the push, and its release would be blamed.
        if self.is_testing_secrets(active) {
            return Admission::Queue;
        }

        let yields = self.yields_to(active, Claim::Push, is_stalled);
        // Replacing the active rollout at once would restart the monitoring of its armed alarms,
        // which guard hosts that are already updated.
        if self.level >= since::STRICT_GATES && !active.gating.armed.is_empty() && yields {
            return Admission::AfterStaging;
        }
        // Otherwise both pushes would run when the gates open.
        if self.is_before_gates(active) && active.joint.is_empty() {
            return Admission::Now;
        }

        if yields { Admission::AfterStaging } else { Admission::Queue }
    }

    fn admit_joint_push(&self, active: &Rollout, is_stalled: bool) -> Admission {
        if self.is_testing_secrets(active) {
            return Admission::Queue;
        }

        let is_paused = active.paused.is_some();
        if self.is_before_gates(active)
            || (self.is_interruptible(active)
                && !is_paused
                && self.needs_takeover(active, is_stalled))
            || (!is_paused && self.queued_members(active).next().is_some())
        {
            Admission::Now
        } else if self.level >= since::QUEUED_JOINT_PUSHES {
            Admission::Queue
        } else {
            busy(active, &format!("{} in {}", active.phase.label(), active.service))
        }
    }

    fn admit_queued(&self, active: &Rollout, is_stalled: bool) -> Admission {
        let waits = self.next_awaits_secrets(active)
            || (is_stalled && self.next_waits_as_retry(active))
            || !self.yields_to(active, Claim::Queued, is_stalled);
        if waits { Admission::Queue } else { Admission::AfterStaging }
    }

    fn admit_queued_rollback(&self, active: &Rollout, is_stalled: bool) -> Admission {
        if is_stalled && self.next_waits_as_retry(active) {
            return Admission::Queue;
        }
        if self.yields_to(active, Claim::QueuedRollback, is_stalled) {
            return Admission::AfterStaging;
        }

        // A gate can hold a push for days, but must not delay a rollback.
        let may_wait_at_gate = active.paused.is_none()
            && self.companions(active).into_iter().any(|other| self.is_gated(other));
        let replaces = may_wait_at_gate
            && (self.is_interruptible(active)
                || (self.is_unstarted(active) && active.phase == RolloutPhase::Migrating)
                || self.is_due_migration_frozen(active));
        if replaces { Admission::Now } else { Admission::Queue }
    }

    fn admit_staged(&self, active: &Rollout, is_stalled: bool) -> Admission {
        if self.next_awaits_secrets(active) || !self.yields_to(active, Claim::Staged, is_stalled) {
            return busy(active, active.phase.label());
        }
        // A pause applies to the service, so another push does not end it.
        if active.paused.is_some() { busy(active, "paused") } else { Admission::Now }
    }

    fn admit_revert(&self, active: &Rollout, is_stalled: bool) -> Admission {
        let waits = self.progress(active).is_down_for_migration
            || (active.is_undo() && !is_stalled && active.paused.is_none())
            || self.is_restarting_partners(active);
        if waits { Admission::Queue } else { Admission::Now }
    }

    fn admit_abort(&self, active: &Rollout, is_stalled: bool) -> Admission {
        if active.is_undo() {
            busy(active, "a roll back, which cannot be aborted")
        } else if active.is_protected() && !is_stalled && active.paused.is_none() {
            busy(active, "a rollback")
        } else if self.progress(active).is_down_for_migration {
            busy(active, "migrating, and the old release must not start meanwhile")
        } else {
            Admission::Now
        }
    }

    fn admit_stop(&self, active: &Rollout) -> Admission {
        // A gate must not delay maintenance.
        let waits_at_gate = self.is_before_gates(active)
            && (self.progress(active).impact == Impact::None || active.gating.awaits_start);
        if waits_at_gate { Admission::Now } else { busy(active, active.phase.label()) }
    }

    /// Whether a new rollout may replace `active` once it has staged.
    fn yields_to(&self, active: &Rollout, claim: Claim, is_stalled: bool) -> bool {
        // Replacing only one rollout of a joint push rolls the others back.
        let is_whole =
            active.joint.is_empty() || (claim != Claim::Push && self.is_replaced_whole(active));
        self.is_interruptible(active)
            && (is_whole
                || active.is_halted()
                || is_stalled
                || self.is_stuck_push(active)
                || self.must_yield_in_part(active))
    }

    fn needs_takeover(&self, active: &Rollout, is_stalled: bool) -> bool {
        // Replace a blocked rollback only without gates: it may recover, while gates could hold the
        // push for days.
        self.is_stuck_push(active)
            || self.push_members(active).any(Rollout::is_halted)
            || (is_stalled && self.freeze.is_none() && !self.service.policy.is_gated())
    }

    /// Only another rollout can take over a stuck host, so a rollout that has one may never end.
    fn is_stuck_push(&self, active: &Rollout) -> bool {
        self.level >= since::STUCK_TAKEOVER
            && !active.is_protected()
            && self.push_members(active).any(|member| self.has_stuck_host(member))
    }

    fn is_unstarted(&self, active: &Rollout) -> bool {
        let progress = self.progress(active);
        progress.is_preparing
            && progress.migration != MigrationStage::Locked
            && !progress.is_down_for_migration
    }

    fn is_before_gates(&self, active: &Rollout) -> bool {
        self.is_unstarted(active)
            && self.push_members(active).any(|member| self.is_gated(member))
            && self
                .push_members(active)
                .all(|member| self.progress(member).is_preparing && member.paused.is_none())
    }

    fn is_due_migration_frozen(&self, active: &Rollout) -> bool {
        let progress = self.progress(active);
        progress.migration == MigrationStage::Due
            && !progress.is_down_for_migration
            && self
                .companions(active)
                .into_iter()
                .any(|member| self.migration_freeze(member).is_some())
    }

    /// Pushes wait for a change of secrets. The exception is a queued push of an earlier good
    /// release, if a window or an alarm could delay that change.
    fn next_awaits_secrets(&self, active: &Rollout) -> bool {
        self.is_testing_secrets(active) && !(self.is_next_exempt() && self.is_gated(active))
    }

    /// A push of a release that was already deployed, as from a retried CI job, fixes nothing. So
    /// it may replace a blocked rollback only if that rollback has halted.
    fn next_waits_as_retry(&self, rollback: &Rollout) -> bool {
        let Some(to) = self.service.next().and_then(|next| next.target.as_ref()) else {
            return false;
        };
        let is_retry = self.service.retreats().contains_key(&to.id) || self.service.is_behind(to);
        is_retry && !rollback.is_halted()
    }

    /// Whether the rollout pushes `release` to one service, and has neither stopped a host nor
    /// started its migration.
    pub(super) fn is_unstarted_push_of(&self, rollout: &Rollout, release: &Release) -> bool {
        let progress = self.progress(rollout);
        rollout.kind == RolloutKind::Push
            && rollout.joint.is_empty()
            && rollout.paused.is_none()
            && rollout.target.as_ref().is_some_and(|target| target.id == release.id)
            && progress.is_preparing
            && progress.migration != MigrationStage::Locked
            && !rollout.downtime.stopped
    }

    fn is_interruptible(&self, rollout: &Rollout) -> bool {
        (matches!(rollout.kind, RolloutKind::Push | RolloutKind::Restart)
            || self.is_stalled_rollback(rollout))
            && match self.progress(rollout).migration {
                MigrationStage::Idle | MigrationStage::AwaitsContract => true,
                MigrationStage::Due => self.is_blocked(rollout),
                MigrationStage::Locked | MigrationStage::Unknown => false,
            }
            && !matches!(
                rollout.phase,
                RolloutPhase::RollingBack { .. } | RolloutPhase::Ended { .. }
            )
    }

    /// P22: whether the push's migration waits for other releases to be replaced. Only a newer push
    /// can replace them, so queueing that push behind this one would deadlock.
    fn is_blocked(&self, rollout: &Rollout) -> bool {
        self.level >= since::YIELDING_PUSHES && self.awaits_other_release(rollout)
    }

    /// Whether a blocked joint push must yield to a push that covers only some of its services. It
    /// must if the new push is joint too, because that push may already be active in the
    /// service that the blocked one waits for. It also must if it cannot be rolled back,
    /// because an operator then cannot abort it.
    fn must_yield_in_part(&self, active: &Rollout) -> bool {
        let is_next_joint = self.service.next().is_some_and(|next| !next.joint.is_empty());
        self.is_blocked(active) && (is_next_joint || self.lacks_revert_path(active))
    }

    /// Whether the push in the queue can replace all rollouts of the joint push `active`.
    fn is_replaced_whole(&self, active: &Rollout) -> bool {
        let is_replaced = |member: &Rollout| {
            self.service_of(member).next_id() == self.service.next_id()
                && self.is_interruptible(member)
        };
        self.service.next_id().is_some() && self.push_members(active).all(is_replaced)
    }

    /// Whether a joint push is starting the hosts that it stopped. Ending it now could leave the
    /// other services down.
    fn is_restarting_partners(&self, push: &Rollout) -> bool {
        let is_running = |member: &Rollout| {
            member.gating.started && member.paused.is_none() && !member.is_halted()
        };
        let is_stranded = |member: &Rollout| {
            member.service != push.service
                && !self.service_of(member).may_undo(member)
                && self.included_hosts(&member.service).any(|(host, host_service)| {
                    member.has_host(host) && host_service.current.is_none()
                })
        };
        !push.is_rollback()
            && self.has_outage(push)
            && self.push_members(push).all(is_running)
            && self.joint_members(push).any(is_stranded)
    }

    /// Whether the rollout changes secrets, and can end without an operator.
    fn is_testing_secrets(&self, rollout: &Rollout) -> bool {
        let is_held = |member: &Rollout| {
            member.gating.is_held || self.check_gates(member, self.progress(member).next).is_err()
        };
        self.level >= since::ORDERED_SECRETS
            && rollout.changes_secrets()
            && !self.push_members(rollout).any(|member| self.is_stalled(member) || is_held(member))
    }

    fn is_next_exempt(&self) -> bool {
        self.service.next().is_some_and(|next| self.service.is_exempt(next))
    }

    fn is_stalled_rollback(&self, rollout: &Rollout) -> bool {
        self.level >= since::REVERTS
            && rollout.is_protected()
            && self.push_members(rollout).any(|member| self.is_stalled(member))
    }

    /// Whether this rollout has halted, has a stuck host, or cannot change a host because of its
    /// target. Lack of capacity does not count, because a fix would have to wait too.
    pub(crate) fn is_stalled(&self, member: &Rollout) -> bool {
        let (service, Some(target)) = (self.service_of(member), &member.target) else {
            return false;
        };
        let has_state =
            |host, state| member.parts.get(host).is_some_and(|part| part.state == state);
        let is_changing = member.parts.values().any(|part| part.state == PartState::Changing);
        let pending =
            self.members(&member.service).filter(|(host, _)| has_state(*host, PartState::Pending));
        let blocked: Vec<bool> = pending
            .map(|(host, host_service)| {
                !service.fits(target)
                    || self.check_contracted(target).is_err()
                    || host_service.staging_errors.contains_key(&target.id)
                    || service
                        .secrets
                        .check(host, host_service, target)
                        .is_err_and(|why| why != MissingSecrets::Fetching)
                    || matches!(
                        service.migration(target, host),
                        MigrationState::Failed { .. } | MigrationState::Unknown { .. }
                    )
            })
            .collect();

        // Before the rolling phase, one blocked host blocks the whole rollout.
        let can_continue =
            member.phase == RolloutPhase::Rolling && (is_changing || blocked.contains(&false));
        member.is_halted()
            || (!member.is_undo() && self.has_stuck_host(member))
            || (blocked.contains(&true) && !can_continue)
    }

    /// Turns `Busy` into `RollingBack` if the conflict is with a rollback. The advice for `Busy` is
    /// to abort the rollout, which is wrong for a rollback.
    pub(in crate::fleet) fn refine_busy_refusal(&self, refusal: Refusal) -> Refusal {
        let mut active = self.all.iter().filter_map(|(_, service)| service.active());
        match refusal {
            Refusal::Busy { rollout, .. }
                if self.level >= since::REVERTS
                    && active.any(|active| active.id == rollout && active.is_protected()) =>
            {
                Rejection::RollingBack { rollout }.into()
            }
            other => other,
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
    /// Fails if `admit` refuses the claim.
    pub(super) fn check_claim(&self, active: &Rollout, claim: Claim) -> Result<(), Refusal> {
        match self.view().admit(active, claim) {
            Admission::Refuse(refusal) => Err(refusal),
            Admission::Now | Admission::AfterStaging | Admission::Queue => Ok(()),
        }
    }
}

fn busy(active: &Rollout, phase: &str) -> Admission {
    Admission::Refuse(Refusal::Busy { rollout: active.id, phase: phase.to_owned() })
}
