//! Connects the leaders and the log to `gates`. Without `--gates`, nothing here has an effect.

use model::{
    fleet::{Fleet, Mutation, Operator, Request, RolloutPhase},
    planner::{GateWait, HoldReason, Plan},
};

use super::World;
use crate::{
    HostIndex, SimTime,
    gates::{Action, PlanTime, Planning, operator},
    invariants::AppliedEntry,
};

impl World {
    /// The author of the next request.
    pub(super) fn caller(&self) -> Operator {
        match self.gates {
            Some(_) => operator(if self.client_requests.is_multiple_of(2) { "ann" } else { "ci" }),
            None => Operator::new("ann", "because"),
        }
    }

    pub(super) fn zone(&self, host: HostIndex) -> Option<String> {
        self.gates
            .as_ref()
            .and([Some("b"), Some("a"), Some("b"), None, Some("a")][host % 5])
            .map(str::to_owned)
    }

    pub(super) fn apply_gate_action(&mut self, action: Action, seed: u64) {
        let holds = self.leaders.last().map(|leader| leader.holds.as_slice()).unwrap_or_default();
        for mutation in action.mutations(seed, &self.fleet, holds) {
            self.send_as_client(mutation, None);
        }
    }

    /// Opens gates when the faults are over.
    pub(super) fn resolve_gate_holds(&mut self) {
        self.apply_gate_action(Action::FollowHolds, 0);
        // Override closed windows that block a migration. Its other holds show only while the
        // window is open, and the operator's rounds could miss every opening.
        for service in 0..self.services.len() {
            let active = self
                .service_record(service)
                .and_then(|it| it.active())
                .filter(|it| it.phase == RolloutPhase::Migrating);
            let Some(rollout) = active.map(|it| it.id) else { continue };
            let closed = self.holds(service).find_map(|hold| match &hold.why {
                HoldReason::Gate { wait: GateWait::Closed { gate, .. } } => Some(gate.clone()),
                _ => None,
            });
            if let Some(gate) = closed {
                self.send_request(service, Request::OpenGate { rollout, gate });
            }
        }
    }

    /// Returns when the leader has to poll again.
    pub(super) fn poll_sources(&mut self, index: usize, fleet: &Fleet) -> Option<SimTime> {
        let sources = &mut self.gates.as_mut()?.sources;
        let leader = &mut self.leaders[index];
        sources.faults_ended = self.settling;
        leader.plan_time = PlanTime { term: leader.term, at: self.at, revision: fleet.revision };
        sources.poll(fleet, &mut leader.sightings, self.hosts[leader.host].clock, leader.plan_time)
    }

    pub(super) fn check_gated_plan(&mut self, index: usize, plan: &Plan) {
        let leader = &self.leaders[index];
        let Some(gates) = self.gates.as_mut().filter(|_| leader.is_leader()) else { return };
        let planning = Planning {
            moment: leader.plan_time,
            clock: self.hosts[leader.host].clock,
            sightings: &leader.sightings,
        };
        let verdict = gates.check_plan(&self.fleet, &planning, plan);
        if let Err((promise, text)) = self.unless_recovering(verdict) {
            self.record_violation(promise, text);
        }
    }

    pub(super) fn check_gated_entry(&mut self, applied: &AppliedEntry<'_>) {
        let Some(gates) = &mut self.gates else { return };
        if let Mutation::Report { host, service, .. } = applied.mutation
            && let Some(node) = self.hosts.iter().find(|node| node.name == *host)
            && let Some(number) = self.services.iter().position(|name| name == service)
            && let Some(release) = &node.disks[number].ledger.serving
        {
            gates.served.insert((service.clone(), host.clone(), release.id.clone()));
        }
        let planned =
            self.plan_times.remove(&(applied.command.proposer.clone(), applied.command.sequence));
        let moment = planned.unwrap_or(PlanTime {
            term: self.terms,
            at: self.at,
            revision: applied.before.revision,
        });
        let verdict = gates.on_entry(applied, moment, self.at);
        if let Err((promise, text)) = self.unless_recovering(verdict) {
            self.record_violation(promise, text);
        }
    }
}
