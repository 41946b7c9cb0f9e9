//! Holds rollouts at closed gates (P19), and stops them for alarms that fire (P20).

mod check;
mod readings;
mod status;

pub(super) use self::{check::GateCheck, readings::Readings};
pub use self::{
    readings::{AlarmQuery, AlarmReading, WINDOW_READING_TTL, WindowReading, wanted_alarms, wanted_windows},
    status::{GateState, GateStatus, gate_statuses},
};
use super::{GateWait, ServicePlanner, Why};
use crate::fleet::{Advance, Obstacle, Rollout, RolloutPhase, Step};

impl ServicePlanner<'_> {
    pub(super) fn gates<'r>(&'r self, rollout: &'r Rollout) -> GateCheck<'r> {
        GateCheck::new(self.fleet, self.sightings, self.now, rollout)
    }

    /// Whether the rollout may take this step. Otherwise records each reason as a hold.
    pub(super) fn may_advance(&mut self, rollout: &Rollout, advance: Advance) -> bool {
        let others = self.view.advancing_with(rollout, advance);
        let other = others.into_iter().find(|it| !self.gates(it).waits(advance).is_empty());
        self.own_gates_are_open(rollout, advance)
            && self.is_unblocked(
                Some(rollout),
                other.map_or(Ok(()), |it| Err(Obstacle::OtherService { service: it.service.clone() })),
            )
    }

    /// Like [`Self::may_advance`], without the gates of the push's other services.
    pub(super) fn own_gates_are_open(&mut self, rollout: &Rollout, advance: Advance) -> bool {
        let waits = if self.view.is_gated(rollout) { self.gates(rollout).waits(advance) } else { Vec::new() };
        let is_open = waits.is_empty();
        for (wait, ends_in) in waits {
            // Readings expire, and the wall clock may jump.
            self.wake_in(WINDOW_READING_TTL / 2);
            self.hold_until(Some(rollout), Why::Gate { wait }, ends_in);
        }
        is_open
    }

    /// Checks the start gates. They apply until the rollout's first disruptive step, so that a paused rollout cannot
    /// start after its window has closed.
    pub(super) fn may_start(&mut self, rollout: &Rollout) -> bool {
        self.view.progress(rollout).next != Advance::Start || self.may_advance(rollout, Advance::Start)
    }

    /// Whether a gate, an alarm or a freeze holds the rollout. Call it after the rollout has been planned.
    pub(super) fn is_held(&self, rollout: &Rollout) -> bool {
        rollout.gating.fired.is_some()
            || !self.gates(rollout).current_waits().is_empty()
            || self
                .holds
                .iter()
                .any(|(hold, _)| hold.rollout == Some(rollout.id) && matches!(hold.why, Why::Gate { .. }))
    }

    /// Whether another service's rollout is held at a gate. Watching a quiet alarm is brief, and does not count.
    pub(super) fn is_held_at_gate(&self, rollout: &Rollout) -> bool {
        let is_long = |wait: &GateWait| !matches!(wait, GateWait::Watching { .. });
        let gates = self.gates(rollout);
        if gates.current_waits().iter().any(is_long) {
            return true;
        }
        if 0 < rollout.waves || rollout.phase != RolloutPhase::Rolling || !gates.service.policy.is_gated() {
            return false;
        }
        // Run the other service's planner, because the hosts of a first wave determine whether the wave gates apply.
        let mut planner = ServicePlanner::new(
            self.fleet,
            &rollout.service,
            gates.service,
            self.sightings,
            self.silent,
            self.now,
        );
        planner.roll(rollout);
        planner.holds.iter().any(|(hold, _)| matches!(&hold.why, Why::Gate { wait } if is_long(wait)))
    }

    /// Stops the rollout if an armed alarm has fired for long enough. Returns whether it did.
    pub(super) fn stop_for_alarm(&mut self, rollout: &Rollout) -> bool {
        if rollout.gating.armed.is_empty() {
            return false;
        }
        let fired = self.gates(rollout).waits(Advance::Turn).into_iter().filter_map(|(wait, _)| match wait {
            GateWait::Firing { alarm, then: Some(then), is_lasting: true } => Some((then, alarm)),
            _ => None,
        });
        // A rollback takes precedence over a halt.
        let Some((_, alarm)) = fired.max() else { return false };
        self.steps.push(Step::AlarmFired { rollout: rollout.id, alarm });
        true
    }

    /// Whether a freeze blocks the contract. If so, records a hold.
    pub(super) fn is_contract_frozen(&mut self) -> bool {
        let Some(freeze) = &self.fleet.freeze else { return false };
        self.hold(None, Why::Gate { wait: check::frozen(freeze) });
        true
    }
}
