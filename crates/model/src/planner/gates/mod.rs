//! Holds rollouts at closed gates (P19), and stops them for alarms that fire (P20).

mod check;
mod readings;
mod status;

pub(super) use self::{check::GateCheck, readings::Readings};
pub use self::{
    readings::{
        AlarmQuery, AlarmReading, WINDOW_READING_TTL, WindowReading, wanted_alarms, wanted_windows,
    },
    status::{AlarmStatus, GateState, GateStatus, gate_statuses},
};
use super::{GateWait, HoldReason, ServicePlanner};
use crate::{
    fleet::{Advance, Obstacle, Rollout, RolloutPhase, Step, since},
    policy::GatePoint,
};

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
                other.map_or(Ok(()), |it| {
                    Err(Obstacle::OtherService { service: it.service.clone() })
                }),
            )
    }

    /// Like [`Self::may_advance`], without the gates of the push's other services.
    pub(super) fn own_gates_are_open(&mut self, rollout: &Rollout, advance: Advance) -> bool {
        let waits = if self.view.is_gated(rollout) {
            self.gates(rollout).waits(advance)
        } else {
            Vec::new()
        };
        self.hold_at_gates(Some(rollout), waits)
    }

    /// Records each wait as a hold. Returns whether there is none.
    fn hold_at_gates(&mut self, rollout: Option<&Rollout>, waits: Vec<check::Wait>) -> bool {
        let is_open = waits.is_empty();
        for (wait, ends_in) in waits {
            // Plan again soon, because window readings expire and the wall clock may jump.
            self.wake_in(WINDOW_READING_TTL / 2);
            self.hold_until(rollout, HoldReason::Gate { wait }, ends_in);
        }
        is_open
    }

    /// Checks the start gates. They apply until the rollout's first disruptive step, so that a
    /// paused rollout cannot start after its window has closed.
    pub(super) fn may_start(&mut self, rollout: &Rollout) -> bool {
        self.view.progress(rollout).next != Advance::Start
            || self.may_advance(rollout, Advance::Start)
    }

    /// Whether a gate, an alarm or a freeze holds the rollout. Call it after the rollout has been
    /// planned.
    pub(super) fn is_held(&self, rollout: &Rollout) -> bool {
        rollout.gating.fired.is_some()
            || !self.gates(rollout).current_waits().is_empty()
            || self.holds.iter().any(|(hold, _)| {
                hold.rollout == Some(rollout.id) && matches!(hold.why, HoldReason::Gate { .. })
            })
    }

    /// Whether another service's rollout is held at a gate. Watching a quiet alarm is brief, and
    /// does not count.
    pub(super) fn is_held_at_gate(&self, rollout: &Rollout) -> bool {
        let is_long = |wait: &GateWait| !matches!(wait, GateWait::Watching { .. });
        let gates = self.gates(rollout);
        if gates.current_waits().iter().any(is_long) {
            return true;
        }
        if rollout.waves > 0
            || rollout.phase != RolloutPhase::Rolling
            || !gates.service.policy.is_gated()
        {
            return false;
        }
        // Run the other service's planner, because the hosts of a first wave determine whether the
        // wave gates apply.
        let mut planner = ServicePlanner::new(
            self.fleet,
            &rollout.service,
            gates.service,
            self.sightings,
            self.index,
            self.now,
        );
        planner.roll(rollout);
        planner
            .holds
            .iter()
            .any(|(hold, _)| matches!(&hold.why, HoldReason::Gate { wait } if is_long(wait)))
    }

    /// Stops the rollout if an armed alarm has fired for long enough. Returns whether it did.
    pub(super) fn stop_for_alarm(&mut self, rollout: &Rollout) -> bool {
        if rollout.gating.armed.is_empty() {
            return false;
        }
        let fired =
            self.gates(rollout).waits(Advance::Turn).into_iter().filter_map(
                |(wait, _)| match wait {
                    GateWait::Firing { alarm, then: Some(action), is_lasting: true } => {
                        Some((action, alarm))
                    }
                    _ => None,
                },
            );
        // A rollback takes precedence over a halt.
        let Some((_, alarm)) =
            fired.filter(|(_, alarm)| self.view.reaction(rollout, alarm).is_some()).max()
        else {
            return false;
        };
        self.steps.push(Step::AlarmFired { rollout: rollout.id, alarm });
        true
    }

    /// Whether to record the start gates as passed while the wave gates still hold the first wave.
    /// The first host could then change outside the start gates' windows. This is allowed only
    /// if the release already runs on a canary, or if a wave gate has a window of its own.
    pub(super) fn may_pass_start(&self, rollout: &Rollout) -> bool {
        let has_wave_window = self
            .view
            .conditions(rollout, Advance::Wave)
            .windows
            .iter()
            .any(|gate| gate.window.is_some());
        self.view.progress(rollout).next == Advance::Start
            && (rollout.is_proven() || has_wave_window)
    }

    /// Updates the replicated flag that says whether a gate holds the active rollout before the
    /// first host of a wave.
    pub(super) fn record_held(&mut self) {
        let is_idle = self.fleet.level >= since::STRICT_GATES && self.steps.is_empty();
        let Some(active) = self.service.active().filter(|active| {
            is_idle && (active.has_changed_no_host() || active.gating.awaits_wave)
        }) else {
            return;
        };
        let own = self.holds.iter().filter_map(|(hold, _)| match &hold.why {
            HoldReason::Gate { wait } if hold.rollout == Some(active.id) => Some(wait.clone()),
            _ => None,
        });
        // While hosts are still fetching the release, a closed start gate produces no hold, so
        // evaluate those gates here.
        let starting = self.view.companions(active).into_iter().filter(|member| {
            self.view.is_gated(member) && self.view.progress(member).next == Advance::Start
        });
        let waits: Vec<GateWait> = starting
            .flat_map(|member| self.gates(member).waits(Advance::Start))
            .map(|(wait, _)| wait)
            .chain(own)
            .collect();
        let is_held = waits.iter().any(|wait| !matches!(wait, GateWait::Watching { .. }));
        // `Watching` alone is inconclusive: a new leader may simply not have read the alarms yet.
        let is_certain = is_held || waits.is_empty();
        if is_certain && is_held != active.gating.is_held {
            self.steps.push(Step::SetHeld { rollout: active.id, is_held });
        }
    }

    /// Whether a freeze blocks the rollout's migration. If so, records a hold.
    pub(super) fn is_migration_frozen(&mut self, rollout: Option<&Rollout>) -> bool {
        let Some(freeze) = rollout.and_then(|rollout| self.view.migration_freeze(rollout)) else {
            return false;
        };
        self.hold(rollout, HoldReason::Gate { wait: check::freeze_wait(freeze) });
        true
    }

    /// Whether `bin/contract` is blocked by a freeze, or by a closed start window of any service
    /// that shares the database. If so, records the holds. Windows do not apply to a contract
    /// that an operator has requested.
    pub(super) fn is_contract_held(&mut self) -> bool {
        let is_timed = self.service.contract().is_some_and(|contract| !contract.requested);
        let gates = self
            .view
            .database_services()
            .flat_map(|(_, service)| &service.policy.gates)
            .filter(|gate| is_timed && gate.at == GatePoint::Start);
        let windows = gates
            .filter_map(|gate| self.sightings.readings.window_wait(gate, self.now))
            .map(|(wait, ends_in)| match wait {
                GateWait::Closed { gate, opens_at } => {
                    (GateWait::ContractWindow { gate, opens_at }, ends_in)
                }
                other => (other, ends_in),
            });
        let waits: Vec<_> = self
            .fleet
            .freeze()
            .into_iter()
            .map(|freeze| (check::freeze_wait(freeze), None))
            .chain(windows)
            .collect();
        !self.hold_at_gates(None, waits)
    }
}
