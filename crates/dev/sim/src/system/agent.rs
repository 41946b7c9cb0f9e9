//! One run of an agent: it feeds the system machine and performs its effects.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use model::{
    Fence, Release, ReleaseId, ServiceName,
    fleet::{Assignment, Declaration, Enrolment, Mutation, Report},
    host::{Event, ServiceStatus},
    system::{
        Kind, Reboot, Verdict,
        machine::{Effect, Facts, Goal, Machine},
        trial::{Limits, Method, Plan, Stage},
    },
};

use super::{
    World,
    scenario::{Flaw, SystemIndex, system_index},
    service::Driver,
};
use crate::HostIndex;

pub(super) const ACTIVATE_TIMEOUT: Duration = Duration::from_secs(3);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const BOOT_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct Agent {
    pub(super) run_id: u64,
    pub(super) drivers: Vec<Driver>,
    pub(super) statuses: BTreeMap<ServiceName, ServiceStatus>,
    pub(super) is_enrolled: bool,
    is_enrolling: bool,
    is_step_scheduled: bool,
    level: u32,
    machine: Machine,
    assignment: Assignment,
    dependencies: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    verdicts: BTreeMap<ReleaseId, Verdict>,
}

impl World {
    pub(super) fn start_agent(&mut self, host: HostIndex) {
        let node = &self.nodes[host];
        // A system that cannot be activated boots into emergency mode.
        let is_broken = match self.flaw(host) {
            Some(Flaw::ActivationFails | Flaw::ActivationHangs) => {
                self.scenario.kind == Kind::Nixos
            }
            flaw => flaw == Some(Flaw::NoAgent),
        };
        if node.agent.is_some() || is_broken {
            return;
        }
        let level = self.scenario.systems[node.running].level;
        let names = &self.scenario.services;
        self.events += 1;
        self.nodes[host].agent = Some(Agent {
            run_id: self.events,
            drivers: node
                .services
                .iter()
                .enumerate()
                .map(|(index, it)| Driver::new(index, it))
                .collect(),
            statuses: names.iter().map(|name| (name.clone(), ServiceStatus::default())).collect(),
            is_enrolled: false,
            is_enrolling: false,
            is_step_scheduled: false,
            level,
            machine: Machine::new(self.scenario.kind, level, node.ledger.clone()),
            assignment: Assignment::default(),
            dependencies: names
                .windows(2)
                .map(|pair| (pair[1].clone(), [pair[0].clone()].into()))
                .collect(),
            verdicts: BTreeMap::new(),
        });
        self.trace(|| format!("h{host} starts its agent"));
        self.require(self.fleet.level <= level, "P16", || {
            format!("the agent of h{host} is below the fleet level")
        });
        (0..self.scenario.services.len())
            .for_each(|service| self.deliver_event(host, service, Event::Booted));
        self.wake_agent(host);
        self.enrol(host);
    }

    pub(super) fn kill_agent(&mut self, host: HostIndex) {
        self.nodes[host].agent = None;
        self.cluster.leader.take_if(|(leader, _)| *leader == host);
    }

    /// Runs `task` later, unless the agent ends first.
    pub(super) fn schedule_for_agent(
        &mut self,
        host: HostIndex,
        ms: u64,
        task: impl FnOnce(&mut Self) + 'static,
    ) {
        let current =
            move |world: &Self| world.nodes[host].agent.as_ref().map(|agent| agent.run_id);
        let Some(run_id) = current(self) else { return };
        self.schedule(ms, move |world| {
            if current(world) == Some(run_id) {
                task(world);
            }
        });
    }

    fn update_agent(&mut self, host: HostIndex, update: impl FnOnce(&mut Agent)) {
        if let Some(agent) = &mut self.nodes[host].agent {
            update(agent);
            self.wake_agent(host);
        }
    }

