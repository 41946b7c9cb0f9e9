//! The guard's record, and the agent's signal to the guard.
//!
//! The guard's binary comes from the old system and the agent's may come from the new one, so both
//! formats must stay compatible across versions.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Fence, Policy, Timestamp, fleet::Assignment};

/// The format version of [`Trial`] and [`Signal`].
pub const FORMAT: u32 = 1;
/// Added to the guard's deadlines, so that the services time out first and report a more specific
/// error.
const MARGIN: Duration = Duration::from_secs(10);

/// How a trial changes the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// Activates a NixOS system without a reboot.
    Switch,
    /// Boots a NixOS system once.
    TrialBoot,
    /// Runs `bin/apply`, and reboots if that requires it.
    Script,
    /// Only reboots.
    Reboot,
}

/// The time limits of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// For one run of `switch-to-configuration` or `bin/apply`.
    pub activate: Duration,
    /// From the agent's restart to the confirmation.
    pub confirm: Duration,
    /// For the shutdown, and from the boot to the confirmation.
    pub boot: Duration,
    /// For all services to drain and stop.
    pub drain: Duration,
    /// For all services to start, join and soak.
    pub soak: Duration,
}

impl Limits {
    /// Combines the host's limits with those of its services' policies.
    #[must_use]
    pub fn new(
        activate: Duration,
        confirm: Duration,
        boot: Duration,
        assigned: &Assignment,
    ) -> Self {
        let services = assigned
            .services
            .iter()
            .filter(|(name, _)| !name.is_system())
            .map(|(_, it)| &it.policy);
        let leave = |it: &Policy| it.deadlines.drain + it.settle + it.stop_grace;
        // Sum the times, because the services' `after` settings can make them start one by one.
        let start: Duration =
            services.clone().map(|it| it.deadlines.healthy + it.deadlines.join).sum();
        let soak: Duration = assigned.services.values().map(|it| it.policy.soak).sum();
        let drain = services.map(leave).max().unwrap_or_default() + MARGIN;
        Self { activate, confirm, boot, drain, soak: start + soak + confirm + MARGIN }
    }

    /// The time that an unreachable host needs to try the new system, revert, and reboot.
    pub(super) fn silence_limit(&self) -> Duration {
        (self.activate + self.confirm + self.boot) * 2
    }
}

/// The parameters of a trial, which do not change after it is created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// How the host is changed.
    pub method: Method,
    /// The new system: a store path, or the id of a script release. Empty for a reboot.
    pub new: String,
    /// The system to revert to.
    pub old: Option<String>,
    /// Whether the services are drained even if there is no reboot.
    pub drains: bool,
    pub limits: Limits,
    /// Patterns of systemd units whose failure does not fail the trial.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_units: Vec<String>,
    /// The host has run the new system before, so that system's pre-switch checks are skipped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_return")]
    pub has_run_before: bool,
    /// The new system becomes the default at once if the boot loader cannot boot it on trial.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_unguarded_boot: bool,
}

/// The step of a trial. With a [`Fault`], the steps apply to the old system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The guard has not started yet.
    Created,
    /// Waits for the agent's permission to begin, which follows the drain.
    Preparing,
    /// Activates a system.
    Activating,
    /// Selects the new system for the next boot only.
    ArmingBoot,
    /// Waits for the drain before a reboot.
    DrainingToReboot,
    /// Waits for the reboot.
    Rebooting,
    /// Restarts the agent.
    RestartingAgent,
    /// Waits for a witness to confirm that the host is reachable over a new connection.
    Confirming,
    /// Waits for the services to start and soak.
    Soaking,
    /// Makes the new system the boot default.
    Committing,
    /// Waits for the drain before reverting.
    DrainingToRevert,
    /// Makes the old system the boot default, and clears the trial entry.
    RestoringBoot,
    /// The guard has finished.
    Ended(Outcome),
}

/// The guard's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The new system runs and is the boot default.
    Kept,
    /// Nothing was changed.
    Untouched,
    /// The guard reverted, and a witness has reached the host.
    Back,
    /// The guard has no recovery steps left, and no witness has reached the host since the failure.
    Unconfirmed,
}

/// The cause of a failed trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Blame {
    /// The new system is at fault, provided that the old one works.
    Release,
    /// The cause is unknown, or is not the new system.
    Unknown,
    /// The fleet requested a revert.
    Asked,
}

/// Why a trial reverts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub blame: Blame,
    /// A description for display.
    pub reason: String,
    /// The end of the failed program's output.
    pub output: String,
}

impl Fault {
    /// A fault without output.
    pub fn new(blame: Blame, reason: impl Into<String>) -> Self {
        Self { blame, reason: reason.into(), output: String::new() }
    }
}

/// The effects of a trial so far. Each is recorded before it can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The services must stay down.
    pub drained: bool,
    /// The new system may be active.
    pub activated: bool,
    /// The services were started on the new system.
    pub served: bool,
    /// The boot loader's configuration may have changed.
    pub boot_changed: bool,
    /// The new system may be the boot default.
    pub committed: bool,
    /// The revert has used its one reboot.
    pub rebooted_back: bool,
}

/// The guard's record. The agent creates it; from then on, only the guard writes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// See [`FORMAT`].
    pub format: u32,
    pub fence: Fence,
    pub plan: Plan,
    /// The current step.
    pub stage: Stage,
    /// Counts the steps, so that a signal applies to one step only.
    pub step: u32,
    /// The kernel's boot id when the step began.
    pub boot: String,
    /// The end of the step's wait, on that boot's clock.
    pub deadline: Timestamp,
    pub progress: Progress,
    /// Set once the trial reverts, with the stage that failed.
    pub fault: Option<(Stage, Fault)>,
    /// Why the old system could not be restored completely.
    pub damage: Option<String>,
}

impl Trial {
    /// A trial whose guard is about to be started.
    #[must_use]
    pub fn new(fence: Fence, plan: Plan, boot: String, now: Timestamp) -> Self {
        let deadline = now + plan.limits.confirm;
        let stage = Stage::Created;
        let progress = Progress::default();
        Self {
            format: FORMAT,
            fence,
            plan,
            stage,
            step: 0,
            boot,
            deadline,
            progress,
            fault: None,
            damage: None,
        }
    }

    /// The result, once the guard has finished.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        if let Stage::Ended(outcome) = self.stage { Some(outcome) } else { None }
    }

    /// Whether the services must be drained and stopped.
    #[must_use]
    pub fn suspends_services(&self) -> bool {
        match self.stage {
            Stage::Preparing => {
                self.plan.drains || matches!(self.plan.method, Method::TrialBoot | Method::Reboot)
            }
            Stage::DrainingToReboot | Stage::DrainingToRevert => true,
            Stage::Ended(_) => false,
            _ => self.progress.drained,
        }
    }
}

/// The agent's signal that ends a step in which the guard waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    /// The fence that identifies the trial.
    pub fence: Fence,
    /// See [`Trial::step`].
    pub step: u32,
    /// `None` if the awaited condition holds.
    pub fault: Option<Fault>,
}
