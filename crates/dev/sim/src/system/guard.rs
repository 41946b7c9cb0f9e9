//! Simulates the guard, which activates a new system and reverts it on failure, and its effects on
//! the machine.

use model::system::{
    Kind,
    guard::{Action, ActionResult, Facts, Guard},
    trial::{Blame, Fault},
};

use super::{
    World,
    agent::ACTIVATE_TIMEOUT,
    scenario::{Flaw, SystemIndex, system_index},
};
use crate::{HostIndex, scenario::ms};

pub(super) struct GuardProcess {
    guard: Guard,
    /// Identifies the action in progress.
    action: Option<u64>,
}

fn failed(reason: &str) -> ActionResult {
    ActionResult::Failed(Fault::new(Blame::Release, reason))
}

impl World {
    pub(super) fn start_guard(&mut self, host: HostIndex) {
        let node = &mut self.nodes[host];
        if let Some(trial) = node.open_trial().filter(|_| node.guard.is_none()) {
            node.guard = Some(GuardProcess { guard: Guard::new(trial.clone()), action: None });
            self.step_guard(host, None);
        }
    }

    pub(super) fn step_guard(&mut self, host: HostIndex, result: Option<ActionResult>) {
        let now = self.now(host);
        let node = &mut self.nodes[host];
        let Some(process) =
            node.guard.as_mut().filter(|it| it.action.is_none() || result.is_some())
        else {
            return;
        };
        let running = (self.scenario.kind == Kind::Nixos).then(|| node.running.to_string());
        let facts = Facts {
            now,
            boot: &node.boot_id,
            running: running.as_deref(),
            signal: node.signal.as_ref(),
        };
        let has_changed = process.guard.advance(&facts, result);
        let action = process.guard.action(now);
        process.action = action.as_ref().map(|_| self.events);
        if has_changed {
            let trial = process.guard.trial().clone();
            node.guard.take_if(|_| trial.outcome().is_some());
            self.trace(|| {
                format!("h{host} guard: {:?} {:?} {:?}", trial.stage, trial.fault, trial.damage)
            });
            self.check_record(host, &trial);
            self.nodes[host].trial = Some(trial);
            self.after_write(host);
            self.wake_agent(host);
        }
        if let Some(action) = action {
            let delay = self.rng.between(10, 300);
            self.schedule_for_guard(host, delay, move |world| world.perform(host, &action));
        }
    }

    /// Runs `task` later, unless the guard dies first.
    fn schedule_for_guard(
        &mut self,
        host: HostIndex,
        ms: u64,
        task: impl FnOnce(&mut Self) + 'static,
    ) {
        let current =
            move |world: &Self| world.nodes[host].guard.as_ref().and_then(|guard| guard.action);
        let Some(action) = current(self) else { return };
        self.schedule(ms, move |world| {
            if current(world) == Some(action) {
                task(world);
            }
        });
    }

    fn perform(&mut self, host: HostIndex, action: &Action) {
        let Some(trial) = self.nodes[host].trial.clone() else { return };
        self.check_action(host, &trial, action);
        let mut delay = self.rng.between(10, 300);
        let result = match action {
            Action::Reboot { .. } => return self.reboot(host),
            Action::RestartAgent => {
                self.kill_agent(host);
                self.schedule_for_boot(host, 100, move |world| world.start_agent(host));
                ActionResult::Done
            }
            _ if self.at < self.nodes[host].lock_busy_until => {
                self.hit("busy lock");
                self.nodes[host].history.undo_was_blocked |= trial.fault.is_some();
                ActionResult::Busy
            }
            Action::Activate(system) => {
                if self.flaw_of(host, system_index(system)) == Some(Flaw::ActivationHangs) {
                    delay = ms(ACTIVATE_TIMEOUT);
                }
                self.activate(host, system_index(system))
            }
            Action::ArmBoot => {
                self.nodes[host].next_boot = Some(system_index(&trial.plan.new));
                ActionResult::Done
            }
            Action::SetDefault(system) => {
                // The step can fail after it has taken effect.
                self.nodes[host].boot_default = system_index(system);
                self.nodes[host].next_boot = None;
                let fails = self.flaw_of(host, system_index(system)) == Some(Flaw::BootLoader);
                if fails { failed("the boot loader step failed") } else { ActionResult::Done }
            }
        };
        self.after_write(host);
        self.schedule_for_guard(host, delay, move |world| world.step_guard(host, Some(result)));
    }

    fn activate(&mut self, host: HostIndex, system: SystemIndex) -> ActionResult {
        let is_script = self.scenario.kind == Kind::Script;
        if is_script {
            self.nodes[host].boot_default = system;
        }
        self.switch(host, system);
        match self.flaw(host) {
            Some(Flaw::ActivationFails | Flaw::ActivationHangs) => failed("the activation failed"),
            Some(Flaw::BootLoader) if is_script => failed("bin/apply failed"),
            _ if is_script && self.needs_reboot(host, system) => ActionResult::NeedsReboot,
            _ => ActionResult::Done,
        }
    }

    pub(super) fn needs_reboot(&self, host: HostIndex, system: SystemIndex) -> bool {
        self.nodes[host].kernel != self.scenario.systems[system].kernel
    }
}
