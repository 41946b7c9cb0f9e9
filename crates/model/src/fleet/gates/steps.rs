//! Checks the planner's steps against the freeze and the approvals, and reacts to alarms.

use super::Advance;
use crate::{
    HostId, Policy, RolloutId,
    fleet::{
        EventKind, Halt, Halting, LEVEL_3, Operator, Outcome, PartState, Refusal, Rollout, RolloutKind,
        RolloutPhase, context::ServiceContext,
    },
    policy::AlarmAction,
};

impl ServiceContext<'_> {
    /// Refuses a step that is blocked by a freeze or a missing approval.
    pub(in crate::fleet) fn check_gates(&self, id: RolloutId, advance: Advance) -> Result<(), Refusal> {
        let (view, rollout) = (self.view(), self.rollout(id)?);
        if advance == Advance::Start && view.progress(rollout).next != Advance::Start {
            return Ok(());
        }
        for rollout in view.advancing_with(rollout, advance).into_iter().chain([rollout]) {
            let conditions = view.conditions(rollout, advance);
            if let Some(freeze) = conditions.freeze {
                return Err(freeze.refusal());
            }
            if let Some(gate) = conditions.unapproved.first() {
                return Err(Refusal::NotNow(format!(
                    "gate {} of {} lacks approvals",
                    gate.name, rollout.service
                )));
            }
        }
        Ok(())
    }

    pub(in crate::fleet) fn check_wave_gates(&self, id: RolloutId, hosts: &[HostId]) -> Result<(), Refusal> {
        self.check_gates(id, Advance::Start)?;
        self.check_gates(id, self.view().wave_advance(self.rollout(id)?, hosts))
    }

    /// Records that the rollout and its companions have passed their start gates, so that those gates no longer block them.
    pub(in crate::fleet) fn mark_started(&mut self, id: RolloutId) {
        if self.level < LEVEL_3 || self.rollout(id).is_ok_and(|it| it.gating.started || 1 < it.waves) {
            return;
        }
        self.for_companions(id, |context, id| {
            let is_starting = |it: &&mut Rollout| it.waves == 0 && it.phase != RolloutPhase::Staging;
            if let Some(rollout) = context.rollout_mut(id).ok().filter(is_starting) {
                rollout.gating.started = true;
            }
        });
    }

    /// Passes the start gates without starting a wave, because the windows of the start and wave gates might never overlap.
    pub(in crate::fleet) fn pass_start(&mut self, id: RolloutId) -> Result<(), Refusal> {
        let rollout = self.rollout(id)?;
        let is_due = LEVEL_3 <= self.level
            && rollout.phase == RolloutPhase::Rolling
            && rollout.paused.is_none()
            && self.view().progress(rollout).next == Advance::Start;
        if !is_due {
            return Err(Refusal::NotNow(format!("{id} is not at its start gates")));
        }
        self.view().check_turn(rollout)?;
        self.check_gates(id, Advance::Start)?;
        self.mark_started(id);
        self.touch();
        Ok(())
    }

    /// Arms the alarms when a wave begins, unless the wave is exempt from alarms. The planner has just checked that
    /// they are quiet.
    pub(in crate::fleet) fn arm_alarms(&mut self, id: RolloutId) -> Result<(), Refusal> {
        if self.view().conditions(self.rollout(id)?, Advance::Turn).needs_quiet {
            let names = self.service.policy.alarms.iter().map(|alarm| alarm.name.clone()).collect();
            let has_unchanged = self.members().any(|(host, here)| {
                self.part(id, host) == Some(PartState::Pending) && self.service.is_comparable(here)
            });
            let rollout = self.rollout_mut(id)?;
            rollout.gating.armed = names;
            if has_unchanged && rollout.is_proven() {
                rollout.gating.compared.clone_from(&rollout.gating.armed);
            }
        }
        Ok(())
    }

    /// Disarms the alarms whose source differs in the `new` policy, because the new source may already have been firing.
    pub(in crate::fleet) fn disarm_changed(&mut self, new: &Policy) {
        let source = |policy: &Policy, name: &str| {
            policy.alarms.iter().find(|it| it.name == name).map(|it| it.source.clone())
        };
        let old = self.service.policy.clone();
        if let Some(rollout) = self.service.active.and_then(|id| self.rollout_mut(id).ok()) {
            rollout.gating.armed.retain(|name| source(&old, name) == source(new, name));
            rollout.gating.compared.retain(|name| rollout.gating.armed.contains(name));
        }
    }

    /// P20: halts or rolls back for an armed alarm. An alarm does not prove the release bad, so nothing is quarantined.
    pub(in crate::fleet) fn alarm_fired(&mut self, id: RolloutId, name: &str) -> Result<(), Refusal> {
        let rollout = self.rollout(id)?;
        let applies = rollout.phase == RolloutPhase::Rolling
            && rollout.paused.is_none()
            && rollout.gating.armed.contains(name)
            && !rollout.has_opened(name);
        let Some(alarm) = self.service.policy.alarms.iter().find(|alarm| applies && alarm.name == name)
        else {
            return Err(Refusal::NotNow(format!("alarm {name} is not armed for {id}")));
        };
        let (then, kind, may_undo) = (alarm.then, rollout.kind, self.service.may_undo(rollout));
        self.rollout_mut(id)?.gating.fired = Some(name.to_owned());
        self.emit(Some(id), None, EventKind::AlarmFired { alarm: name.to_owned() });
        match then {
            AlarmAction::Rollback if kind == RolloutKind::Restart => self.finish(id, &Outcome::Failed),
            AlarmAction::Rollback if !may_undo => {
                self.halt(id, Halting::Rolling, Halt::NoWayBack { cause: format!("alarm {name} fired") });
            }
            AlarmAction::Rollback if !self.lacks_previous_apply(id) => {
                self.roll_back(id, false, &Operator::default());
            }
            _ => self.halt(id, Halting::Rolling, Halt::Alarm { alarm: name.to_owned() }),
        }
        Ok(())
    }
}
