//! Checks the planner's steps against the freeze and the approvals.

use super::Advance;
use crate::{
    HostId, RolloutId,
    fleet::{Refusal, Rejection, Rollout, RolloutPhase, View, context::ServiceContext, since},
};

impl View<'_> {
    pub(in crate::fleet) fn check_gates(
        &self,
        rollout: &Rollout,
        advance: Advance,
    ) -> Result<(), Refusal> {
        if advance == Advance::Start && self.progress(rollout).next != Advance::Start {
            return Ok(());
        }
        for rollout in self.advancing_with(rollout, advance).into_iter().chain([rollout]) {
            let conditions = self.conditions(rollout, advance);
            if let Some(freeze) = conditions.freeze {
                return Err(freeze.refusal());
            }
            if let Some(gate) = conditions.unapproved.first() {
                return Err(Rejection::ApprovalsMissing {
                    gate: gate.name.clone(),
                    service: rollout.service.clone(),
                }
                .into());
            }
        }
        Ok(())
    }

    /// Whether a gate, an alarm or a freeze holds a rollout that has neither changed nor stopped
    /// any host.
    pub(in crate::fleet) fn is_held_at_start(&self, rollout: &Rollout) -> bool {
        self.push_members(rollout)
            .all(|member| member.has_changed_no_host() && !member.downtime.stopped)
            && (rollout.gating.is_held
                || self.check_gates(rollout, self.progress(rollout).next).is_err())
    }
}

impl ServiceContext<'_> {
    /// Refuses a step that is blocked by a freeze or a missing approval.
    pub(in crate::fleet) fn check_gates(
        &self,
        id: RolloutId,
        advance: Advance,
    ) -> Result<(), Refusal> {
        self.view().check_gates(self.rollout(id)?, advance)
    }

    pub(in crate::fleet) fn check_wave_gates(
        &self,
        id: RolloutId,
        hosts: &[HostId],
    ) -> Result<(), Refusal> {
        self.check_gates(id, Advance::Start)?;
        self.check_gates(id, self.view().wave_advance(self.rollout(id)?, hosts))
    }

    /// Records that the rollout and its companions have passed their start gates, so that those
    /// gates no longer block them.
    pub(in crate::fleet) fn mark_started(&mut self, id: RolloutId) {
        if self.level < since::GATES
            || self
                .rollout(id)
                .is_ok_and(|it| it.gating.started || (it.waves > 1 && !it.gating.awaits_start))
        {
            return;
        }
        self.for_companions(id, |context, id| {
            let is_starting =
                |it: &&mut Rollout| it.has_changed_no_host() && it.phase != RolloutPhase::Staging;
            if let Some(rollout) = context.rollout_mut(id).ok().filter(is_starting) {
                rollout.gating.started = true;
                if std::mem::take(&mut rollout.gating.awaits_start) {
                    context.arm_without_comparison(id);
                }
            }
        });
    }

    /// Passes the start gates without starting a wave, because the windows of the start and wave
    /// gates might never overlap.
    pub(in crate::fleet) fn pass_start(&mut self, id: RolloutId) -> Result<(), Refusal> {
        let rollout = self.rollout(id)?;
        let is_due = self.level >= since::GATES
            && rollout.phase == RolloutPhase::Rolling
            && rollout.paused.is_none()
            && self.view().progress(rollout).next == Advance::Start;
        if !is_due {
            return Err(Rejection::NotAtStart { rollout: id }.into());
        }
        self.view().check_turn(rollout)?;
        self.check_gates(id, Advance::Start)?;
        self.mark_started(id);
        self.touch();
        Ok(())
    }

    pub(in crate::fleet) fn set_held(
        &mut self,
        id: RolloutId,
        is_held: bool,
    ) -> Result<(), Refusal> {
        if self.level < since::STRICT_GATES {
            return Err(Rejection::NotAtStart { rollout: id }.into());
        }
        self.rollout_mut(id)?.gating.is_held = is_held;
        let gating = &self.rollout(id)?.gating;
        if is_held && (gating.awaits_start || gating.awaits_wave) {
            // A host that was unreachable must not return and use its grant after the window has
            // closed.
            self.revoke_unstarted(id);
        }
        self.touch();
        Ok(())
    }

    /// Revokes the grants of a wave that no host has begun, so that the planner checks the gates of
    /// a new policy.
    pub(in crate::fleet) fn recheck_first_grants(&mut self) {
        let Some(active) = self.service.active().filter(|_| self.level >= since::STRICT_GATES)
        else {
            return;
        };
        if (active.gating.awaits_start || active.gating.awaits_wave) && self.view().is_gated(active)
        {
            self.revoke_unstarted(active.id);
        }
    }

    /// Revokes the unstarted grants of a rollout that a new freeze or a revoked approval now holds.
    pub(in crate::fleet) fn revoke_held_grants(&mut self) {
        let Some(active) = self.service.active() else { return };
        let id = active.id;
        let advance = if active.gating.awaits_start { Advance::Start } else { Advance::Turn };
        if self.check_gates(id, advance).and(self.check_gates(id, Advance::Turn)).is_err() {
            self.revoke_unstarted(id);
        }
    }
}
