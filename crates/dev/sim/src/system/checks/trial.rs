//! Checks the promises for a trial, in which one host tries a new system and then keeps or reverts
//! it.

use model::{
    fleet::{Cause, PhaseKind},
    host::Effect,
    system::{
        End, Kind,
        guard::Action,
        ledger::Ledger,
        trial::{Method, Outcome, Stage, Trial},
    },
};

use super::{TrialHistory, outcome_label};
use crate::{
    HostIndex, ServiceIndex, SimTime,
    system::{
        World,
        node::Power,
        scenario::{Flaw, SOAK_MS, flaw_label, system_index},
    },
};

/// More than the sum of a trial's deadlines within one boot, in milliseconds.
const TRIAL_LIMIT: u64 = 120_000;

impl World {
    pub(in crate::system) fn serves(&self, host: HostIndex, service: ServiceIndex) -> bool {
        self.is_healthy(host, service)
            && (service != 0 || self.nodes[host].services[0].requests_until == SimTime::MAX)
    }

    fn new_flaw(&self, trial: &Trial) -> Option<Flaw> {
        (trial.plan.method != Method::Reboot)
            .then(|| self.scenario.systems[system_index(&trial.plan.new)].flaw)?
    }

    pub(in crate::system) fn check_new_trial(&mut self, host: HostIndex, trial: &Trial) {
        self.new_flaw(trial).iter().for_each(|flaw| self.hit(flaw_label(flaw)));
        let node = &mut self.nodes[host];
        node.history = TrialHistory {
            started_at: self.at,
            before: (node.running, node.boot_default),
            ..TrialHistory::default()
        };
    }

    pub(in crate::system) fn check_trial_ends(&mut self, host: HostIndex) {
        let node = &self.nodes[host];
        let is_open = node.power == Power::Up
            && node.open_trial().is_some_and(|it| it.stage != Stage::Created);
        let is_overdue =
            is_open && node.history.started_at.max(node.booted_at) + TRIAL_LIMIT < self.at;
        self.require(!is_overdue, "P16", || format!("the trial of h{host} does not end"));
    }

    pub(in crate::system) fn check_action(
        &mut self,
        host: HostIndex,
        trial: &Trial,
        action: &Action,
    ) {
        let change = self.fleet.hosts[&self.cluster.names[host]].system_change();
        let has_slot =
            change.is_some_and(|it| it.fence == trial.fence && it.phase != PhaseKind::Granted);
        self.require(has_slot, "P1", || format!("h{host} performs {action:?} without its slots"));
        let node = &mut self.nodes[host];
        let is_reverting = trial.fault.is_some();
        let reboots = matches!(action, Action::Reboot { .. });
        node.history.revert_reboots += u32::from(reboots && is_reverting);
        let revert_reboots = node.history.revert_reboots;
        let needs_drain = reboots || trial.plan.drains && matches!(action, Action::Activate(_));
        let is_drained =
            node.services.iter().all(|it| it.process.is_none() && it.requests_until <= self.at);
        // Reverting must work without an agent.
        let is_exempt = is_reverting && (node.history.is_ambiguous || node.agent.is_none());
        self.require(!needs_drain || is_drained || is_exempt, "P4", || {
            format!("h{host} performs {action:?} undrained")
        });
        self.require(revert_reboots <= 1, "P16", || {
            format!("h{host} reboots twice during its revert")
        });
        if matches!(action, Action::SetDefault(system) if system_index(system) != self.nodes[host].history.before.0)
        {
            self.check_soaked(host, trial);
        }
    }

