//! A machine: its power, its boot loader and its disk.

use model::{
    HostId, Timestamp,
    system::{
        ledger::Ledger,
        trial::{Signal, Stage, Trial},
    },
};

use super::{
    World,
    agent::Agent,
    checks::TrialHistory,
    guard::GuardProcess,
    scenario::{Crash, Flaw, SystemIndex},
    service::Service,
};
use crate::{HostIndex, SimTime};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Power {
    #[default]
    Booting,
    Up,
    Hung,
    Terminated,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) power: Power,
    pub(super) boot_id: String,
    pub(super) booted_at: SimTime,
    pub(super) kernel: usize,
    pub(super) running: SystemIndex,
    pub(super) boot_default: SystemIndex,
    /// The system to boot next, once only.
    pub(super) next_boot: Option<SystemIndex>,
    /// The system that ran before the last successful trial.
    pub(super) previous: Option<SystemIndex>,
    /// A flawed system has left state behind that breaks the network until the next boot.
    pub(super) has_leftover: bool,
    /// A flawed system that an operator has repaired on this machine.
    pub(super) repaired: Vec<SystemIndex>,
    /// The system was switched by hand, and no trial has succeeded since.
    pub(super) has_drifted: bool,
    pub(super) cut_off_until: SimTime,
    pub(super) lock_busy_until: SimTime,
    pub(super) ledger: Ledger,
    pub(super) trial: Option<Trial>,
    pub(super) signal: Option<Signal>,
    pub(super) guard: Option<GuardProcess>,
    pub(super) agent: Option<Agent>,
    pub(super) services: Vec<Service>,
    pub(super) history: TrialHistory,
}

impl Node {
    pub(super) fn open_trial(&self) -> Option<&Trial> {
        self.trial.as_ref().filter(|trial| trial.outcome().is_none())
    }
}

pub(super) fn host_number(host: &HostId) -> HostIndex {
    host.as_str()[1..].parse().expect("the host name should end in a number")
}

impl World {
    pub(super) fn add_node(&mut self, image: SystemIndex) -> HostIndex {
        let host = self.nodes.len();
        let services = self.scenario.services.iter().map(|_| Service::default()).collect();
        self.nodes.push(Node { boot_default: image, services, ..Node::default() });
        self.cluster.names.push(format!("h{host}").parse().expect("the name should be valid"));
        self.boot(host);
        host
    }

    /// The host's boot-time clock.
    pub(super) fn now(&self, host: HostIndex) -> Timestamp {
        Timestamp(self.at - self.nodes[host].booted_at)
    }

    pub(super) fn flaw_of(&self, host: HostIndex, system: SystemIndex) -> Option<Flaw> {
        self.scenario.systems[system].flaw.filter(|_| !self.nodes[host].repaired.contains(&system))
    }

    pub(super) fn flaw(&self, host: HostIndex) -> Option<Flaw> {
        self.flaw_of(host, self.nodes[host].running)
    }

    /// Whether its agent runs and has a network.
    pub(super) fn is_connected(&self, host: HostIndex) -> bool {
        let node = &self.nodes[host];
        node.agent.is_some()
            && node.cut_off_until <= self.at
            && !node.has_leftover
            && self.flaw(host) != Some(Flaw::Network)
    }

    /// Runs `task` later, unless the machine goes down first.
    pub(super) fn schedule_for_boot(
        &mut self,
        host: HostIndex,
        ms: u64,
        task: impl FnOnce(&mut Self) + 'static,
    ) {
        let boot = self.nodes[host].booted_at;
        self.schedule(ms, move |world| {
            if (world.nodes[host].power, world.nodes[host].booted_at) == (Power::Up, boot) {
                task(world);
            }
        });
    }

    pub(super) fn power_off(&mut self, host: HostIndex, power: Power) {
        self.trace(|| format!("h{host} is {power:?}"));
        self.kill_agent(host);
        let node = &mut self.nodes[host];
        node.power = power;
        node.guard = None;
        node.services.iter_mut().for_each(Service::lose_processes);
    }

    pub(super) fn reboot(&mut self, host: HostIndex) {
        self.power_off(host, Power::Booting);
        let delay = self.rng.between(1000, 5000);
        self.schedule(delay, move |world| world.boot(host));
    }

    fn boot(&mut self, host: HostIndex) {
        let node = &mut self.nodes[host];
        if node.power != Power::Booting {
            return;
        }
        let system = node.next_boot.take().unwrap_or(node.boot_default);
        node.power = Power::Up;
        node.booted_at = self.at;
        node.boot_id = self.at.to_string();
        node.kernel = self.scenario.systems[system].kernel;
        node.has_leftover = false;
        self.switch(host, system);
        match self.flaw(host) {
            Some(Flaw::Panics) if self.nodes[host].boot_default == system => self.hang(host),
            Some(Flaw::Panics) => self.reboot(host),
            _ => (),
        }
        // The guard and the agent start in either order.
        let guard_delay = self.rng.below(300);
        let agent_delay = self.rng.below(300);
        self.schedule_for_boot(host, guard_delay, move |world| world.start_guard(host));
        self.schedule_for_boot(host, agent_delay, move |world| world.start_agent(host));
    }

    pub(super) fn switch(&mut self, host: HostIndex, system: SystemIndex) {
        let spec = self.scenario.systems[system];
        self.trace(|| format!("h{host} runs system {system}: {spec:?}"));
        self.nodes[host].running = system;
        match self.flaw(host) {
            Some(Flaw::Leftover) => self.nodes[host].has_leftover = true,
            Some(Flaw::Fatal) => self.hang(host),
            _ => (),
        }
    }

    fn hang(&mut self, host: HostIndex) {
        self.check_host_loss(host);
        self.power_off(host, Power::Hung);
        let delay = self.rng.between(2000, 50_000);
        self.schedule(delay, move |world| world.recover_hung_host(host));
    }

    /// Called after each durable write of a system change, to inject a pending crash. The caller
    /// must then check that its process has survived.
    pub(super) fn after_write(&mut self, host: HostIndex) {
        let Some((writes_left, crash)) = self.crashes.last_mut() else { return };
        if let Some(remaining) = writes_left.checked_sub(1) {
            *writes_left = remaining;
        } else {
            let crash = *crash;
            self.crashes.pop();
            self.crash(host, crash);
        }
    }

    pub(super) fn crash(&mut self, host: HostIndex, crash: Crash) {
        if self.nodes[host].power != Power::Up {
            return;
        }
        self.trace(|| format!("h{host} crashes: {crash:?}"));
        match crash {
            Crash::Power => {
                let stage: Option<Stage> = self.nodes[host].trial.as_ref().map(|trial| trial.stage);
                stage.iter().for_each(|stage| self.hit(super::checks::power_cut_label(stage)));
                // Until the guard has run on the new kernel, a power cut is indistinguishable from
                // a kernel panic.
                self.nodes[host].history.is_ambiguous |= stage == Some(Stage::Rebooting);
                self.reboot(host);
            }
            Crash::Guard => {
                self.nodes[host].guard = None;
                self.schedule_for_boot(host, 500, move |world| world.start_guard(host));
            }
            Crash::Agent => {
                self.kill_agent(host);
                self.nodes[host].history.is_ambiguous = true;
                let down = *self.rng.pick(&[100, 100, 2000, 20_000]);
                self.schedule_for_boot(host, down, move |world| world.start_agent(host));
            }
        }
    }
}
