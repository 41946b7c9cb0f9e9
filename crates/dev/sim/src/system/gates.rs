//! Connects the leader and the log to `gates`. Without `--gates`, nothing here has an effect.

use model::{
    fleet::{Act, Command, Fleet, Reply, Request},
    planner::Plan,
};

use super::World;
use crate::{
    SimTime,
    clock::Clock,
    gates::{Action, Moment, Planning, add_gates, operator},
    invariants::{Applied, rollbacks},
};

/// Leaders read true time in this world.
const CLOCK: Clock = Clock::new(0, 0, 1000);
/// How long alarms misbehave, in milliseconds.
const NOISY_FOR: u64 = 60_000;

impl World {
    /// Gives most services gates, and draws what people do about them.
    pub(super) fn begin_gates(&mut self) {
        if self.gates.is_none() {
            return;
        }
        for service in self.fleet.services.keys().cloned().collect::<Vec<_>>() {
            if !self.rng.one_in(4) {
                let mut policy = self.fleet.services[&service].policy.clone();
                add_gates(&mut self.rng, &mut policy);
                self.commit(Act::Ask {
                    service,
                    by: operator("ann"),
                    request: Request::SetPolicy { policy },
                });
            }
        }
        for _ in 0..16 {
            let after = self.rng.below(NOISY_FOR / 2);
            let action = Action::draw(&mut self.rng);
            self.schedule(after, move |world| world.act_on_gates(action));
        }
        for _ in 0..self.rng.below(6) {
            let after = self.rng.below(NOISY_FOR);
            let action = Action::draw_incident(&mut self.rng);
            self.schedule(after, move |world| world.act_on_gates(action));
        }
        self.schedule(NOISY_FOR, |world| {
            world.gates.iter_mut().for_each(|gates| gates.sources.faults_ended = true);
        });
    }

    pub(super) fn act_on_gates(&mut self, action: Action) {
        if self.leader().is_some() {
            for act in action.acts(self.events, &self.fleet, &self.cluster.holds) {
                self.commit(act);
            }
        }
    }

    /// Returns when the leader has to poll again.
    pub(super) fn poll_sources(&mut self) -> Option<SimTime> {
        let (gates, (_, sightings)) = self.gates.as_mut().zip(self.cluster.leader.as_mut())?;
        self.cluster.moment = Moment { at: self.at, revision: self.fleet.revision, ..self.cluster.moment };
        gates.sources.poll(&self.fleet, sightings, CLOCK, self.cluster.moment)
    }

    pub(super) fn check_gated_plan(&mut self, plan: &Plan) {
        let Some((gates, (_, sightings))) = self.gates.as_mut().zip(self.cluster.leader.as_ref()) else {
            return;
        };
        let planning = Planning { moment: self.cluster.moment, clock: CLOCK, sightings };
        if let Err((promise, text)) = gates.planned(&self.fleet, &planning, plan) {
            self.require(false, promise, || text);
        }
    }

    pub(super) fn check_gated_entry(&mut self, before: Option<Fleet>, command: &Command, reply: &Reply) {
        let Some((gates, before)) = self.gates.as_mut().zip(before) else { return };
        let applied = Applied { before: &before, after: &self.fleet, command, act: &command.act, reply };
        if let Err((promise, text)) = rollbacks::on_entry(&applied, |_| false)
            .and_then(|()| gates.on_entry(&applied, self.cluster.moment, self.at))
        {
            self.require(false, promise, || text);
        }
    }
}
