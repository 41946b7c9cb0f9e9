//! Delivers events to the host machines, and dispatches their effects.

use model::{
    fleet::{Mutation, PhaseKind, Report},
    host::{Effect, Event, Setup},
};

use super::{Origin, SimEvent, World};
use crate::{
    HostIndex, ServiceIndex,
    coverage::{Group, effect_label, phase_label},
    scenario::Work,
};

impl World {
    /// A host's configuration of a service.
    pub(crate) fn setup(&self, host: HostIndex, service: ServiceIndex) -> Setup {
        let spec = self.scenario.service(service);
        Setup {
            has_balancer: spec.has_balancer,
            probe: spec.probe,
            notifies_ready: false,
            instances: spec.instances,
            instances_at_once: spec.instances_at_once,
            // Every fourth host has no `beside` port, and a configuration error removes the port
            // temporarily.
            beside: (spec.beside && host % 4 != 3 && self.hosts[host].config_errors[service] == 0)
                .then_some(180),
            seed: self.scenario.seed ^ ((host as u64) << 8) ^ service as u64,
        }
    }

    pub(super) fn on_deadline(&mut self, host: HostIndex, service: ServiceIndex, run: u64) {
        let at = self.at;
        let node = &mut self.hosts[host];
        if node.run_count != run {
            return;
        }
        let Some(agent) = &mut node.agent else { return };
        let machine = &mut agent.machines[service];
        if machine.wake_at != Some(at) {
            return;
        }
        machine.wake_at = None;
        self.deliver(host, service, run, Event::DeadlinePassed);
    }

    /// Delivers an event to a machine, and starts its effects.
    pub(super) fn deliver(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        run: u64,
        event: Event,
    ) {
        if !self.is_declared(service) {
            return;
        }
        let now = self.hosts[host].clock.read(self.at);
        let node = &mut self.hosts[host];
        if node.run_count != run {
            return;
        }
        let is_stalled = node.agent_stalls != 0;
        let Some(agent) = &mut node.agent else { return };
        let machine = &mut agent.machines[service];
        if is_stalled {
            if event != Event::DeadlinePassed {
                machine.waiting.push(event);
            }
            return;
        }
        let phase = machine.host.ledger().change.as_ref().map(|change| change.phase.kind());
        let effects = machine.host.handle(event, now);
        let after = machine.host.ledger().change.as_ref().map(|change| change.phase.kind());
        if phase != after {
            let label = phase_label(&after.unwrap_or(PhaseKind::Steady));
            self.coverage.hit(Group::Phase, label);
            self.trace(|| format!("h{host} {}: {label}", service));
        }
        for effect in self.shuffle_effects(effects) {
            if !self.survives_effect(host) {
                return;
            }
            self.begin_effect(host, service, run, effect);
            if self.hosts[host].run_count != run || self.hosts[host].agent.is_none() {
                return;
            }
        }
        self.schedule_deadline(host, service, run);
    }

    /// Shuffles the effects. The ledger is still written before any effect that follows it.
    fn shuffle_effects(&mut self, effects: Vec<Effect>) -> Vec<Effect> {
        let mut order: Vec<Effect> = Vec::with_capacity(effects.len());
        let mut written = 0;
        for effect in effects {
            let at = written + self.rng.index(order.len() - written + 1);
            if let Effect::Persist(_) = effect {
                written = at + 1;
            }
            order.insert(at, effect);
        }
        order
    }

    /// Counts down to a planned crash, and returns whether the agent survives this effect.
    fn survives_effect(&mut self, host: HostIndex) -> bool {
        let Some((remaining, down)) = self.hosts[host].planned_crash else { return true };
        if let Some(remaining) = remaining.checked_sub(1) {
            self.hosts[host].planned_crash = Some((remaining, down));
            return true;
        }
        self.hosts[host].planned_crash = None;
        self.kill_agent(host);
        self.schedule(down, SimEvent::StartAgent { host });
        false
    }