    fn enrol(&mut self, host: HostIndex) {
        let Some(agent) = self.nodes[host].agent.as_mut().filter(|agent| !agent.is_enrolling)
        else {
            return;
        };
        agent.is_enrolling = true;
        let declaration = Declaration {
            port: 0,
            probe: None,
            balancer: None,
            channel: None,
            notifies: false,
            beside_fallback: false,
            declines_jobs: false,
            backs_up: false,
        };
        let enrolment = Enrolment {
            host: self.cluster.names[host].clone(),
            state: String::new(),
            address: ([10, 0, 0, 1], 7100).into(),
            zone: None,
            declares: self
                .scenario
                .services
                .iter()
                .map(|name| (name.clone(), declaration.clone()))
                .collect(),
            level: agent.level,
            former_states: Vec::new(),
            ledger_incarnation: None,
            migrated: BTreeMap::new(),
            migrated_before: BTreeMap::new(),
            holdings: BTreeMap::new(),
            kept_data: BTreeMap::new(),
            system: Some(declaration),
        };
        self.propose(host, Mutation::Enrol(enrolment), move |world, is_accepted| {
            world.update_agent(host, |agent| {
                (agent.is_enrolled, agent.is_enrolling) = (is_accepted, false);
            });
            world.send_assignment(host);
        });
    }

    pub(super) fn send_assignment(&mut self, host: HostIndex) {
        let is_behind =
            |agent: &Agent| agent.is_enrolled && agent.assignment.revision < self.fleet.revision;
        if self.nodes[host].agent.as_ref().is_some_and(is_behind) && self.reaches_leader(host) {
            let assignment = self.fleet.assignment(&self.cluster.names[host]);
            let latency = self.latency();
            self.schedule_for_agent(host, latency, move |world| world.assign(host, assignment));
        }
    }

    fn assign(&mut self, host: HostIndex, assignment: Assignment) {
        let revision = assignment.revision;
        let Some(agent) =
            self.nodes[host].agent.as_mut().filter(|it| it.assignment.revision < revision)
        else {
            return;
        };
        agent.assignment.revision = revision;
        if assignment.system.is_some() && agent.assignment == assignment {
            return;
        }
        let before = std::mem::take(&mut agent.assignment);
        for service in 0..self.scenario.services.len() {
            let name = &self.scenario.services[service];
            if let Some(new) =
                assignment.services.get(name).filter(|it| before.services.get(name) != Some(it))
            {
                self.deliver_event(
                    host,
                    service,
                    Event::Assigned { revision, assignment: Box::new(new.clone()) },
                );
            }
        }
        match assignment.services.get(&self.system) {
            None => self.enrol(host),
            Some(new)
                if before.services.get(&self.system).is_none_or(|old| old.stage != new.stage) =>
            {
                new.stage.iter().for_each(|release| self.stage(host, release));
            }
            Some(_) => (),
        }
        self.update_agent(host, |agent| agent.assignment = assignment);
    }

    fn stage(&mut self, host: HostIndex, release: &Release) {
        let verdict = self.scenario.system_of(release, host).map_or(Verdict::Unnamed, |system| {
            self.verify(system)
                .map_or_else(Verdict::Refused, |()| Verdict::Ready { system: system.to_string() })
        });
        let id = release.id.clone();
        let delay = self.latency();
        self.schedule_for_agent(host, delay, move |world| {
            world.update_agent(host, |agent| drop(agent.verdicts.insert(id, verdict)));
        });
    }

    fn verify(&mut self, system: SystemIndex) -> Result<(), String> {
        let system = self.scenario.systems[system];
        if system.flaw == Some(Flaw::Wrong) || system.level < self.fleet.level {
            self.hit("wrong system");
            return Err("it is for another host, or its agent is too old".into());
        }
        Ok(())
    }

    pub(super) fn wake_agent(&mut self, host: HostIndex) {
        if self.nodes[host]
            .agent
            .as_mut()
            .is_some_and(|agent| !std::mem::replace(&mut agent.is_step_scheduled, true))
        {
            self.schedule_for_agent(host, 10, move |world| world.step_agent(host));
        }
    }

    pub(super) fn step_agent(&mut self, host: HostIndex) {
        let now = self.now(host);
        let node = &mut self.nodes[host];
        let Some(agent) = &mut node.agent else { return };
        agent.is_step_scheduled = false;
        let installed = (node.running == node.boot_default).then(|| node.running.to_string());
        let effects = agent.machine.step(&Facts {
            now,
            boot: &node.boot_id,
            enrolled: agent.is_enrolled,
            assignment: &agent.assignment,
            installed: installed.as_deref(),
            trial: node.trial.as_ref(),
            guard_runs: node.guard.is_some(),
            services: &agent.statuses,
            after: &agent.dependencies,
            verdicts: &agent.verdicts,
        });
        for effect in effects {
            if self.nodes[host].agent.is_some() {
                self.perform_effect(host, effect);
            }
        }
        for service in 0..self.scenario.services.len() {
            let Some(agent) = &mut self.nodes[host].agent else { return };
            let fence = agent.machine.suspension(&self.scenario.services[service]);
            if agent.drivers[service].suspension.replace(fence) != Some(fence) {
                self.schedule_for_agent(host, 15, move |world| {
                    world.deliver_event(host, service, Event::Suspend(fence));
                });
            }
        }
    }

