//! Switches a host to a new system, and reverts unless the new system is confirmed.
//!
//! Guarantees: only a system that has soaked becomes the boot default (P15). As long as the kernel
//! runs, a trial ends even without the agent or the network, and reverts with at most one reboot
//! (P16).
//!
//! The caller loops: call [`Guard::advance`], persist the record if it changed, and perform
//! [`Guard::action`]. Every action is idempotent.

use super::trial::{Blame, Fault, Method, Outcome, Signal, Stage, Trial};
use crate::{Timestamp, host::format_duration};

/// The guard's observations.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// The boot-time clock.
    pub now: Timestamp,
    /// The kernel's boot id.
    pub boot: &'a str,
    /// The target of `/run/current-system`, on NixOS.
    pub running: Option<&'a str>,
    /// The agent's last signal.
    pub signal: Option<&'a Signal>,
}

/// A change to the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Runs `switch-to-configuration test` or `bin/apply` of this system.
    Activate(String),
    /// Makes the old system the boot default, and selects the new one for the next boot only.
    ArmBoot,
    /// Makes this system the boot default, and clears a trial entry.
    SetDefault(String),
    /// Restarts the agent. Afterwards, the previous agent process is gone.
    RestartAgent,
    /// Requests a reboot.
    Reboot {
        /// The orderly shutdown has taken too long.
        force: bool,
    },
}

/// The result of an [`Action`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionResult {
    Done,
    /// `bin/apply` succeeded, and the host needs a reboot.
    NeedsReboot,
    /// Another switch holds the lock, so this one changed nothing.
    Busy,
    /// The action failed or timed out.
    Failed(Fault),
}

impl ActionResult {
    fn fault(self) -> Option<Fault> {
        match self {
            Self::Done | Self::NeedsReboot => None,
            Self::Busy => {
                Some(Fault::new(Blame::Unknown, "another switch-to-configuration is running"))
            }
            Self::Failed(fault) => Some(fault),
        }
    }
}

/// One run of the guard.
#[derive(Debug)]
pub struct Guard {
    trial: Trial,
    /// The step at which this run began. An earlier run may already have performed that step's
    /// action.
    first_step: u32,
    /// The host has booted since the agent was last restarted, so the confirmation gets more time.
    has_booted: bool,
}

impl Guard {
    /// Resumes from the stored trial record.
    #[must_use]
    pub fn new(trial: Trial) -> Self {
        Self { first_step: trial.step, trial, has_booted: false }
    }

    #[must_use]
    pub fn trial(&self) -> &Trial {
        &self.trial
    }

    /// The action of the current step; `None` if the step only waits.
    #[must_use]
    pub fn action(&self, now: Timestamp) -> Option<Action> {
        let Trial { plan, stage, fault, deadline, .. } = &self.trial;
        let system = if fault.is_some() { plan.old.clone() } else { Some(plan.new.clone()) };
        match stage {
            Stage::Activating => system.map(Action::Activate),
            Stage::Committing | Stage::RestoringBoot => system.map(Action::SetDefault),
            Stage::ArmingBoot => Some(Action::ArmBoot),
            Stage::RestartingAgent => Some(Action::RestartAgent),
            Stage::Rebooting => Some(Action::Reboot { force: *deadline <= now }),
            _ => None,
        }
    }

    /// Takes at most one step, given the result of the last action. Returns whether the record has
    /// changed.
    pub fn advance(&mut self, facts: &Facts<'_>, result: Option<ActionResult>) -> bool {
        let next = match (self.trial.stage, result) {
            (Stage::Ended(_), _) => None,
            _ if self.trial.boot != facts.boot => Some(self.after_boot(facts)),
            (Stage::Created, _) => Some(Stage::Preparing),
            (Stage::Rebooting, _) => None,
            (_, Some(result)) if self.trial.fault.is_some() => Some(self.after_undo(result)),
            (_, Some(result)) => Some(self.after_action(result, facts)),
            (_, None) => {
                self.wait_result(facts).map(|wait_result| self.after_wait(wait_result, facts))
            }
        };
        next.inspect(|stage| self.enter(*stage, facts)).is_some()
    }

