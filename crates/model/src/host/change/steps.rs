//! The steps that a host takes while it holds the upgrade lock: their order and their deadlines.
//!
//! | step | the host | deadline in the policy | when the deadline passes |
//! |---|---|---|---|
//! | checking, if it may be out | asks whether it must leave | `deadlines.drain` | as for leaving |
//! | leaving | deregisters, and waits for the drain | `deadlines.drain` | it gives up, and joins |
//! | settling | waits for late requests | `settle` | it goes on |
//! | stopping | stops the old process | `stop_grace` + `deadlines.healthy` | it reverts |
//! | starting | starts the new process | `deadlines.healthy` | it reverts |
//! | probing | waits for the health check to pass | `deadlines.healthy` | it reverts |
//! | joining | registers, and waits until in service | `deadlines.join` | it reverts |
//! | soaking | serves, and watches the new process | `soak` | it has finished |
//!
//! The host also reverts if the new process exits, or turns unhealthy during the soak. To *revert*,
//! it takes the same steps with the old release. If that fails too, the host is *stuck*, and keeps
//! the upgrade lock. A host whose old release may not run again is stuck without a revert.
//! `step_outcome.rs` judges each step, and `phase.rs` has every transition.
//!
//! Guarantee (P4): a host takes the steps in this order, also when it reverts.
//!
//! Limits:
//! - With `beside` (blue-green), each side takes the steps in this order. With
//!   `instances_at_once`, each batch does, and the soak follows the last batch.
//! - An urgent rollback skips the soak, and so do hosts that change together. A revert skips it if
//!   the old process never stopped, or if the service has a probe and the start of
//!   `beside_fallback` has failed. None of these skips it behind target groups.
//! - A process stops without a drain if its data has moved to another host (P27), or if
//!   `restart_if_hung` restarts it.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::host::HostMachine;

/// A step of an update or a revert. The order of the variants is the order of the steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeStep {
    /// A host that may be out already asks the balancer first. The step succeeds if the host is
    /// out. Otherwise `Leaving` follows.
    Checking,
    Leaving,
    Settling,
    Stopping,
    Starting,
    Probing,
    Joining,
    Soaking,
    /// A stuck host waits for a new grant, because it cannot recover by itself.
    Idle,
}

impl ChangeStep {
    /// The step that follows when this one succeeds, or `None` after the last. `starts` is false
    /// if the change only stops the service.
    pub(super) fn next(self, has_balancer: bool, starts: bool) -> Option<Self> {
        match self {
            Self::Leaving => Some(Self::Settling),
            Self::Checking | Self::Settling => Some(Self::Stopping),
            Self::Stopping => starts.then_some(Self::Starting),
            Self::Starting => Some(Self::Probing),
            Self::Probing => Some(if has_balancer { Self::Joining } else { Self::Soaking }),
            Self::Joining => Some(Self::Soaking),
            Self::Soaking | Self::Idle => None,
        }
    }

    /// The first step of a revert that begins during this step. A host that has tried to join
    /// deregisters without checking first.
    pub(crate) fn first_undo_step(self) -> Self {
        if matches!(self, Self::Joining | Self::Soaking) { Self::Leaving } else { Self::Checking }
    }

    pub(super) fn is_before_stop(self) -> bool {
        self < Self::Stopping
    }
}

impl HostMachine {
    /// The deadline of a step. For settling and soaking, which only wait, this is their length.
    pub(super) fn step_limit(&self, step: ChangeStep) -> Duration {
        let policy = self.policy();
        match step {
            // `deadlines.drain`, or longer if the balancer has announced a longer drain.
            ChangeStep::Checking | ChangeStep::Leaving => self.drain_limit(),
            ChangeStep::Settling => policy.settle,
            // The health deadline is the only setting that says how slow the service is.
            ChangeStep::Stopping => policy.stop_grace + policy.deadlines.healthy,
            ChangeStep::Starting | ChangeStep::Probing => policy.deadlines.healthy,
            ChangeStep::Joining => policy.deadlines.join,
            ChangeStep::Soaking => self.soak(),
            ChangeStep::Idle => Duration::MAX,
        }
    }
}

impl fmt::Display for ChangeStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Checking => "checking",
            Self::Leaving => "leaving",
            Self::Settling => "settling",
            Self::Stopping => "stopping",
            Self::Starting => "starting",
            Self::Probing => "probing",
            Self::Joining => "joining",
            Self::Soaking => "soaking",
            Self::Idle => "idle",
        })
    }
}