    fn perform_effect(&mut self, host: HostIndex, effect: Effect) {
        match effect {
            Effect::Persist(ledger) => {
                self.check_ledger(host, &ledger);
                self.nodes[host].ledger = *ledger;
                self.after_write(host);
            }
            Effect::CreateTrial(trial) => {
                self.trace(|| format!("h{host} begins {:?}", trial.plan));
                self.check_new_trial(host, &trial);
                self.nodes[host].guard = None;
                self.nodes[host].trial = Some(*trial);
                self.after_write(host);
                self.wake_agent(host);
            }
            Effect::Signal(signal) => {
                self.nodes[host].signal = Some(signal);
                self.after_write(host);
                self.schedule_for_boot(host, 20, move |world| world.step_guard(host, None));
            }
            Effect::StartGuard => {
                self.schedule_for_boot(host, 50, move |world| world.start_guard(host));
            }
            Effect::Prepare(fence, goal) => {
                let delay = self.latency();
                self.schedule_for_agent(host, delay, move |world| {
                    let plan = world.prepare(host, goal);
                    world.update_agent(host, |agent| agent.machine.on_prepared(fence, plan));
                });
            }
            Effect::Witness(fence, step) => self.ask_witness(host, fence, step),
            Effect::Report(report) => {
                let name = self.cluster.names[host].clone();
                let service = self.system.clone();
                let mutation =
                    Mutation::Report { host: name, service, report: Report::System(report) };
                self.propose(host, mutation, move |world, is_accepted| {
                    world.update_agent(host, |agent| agent.machine.on_report_answered(is_accepted));
                });
            }
        }
    }

    fn prepare(&mut self, host: HostIndex, goal: Goal) -> Result<Option<Plan>, String> {
        let is_script = self.scenario.kind == Kind::Script;
        let running = self.nodes[host].running;
        let (method, new) = match goal {
            Goal::Reboot(Reboot::IfNeeded) if !self.needs_reboot(host, running) => return Ok(None),
            Goal::Reboot(_) => (Method::Reboot, String::new()),
            Goal::Install { system, .. } => {
                self.verify(system_index(&system))?;
                let nixos = if self.needs_reboot(host, system_index(&system)) {
                    Method::TrialBoot
                } else {
                    Method::Switch
                };
                (if is_script { Method::Script } else { nixos }, system)
            }
        };
        self.check_reachable(host)?;
        let node = &self.nodes[host];
        let old = if is_script { node.ledger.system.clone() } else { Some(running.to_string()) };
        let limits = node.agent.as_ref().map(|agent| {
            Limits::new(ACTIVATE_TIMEOUT, CONFIRM_TIMEOUT, BOOT_TIMEOUT, &agent.assignment)
        });
        Ok(limits.map(|limits| Plan {
            method,
            new,
            old,
            drains: self.scenario.always_drains,
            limits,
            ignored_units: Vec::new(),
            has_run_before: false,
            allows_unguarded_boot: false,
        }))
    }

    /// Whether a witness, which tests the host's network from outside, can connect. A witness
    /// always exists: another host, or the CLI that waits for the rollout.
    fn check_reachable(&self, host: HostIndex) -> Result<(), String> {
        let is_early =
            self.nodes[host].open_trial().is_some_and(|trial| trial.stage == Stage::Confirming);
        let passes = match self.flaw(host) {
            Some(Flaw::LockedOut) => false,
            Some(Flaw::LockedOutLate) if !is_early => false,
            _ => self.is_connected(host),
        };
        passes.then_some(()).ok_or_else(|| "no connection".into())
    }

    fn ask_witness(&mut self, host: HostIndex, fence: Fence, step: u32) {
        let result = self.check_reachable(host);
        let delay = self.latency();
        let node = &mut self.nodes[host];
        node.history.is_ambiguous |= delay > 1000 || self.at < node.cut_off_until;
        if result.is_ok() {
            node.history.witnessed = Some(node.running);
        }
        self.schedule_for_agent(host, delay, move |world| {
            let now = world.now(host);
            world.update_agent(host, |agent| {
                agent.machine.on_witness_result(fence, step, result, now);
            });
        });
    }
}