    fn enter(&mut self, stage: Stage, facts: &Facts<'_>) {
        let Trial { progress, fault, .. } = &mut self.trial;
        match stage {
            Stage::Activating => progress.activated = true,
            Stage::ArmingBoot => progress.boot_changed = true,
            Stage::Rebooting => progress.rebooted_back = fault.is_some(),
            Stage::RestartingAgent => self.has_booted = false,
            Stage::Soaking => (progress.drained, progress.served) = (false, true),
            Stage::Committing => (progress.boot_changed, progress.committed) = (true, true),
            _ => (),
        }
        let limits = self.trial.plan.limits;
        let limit = match stage {
            Stage::Preparing | Stage::DrainingToReboot | Stage::DrainingToRevert => limits.drain,
            Stage::Confirming if !self.has_booted => limits.confirm,
            Stage::Confirming | Stage::Rebooting => limits.boot,
            Stage::Soaking => limits.soak,
            _ => limits.activate,
        };
        (self.trial.stage, self.trial.deadline) = (stage, facts.now + limit);
        self.trial.step += 1;
        facts.boot.clone_into(&mut self.trial.boot);
    }

    /// The result of a waiting step, once the agent has signalled or the deadline has passed.
    fn wait_result(&self, facts: &Facts<'_>) -> Option<Result<(), Fault>> {
        let Trial { fence, step, stage, deadline, plan, .. } = &self.trial;
        let overdue = match stage {
            Stage::Preparing | Stage::DrainingToReboot | Stage::DrainingToRevert => Fault::new(
                Blame::Unknown,
                format!("the services did not drain within {}", format_duration(plan.limits.drain)),
            ),
            Stage::Confirming => Fault::new(Blame::Release, "the host was not confirmed in time"),
            Stage::Soaking => {
                Fault::new(Blame::Release, "the agent did not confirm the soak in time")
            }
            _ => return None,
        };
        match facts.signal.filter(|signal| (signal.fence, signal.step) == (*fence, *step)) {
            Some(signal) => Some(signal.fault.clone().map_or(Ok(()), Err)),
            None => (*deadline <= facts.now).then_some(Err(overdue)),
        }
    }

    fn after_wait(&mut self, wait_result: Result<(), Fault>, facts: &Facts<'_>) -> Stage {
        let method = self.trial.plan.method;
        let is_reverting = self.trial.fault.is_some();
        self.trial.progress.drained = self.trial.suspends_services();
        match (self.trial.stage, wait_result) {
            (Stage::Confirming, Ok(())) if is_reverting => Stage::Ended(Outcome::Back),
            (Stage::Confirming, Err(_)) if is_reverting => {
                self.reboot_to_revert().unwrap_or(Stage::Ended(Outcome::Unconfirmed))
            }
            // The revert continues after a failed drain, because the new system may have caused the
            // failure.
            (Stage::DrainingToReboot, _) if is_reverting => Stage::Rebooting,
            _ if is_reverting => self.next_undo(),
            (Stage::Preparing, Err(fault)) => self.give_up(fault),
            (_, Err(fault)) => self.fail(fault),
            (Stage::Preparing, _) => match method {
                Method::Switch | Method::Script => Stage::Activating,
                Method::TrialBoot => Stage::ArmingBoot,
                Method::Reboot => Stage::Rebooting,
            },
            (Stage::DrainingToReboot, _) => Stage::Rebooting,
            (Stage::Confirming, _) => Stage::Soaking,
            _ if !self.is_nixos() => Stage::Ended(Outcome::Kept),
            _ if self.runs_new(facts) => Stage::Committing,
            _ => self
                .fail(Fault::new(Blame::Unknown, "another system was activated during the trial")),
        }
    }

    fn after_action(&mut self, result: ActionResult, facts: &Facts<'_>) -> Stage {
        let is_untouched = result == ActionResult::Busy && self.first_step != self.trial.step;
        let needs_reboot = result == ActionResult::NeedsReboot;
        match (self.trial.stage, result.fault()) {
            (Stage::Activating, Some(fault)) if is_untouched => self.give_up(fault),
            (_, Some(fault)) => self.fail(fault),
            (Stage::Activating, _) if self.is_nixos() && !self.runs_new(facts) => self.fail(
                Fault::new(Blame::Release, "the activation did not change /run/current-system"),
            ),
            (Stage::Activating, _) if !needs_reboot => Stage::RestartingAgent,
            (Stage::Activating | Stage::ArmingBoot, _) => self.reboot(),
            (Stage::Committing, _) => Stage::Ended(Outcome::Kept),
            _ => Stage::Confirming,
        }
    }

