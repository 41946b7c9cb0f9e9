//! P20: arms alarms, and stops a rollout when an armed alarm has fired.
//!
//! Only an alarm that began to fire during a rollout halts it or rolls it back. An alarm whose
//! state is unknown only holds the rollout.

use super::Advance;
use crate::{
    Policy, RolloutId,
    fleet::{
        EventKind, Halt, HaltedPhase, Operator, Outcome, PartState, Refusal, Rejection, Rollout,
        RolloutKind, RolloutPhase, View, context::ServiceContext, since,
    },
    policy::AlarmAction,
};

/// The effect of an alarm that has fired.
pub(crate) enum Reaction {
    /// End a restart, which has nothing to undo.
    Fail,
    Undo,
    Halt(HaltedPhase, Halt),
}

impl View<'_> {
    /// Whether this rollback has replaced a push whose release still serves on canary hosts, in a
    /// service with alarms. Alarms do not apply to rollbacks, so nothing monitors those hosts.
    pub(in crate::fleet) fn leaves_canaries_unguarded(&self, rollout: &Rollout) -> bool {
        rollout.is_protected()
            && !self.service.policy.alarms.is_empty()
            && !rollout.downtime.stopped
            && self.service.may_undo(rollout)
            && self.has_canaries(rollout)
    }

    /// The effect that this alarm would have on the rollout now, if any.
    pub(crate) fn reaction(&self, rollout: &Rollout, name: &str) -> Option<Reaction> {
        let is_armed = rollout.gating.armed.contains(name) && !rollout.has_opened(name);
        let is_rolling = rollout.phase == RolloutPhase::Rolling;
        let is_guarded = if self.level >= since::STRICT_GATES {
            self.service.active_id() == Some(rollout.id)
        } else {
            is_rolling && rollout.paused.is_none()
        };
        let alarm = self
            .service
            .policy
            .alarms
            .iter()
            .find(|alarm| is_armed && is_guarded && alarm.name == name)?;
        let halt = match alarm.then {
            AlarmAction::Rollback
                if rollout.kind == RolloutKind::Restart && !rollout.changes_secrets() =>
            {
                return Some(Reaction::Fail);
            }
            AlarmAction::Rollback if !self.service.may_undo(rollout) => {
                Halt::NoRevertPath { cause: format!("alarm {name} fired") }
            }
            AlarmAction::Rollback if !self.lacks_previous_apply(rollout) => {
                return Some(Reaction::Undo);
            }
            _ => Halt::Alarm { alarm: name.to_owned() },
        };
        if is_rolling {
            return Some(Reaction::Halt(HaltedPhase::Rolling, halt));
        }
        // `resume` restarts such a rollout from staging, so do not halt it while a migration is
        // running.
        (!rollout.is_halted() && self.service.migration_lock().is_none())
            .then_some(Reaction::Halt(HaltedPhase::Staging, halt))
    }
}

impl ServiceContext<'_> {
    /// Arms the alarms when a wave begins, unless the wave is exempt from alarms. The planner has
    /// just checked that none of them is firing.
    pub(in crate::fleet) fn arm_alarms(&mut self, id: RolloutId) {
        if self
            .rollout(id)
            .is_ok_and(|rollout| self.view().conditions(rollout, Advance::Turn).needs_quiet)
        {
            let names = self.service.policy.alarms.iter().map(|alarm| alarm.name.clone()).collect();
            let has_unchanged = self.members().any(|(host, host_service)| {
                self.part(id, host) == Some(PartState::Pending)
                    && self.service.is_comparable(host_service)
            });
            let Ok(rollout) = self.rollout_mut(id) else { return };
            rollout.gating.armed = names;
            if has_unchanged && rollout.is_proven() {
                rollout.gating.compared.clone_from(&rollout.gating.armed);
            }
        }
    }

    /// Arms the alarms when the first host begins. Leaves `compared` unchanged, because that host's
    /// grant did not wait for the alarms to compare updated hosts with pending ones.
    pub(super) fn arm_without_comparison(&mut self, id: RolloutId) {
        let Ok(compared) = self.rollout(id).map(|rollout| rollout.gating.compared.clone()) else {
            return;
        };
        self.arm_alarms(id);
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.gating.compared = compared;
        }
    }

    /// Disarms the alarms whose source differs in the `new` policy, because the new source may
    /// already have been firing.
    pub(in crate::fleet) fn disarm_changed(&mut self, new: &Policy) {
        let source = |policy: &Policy, name: &str| {
            policy.alarms.iter().find(|it| it.name == name).map(|it| it.source.clone())
        };
        let old = self.service.policy.clone();
        if let Some(rollout) = self.service.active_id().and_then(|id| self.rollout_mut(id).ok()) {
            rollout.gating.armed.retain(|name| source(&old, name) == source(new, name));
            rollout.gating.compared.retain(|name| rollout.gating.armed.contains(name));
        }
    }

    /// Keeps the alarms armed for the hosts that `old` has changed, while its successor waits or
    /// migrates.
    pub(in crate::fleet) fn inherit_alarms(&mut self, old: RolloutId, new: RolloutId) {
        let (Ok(old), Ok(successor)) = (self.rollout(old), self.rollout(new)) else { return };
        if self.service.is_exempt(successor)
            || !self.members().any(|(_, host_service)| self.service.runs_unapproved(host_service))
        {
            return;
        }
        // A joint push replaces a halted push even while the alarm still fires, so that alarm must
        // not be inherited.
        let has_acted =
            |name: &String| !successor.joint.is_empty() && old.gating.fired.as_ref() == Some(name);
        let armed = old
            .gating
            .armed
            .iter()
            .filter(|name| !old.has_opened(name) && !has_acted(name))
            .cloned()
            .collect();
        // Inherit nothing during a downtime, because the downtime itself makes alarms fire.
        if !self.view().has_outage(old)
            && !self.view().has_outage(successor)
            && let Ok(successor) = self.rollout_mut(new)
        {
            successor.gating.armed = armed;
        }
    }

    /// Disarms inherited alarms, because the downtime itself makes them fire.
    pub(in crate::fleet) fn disarm_for_downtime(&mut self, id: RolloutId) {
        if self.level >= since::STRICT_GATES {
            self.for_companions(id, |context, id| {
                if let Ok(rollout) = context.rollout_mut(id) {
                    rollout.gating.armed.clear();
                }
            });
        }
    }

    /// Applies the alarm's [`Reaction`]. An alarm does not prove the release bad, so nothing is
    /// quarantined.
    pub(in crate::fleet) fn alarm_fired(
        &mut self,
        id: RolloutId,
        name: &str,
    ) -> Result<(), Refusal> {
        let reaction = self.view().reaction(self.rollout(id)?, name);
        let reaction =
            reaction.ok_or_else(|| Rejection::AlarmNotArmed { alarm: name.into(), rollout: id })?;
        self.rollout_mut(id)?.gating.fired = Some(name.to_owned());
        self.emit(Some(id), None, EventKind::AlarmFired { alarm: name.to_owned() });
        match reaction {
            Reaction::Fail => self.finish(id, &Outcome::Failed),
            Reaction::Undo => self.roll_back(id, false, &Operator::default()),
            Reaction::Halt(during, why) => self.halt(id, during, why),
        }
        Ok(())
    }
}