    fn check_soaked(&mut self, host: HostIndex, trial: &Trial) {
        let node = &self.nodes[host];
        let is_witnessed = node.history.witnessed == Some(system_index(&trial.plan.new))
            && self.flaw(host) != Some(Flaw::LockedOutLate);
        let has_soaked = self.scenario.services.iter().enumerate().all(|(service, name)| {
            let has_run_for_soak = node.services[service]
                .process
                .as_ref()
                .is_some_and(|(.., at)| at + SOAK_MS <= self.at);
            has_run_for_soak && self.serves(host, service)
                || node.ledger.change.iter().any(|it| !it.required.contains(name))
        });
        self.require(is_witnessed, "P15", || {
            format!("h{host} keeps a system that no witness has reached")
        });
        self.require(has_soaked, "P15", || {
            format!("h{host} keeps a system on which its services have not soaked")
        });
    }

    pub(in crate::system) fn check_record(&mut self, host: HostIndex, trial: &Trial) {
        let Some(outcome) = trial.outcome() else { return };
        self.hit(outcome_label(&outcome));
        self.history.has_flawed_host |= self.flaw(host).is_some();
        let node = &mut self.nodes[host];
        let state = (node.running, node.boot_default);
        match (outcome, &trial.plan.old) {
            _ if trial.plan.method == Method::Reboot => (),
            (Outcome::Kept, _) => {
                node.has_drifted = false;
                node.previous = Some(node.history.before.0);
                let new = system_index(&trial.plan.new);
                self.require(state == (new, new), "P12", || {
                    format!("h{host} has kept {new}, and has {state:?}")
                });
                self.check_soaked(host, trial);
            }
            (Outcome::Untouched, _) => {
                let is_same =
                    node.boot_default == node.history.before.1 && node.next_boot.is_none();
                let is_same =
                    is_same && [node.history.before.0, node.boot_default].contains(&node.running);
                self.require(is_same, "P16", || {
                    format!("h{host} claims to be untouched, and has {state:?}")
                });
            }
            (_, Some(old)) if !node.history.undo_was_blocked || trial.damage.is_none() => {
                let was_intact = node.history.before.0 == node.history.before.1;
                let is_reverted = state == (system_index(old), system_index(old))
                    && node.next_boot.is_none()
                    && !node.has_leftover;
                self.require(is_reverted || !was_intact, "P16", || {
                    format!("h{host} is not back on {old}: it has {state:?}")
                });
            }
            _ => {
                self.require(trial.damage.is_some(), "P12", || format!("h{host} hides its damage"));
            }
        }
    }

    /// Promise P6 (quarantine): a failure is attributed to the release only if the release is
    /// flawed. In a run without other faults, a flawed release must be named as the cause.
    pub(in crate::system) fn check_ledger(&mut self, host: HostIndex, ledger: &Ledger) {
        let node = &self.nodes[host];
        let Some((fence, End::Failed(failure))) = &ledger.ended else { return };
        let Some(trial) = node.trial.as_ref().filter(|it| it.fence == *fence) else { return };
        let flaw = self.new_flaw(trial);
        let is_blamed = failure.cause == Cause::Release;
        let is_unambiguous = !self.scenario.has_faults && self.scenario.kind == Kind::Nixos;
        let is_correct = match flaw {
            _ if self.history.has_flawed_host => true,
            None => !is_unambiguous && (!is_blamed || node.history.is_ambiguous),
            Some(flaw) => is_blamed || !is_unambiguous || flaw == Flaw::Fatal,
        };
        let is_correct = is_correct || node.ledger.ended == ledger.ended;
        self.require(is_correct, "P6", || {
            format!("h{host} reports {failure:?} for a system with the flaw {flaw:?}")
        });
    }

    pub(in crate::system) fn check_service_effect(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        effect: &Effect,
    ) {
        let node = &self.nodes[host];
        let local = &node.services[service];
        let problem = match effect {
            Effect::Stop { .. } if local.process.is_some() && self.at < local.requests_until => {
                "stops before its drain"
            }
            Effect::VerifyAndStart { .. }
                if node
                    .open_trial()
                    .is_some_and(|it| it.progress.drained && it.fault.is_none()) =>
            {
                "starts before the system is confirmed"
            }
            _ => return,
        };
        self.require(false, "P4", || format!("service {service} of h{host} {problem}"));
    }
}