    fn after_boot(&mut self, facts: &Facts<'_>) -> Stage {
        self.has_booted = true;
        if self.is_nixos() {
            self.trial.progress.activated =
                self.runs_new(facts) && facts.running != self.trial.plan.old.as_deref();
        }
        match self.trial.stage {
            _ if self.trial.fault.is_some() => self.next_undo(),
            Stage::Rebooting if self.is_nixos() && !self.runs_new(facts) => {
                self.fail(Fault::new(Blame::Release, "the new system did not boot"))
            }
            Stage::Rebooting => Stage::Confirming,
            Stage::Created | Stage::Preparing => {
                self.give_up(Fault::new(Blame::Unknown, "the host restarted before the trial"))
            }
            _ => self.fail(Fault::new(
                Blame::Unknown,
                "the host crashed or lost power during the trial",
            )),
        }
    }

    fn give_up(&mut self, fault: Fault) -> Stage {
        self.trial.fault = Some((self.trial.stage, fault));
        Stage::Ended(Outcome::Untouched)
    }

    fn fail(&mut self, fault: Fault) -> Stage {
        self.trial.fault = Some((self.trial.stage, fault));
        if self.trial.plan.method == Method::Reboot {
            return Stage::Ended(Outcome::Unconfirmed);
        }
        self.next_undo()
    }

    /// The next step of the revert.
    fn next_undo(&mut self) -> Stage {
        let Trial { plan, progress, .. } = &self.trial;
        if progress.committed {
            Stage::RestoringBoot
        } else if !progress.activated {
            // Restore the boot entry last, because a broken system may be unable to write /boot.
            if progress.boot_changed { Stage::RestoringBoot } else { Stage::Confirming }
        } else if plan.old.is_none() {
            self.leave_damaged("there is no previous bin/apply".into())
        } else if plan.method == Method::TrialBoot {
            self.reboot_to_revert().unwrap_or_else(|| {
                self.leave_damaged("the host booted the new system again".into())
            })
        } else if progress.served && !progress.drained {
            Stage::DrainingToRevert
        } else {
            Stage::Activating
        }
    }

    fn after_undo(&mut self, result: ActionResult) -> Stage {
        let needs_reboot = result == ActionResult::NeedsReboot;
        match (self.trial.stage, result.fault()) {
            (Stage::Activating, None) => {
                self.trial.progress.activated = false;
                self.reboot_to_revert().filter(|_| needs_reboot).unwrap_or(Stage::RestartingAgent)
            }
            (Stage::Activating, Some(fault)) => self
                .reboot_to_revert()
                .filter(|_| self.is_nixos())
                .unwrap_or_else(|| self.leave_damaged(fault.reason)),
            (Stage::RestoringBoot, fault) => {
                // If restoring the boot default failed on the new system, retry on the old system.
                let retries = std::mem::take(&mut self.trial.progress.committed) && fault.is_some();
                self.trial.progress.boot_changed = retries;
                if let Some(fault) = fault.filter(|_| !retries) {
                    self.trial.damage = Some(fault.reason);
                }
                self.next_undo()
            }
            _ => self.next_undo(),
        }
    }

    fn leave_damaged(&mut self, reason: String) -> Stage {
        (self.trial.damage, self.trial.progress.activated) = (Some(reason), false);
        Stage::RestartingAgent
    }

    fn reboot(&self) -> Stage {
        if self.trial.progress.drained { Stage::Rebooting } else { Stage::DrainingToReboot }
    }

    fn reboot_to_revert(&self) -> Option<Stage> {
        (!self.trial.progress.rebooted_back).then(|| self.reboot())
    }

    fn is_nixos(&self) -> bool {
        matches!(self.trial.plan.method, Method::Switch | Method::TrialBoot)
    }

    fn runs_new(&self, facts: &Facts<'_>) -> bool {
        facts.running == Some(&self.trial.plan.new)
    }
}
