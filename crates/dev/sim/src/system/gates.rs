//! Connects the leader and the log to `gates`. Without `--gates`, nothing here has an effect.

use model::{
    fleet::{Command, Fleet, Mutation, Reply, Request},
    planner::Plan,
};

use super::World;
use crate::{
    SimTime,
    clock::Clock,
    gates::{Action, PlanTime, Planning, add_gates, operator},
    invariants::{AppliedEntry, rollbacks},
};

/// Leaders read true time in this world.
const CLOCK: Clock = Clock::new(0, 0, 1000);
/// How long alarms misbehave, in milliseconds.
const ALARM_FAULTS_MS: u64 = 60_000;

impl World {
    /// Gives most services gates, and schedules random operator actions on them.
    pub(super) fn set_up_gates(&mut self) {
        if self.gates.is_none() {
            return;
        }
        for service in self.fleet.services.keys().cloned().collect::<Vec<_>>() {
            if !self.rng.one_in(4) {
                let mut policy = self.fleet.services[&service].policy.clone();
                add_gates(&mut self.rng, &mut policy);
                self.commit(Mutation::Request {
                    service,
                    by: operator("ann"),
                    request: Request::SetPolicy { policy },
                });
            }
        }
        for _ in 0..16 {
            let delay = self.rng.below(ALARM_FAULTS_MS / 2);
            let action = Action::draw(&mut self.rng);
            self.schedule(delay, move |world| world.apply_gate_action(action));
        }
        for _ in 0..self.rng.below(6) {
            let delay = self.rng.below(ALARM_FAULTS_MS);
            let action = Action::draw_incident(&mut self.rng);
            self.schedule(delay, move |world| world.apply_gate_action(action));
        }
        self.schedule(ALARM_FAULTS_MS, |world| {
            world.gates.iter_mut().for_each(|gates| gates.sources.faults_ended = true);
        });
    }

    pub(super) fn apply_gate_action(&mut self, action: Action) {
        if self.leader().is_some() {
            for mutation in action.mutations(self.events, &self.fleet, &self.cluster.holds) {
                self.commit(mutation);
            }
        }
    }

    /// Returns when the leader has to poll again.
    pub(super) fn poll_sources(&mut self) -> Option<SimTime> {
        let (gates, (_, sightings)) = self.gates.as_mut().zip(self.cluster.leader.as_mut())?;
        self.cluster.plan_time =
            PlanTime { at: self.at, revision: self.fleet.revision, ..self.cluster.plan_time };
        gates.sources.poll(&self.fleet, sightings, CLOCK, self.cluster.plan_time)
    }

    pub(super) fn check_gated_plan(&mut self, plan: &Plan) {
        let Some((gates, (_, sightings))) = self.gates.as_mut().zip(self.cluster.leader.as_ref())
        else {
            return;
        };
        let planning = Planning { moment: self.cluster.plan_time, clock: CLOCK, sightings };
        if let Err((promise, text)) = gates.check_plan(&self.fleet, &planning, plan) {
            self.require(false, promise, || text);
        }
    }

    pub(super) fn check_gated_entry(
        &mut self,
        before: Option<Fleet>,
        command: &Command,
        reply: &Reply,
    ) {
        let Some((gates, before)) = self.gates.as_mut().zip(before) else { return };
        let applied = AppliedEntry {
            before: &before,
            after: &self.fleet,
            command,
            mutation: &command.mutation,
            reply,
        };
        if let Err((promise, text)) = rollbacks::on_entry(&applied, |_| false)
            .and_then(|()| gates.on_entry(&applied, self.cluster.plan_time, self.at))
        {
            self.require(false, promise, || text);
        }
    }
}