    fn begin_effect(&mut self, host: HostIndex, service: ServiceIndex, run: u64, effect: Effect) {
        self.coverage.hit(Group::Effect, effect_label(&effect));
        match effect {
            Effect::Persist(ledger) => {
                if self.hosts[host].disk_full > 0 {
                    // An agent that cannot write its ledger exits without acting.
                    self.kill_agent(host);
                    return self.schedule(2000, SimEvent::StartAgent { host });
                }
                let stored = &mut self.hosts[host].disks[service].ledger;
                let has_begun = stored.change.is_none() && ledger.change.is_some();
                let ended_fence = stored
                    .change
                    .as_ref()
                    .map(|change| change.fence)
                    .filter(|_| ledger.change.is_none());
                let stuck =
                    ledger.change.as_ref().filter(|change| change.phase.kind() == PhaseKind::Stuck);
                self.stuck_grants.extend(stuck.map(|change| (host, service, change.fence)));
                *stored = *ledger;
                let expected = self.hosts[host].disks[service].ledger.serving.as_ref();
                let running = self
                    .keeper(self.front(host, service))
                    .process()
                    .map(|process| &process.release);
                // A process that is missing at the end of its change gets time to come back.
                if ended_fence.is_some() && expected.map(|release| &release.id) != running {
                    self.hosts[host].disturbed_at = self.at;
                }
                if let Some(fence) = ended_fence {
                    self.check_invariants(|invariants, world| {
                        invariants.check_change_end(world, host, service, fence)
                    });
                }
                self.check_invariants(|invariants, world| {
                    invariants.batches.on_ledger_stored(world, world.front(host, service))
                });
                if has_begun {
                    self.trigger_fault(host, service, Work::Change);
                }
            }
            Effect::Log(text) => self.trace(|| format!("h{host} {service} logs: {text}")),
            Effect::Propose { id, report } => {
                let mutation = self.report(host, service, report);
                self.submit(host, Origin::Machine { service, id }, mutation);
            }
            effect => {
                let after = if is_local(&effect) { 1 } else { self.call_latency() };
                self.schedule(
                    after,
                    SimEvent::Call { host, service, run, effect: Box::new(effect) },
                );
            }
        }
    }

    fn report(&self, host: HostIndex, service: ServiceIndex, report: Report) -> Mutation {
        let host = self.hosts[host].name.clone();
        let service = self.services[service].clone();
        Mutation::Report { host, service, report }
    }

    fn schedule_deadline(&mut self, host: HostIndex, service: ServiceIndex, run: u64) {
        let at = self.at;
        let node = &mut self.hosts[host];
        let Some(agent) = &mut node.agent else { return };
        let machine = &mut agent.machines[service];
        let Some(due) = machine.host.deadline() else {
            machine.wake_at = None;
            return;
        };
        let due = node.clock.time_of(due).max(at + 1);
        if machine.wake_at != Some(due) {
            machine.wake_at = Some(due);
            self.schedule_at(due, SimEvent::Deadline { host, service, run });
        }
    }

    /// Resumes a stalled agent.
    pub(super) fn resume_agent(&mut self, host: HostIndex) {
        let run = self.hosts[host].run_count;
        for service in 0..self.services.len() {
            let Some(agent) = &mut self.hosts[host].agent else { return };
            let mut waiting = std::mem::take(&mut agent.machines[service].waiting);
            if waiting.is_empty() {
                waiting.push(Event::DeadlinePassed);
            }
            for event in waiting {
                self.deliver(host, service, run, event);
            }
            self.schedule_deadline(host, service, run);
        }
        self.elect_if_needed();
    }
}

/// Calls that do not leave the host.
fn is_local(effect: &Effect) -> bool {
    if let Effect::Beside(effect) = effect {
        return is_local(effect);
    }
    matches!(
        effect,
        Effect::Observe { .. }
            | Effect::QueryStaged { .. }
            | Effect::PrestartCheck { .. }
            | Effect::ReadTail { .. }
            | Effect::Collect { .. }
    )
}
