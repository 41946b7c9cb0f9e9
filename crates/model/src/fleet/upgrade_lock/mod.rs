//! The upgrade lock: a host needs it to leave service, and holds it for one change of release.
//!
//! Start at `grants.rs`, which has the flow, the guarantees and the limits. Commands and stored
//! names call the lock a *slot*, and so do the other files here.

mod break_lock;
mod capacity;
pub(super) mod census;
mod change_reports;
pub(super) mod fallback;
pub(super) mod grants;
pub(super) mod overlap;
pub(super) mod pace;
mod revocation;
pub(super) mod state;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Fence, Release, RolloutId,
    fleet::{Order, Pace},
};

/// One host's upgrade lock, with the change that the host makes under it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UpgradeLock {
    pub fence: Fence,
    pub purpose: Purpose,
    /// The target release. `None` stops the service.
    pub to: Option<Release>,
    /// The previous release, which the host reverts to if allowed.
    pub from: Option<Release>,
    pub phase: PhaseKind,
    /// The rollout has failed or was aborted, so the host must revert any changes.
    pub revert: bool,
    #[serde(default, skip_serializing_if = "Order::replaces")]
    pub order: Order,
    /// This is the service's first overlap on this port. The change completes only after the old
    /// process has exited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_overlap: bool,
    /// The old release ran until the new one was in service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ran_twice: bool,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub pace: Pace,
    /// The new process must listen on as many ports as the old process. With fewer, it could be
    /// relying on a port that the old process still owns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compares_ports: bool,
}

/// Why a host is changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// The host's part of a rollout.
    Rollout(RolloutId),
    /// To reach the last completed release, outside a rollout.
    Converge,
    /// A drain or stop requested by an operator.
    Park,
    /// A change of the host's system holds the slot.
    System,
}

impl Purpose {
    #[must_use]
    pub fn rollout(self) -> Option<RolloutId> {
        match self {
            Self::Rollout(rollout) => Some(rollout),
            Self::Converge | Self::Park | Self::System => None,
        }
    }
}

/// The phase of a change, without the data that the host machine keeps for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PhaseKind {
    /// No change is under way.
    Steady,
    /// Granted; the host has not begun.
    Granted,
    /// Deregistered, and waiting for in-flight requests.
    Draining,
    /// The old process is being stopped.
    Stopping,
    /// The new process is being started.
    Starting,
    /// Waiting for the probe to pass.
    Probing,
    /// Registered, and waiting for the load balancer to report the host in service.
    Joining,
    /// In service, and waiting for the soak to end.
    Soaking,
    /// Returning to the previous release.
    Reverting,
    /// The revert has failed.
    Stuck,
    /// Cancelled before anything was stopped, and rejoining the load balancer.
    Aborting,
    /// Out of service for maintenance.
    Parked,
}

impl PhaseKind {
    /// Every kind, in the order of a change.
    pub const ALL: [Self; 12] = [
        Self::Steady,
        Self::Granted,
        Self::Draining,
        Self::Stopping,
        Self::Starting,
        Self::Probing,
        Self::Joining,
        Self::Soaking,
        Self::Reverting,
        Self::Stuck,
        Self::Aborting,
        Self::Parked,
    ];

    /// The stable name used in replies and output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Granted => "granted",
            Self::Draining => "draining",
            Self::Stopping => "stopping",
            Self::Starting => "starting",
            Self::Probing => "probing",
            Self::Joining => "joining",
            Self::Soaking => "soaking",
            Self::Reverting => "reverting",
            Self::Stuck => "stuck",
            Self::Aborting => "aborting",
            Self::Parked => "parked",
        }
    }

    /// The display name. [`Self::as_str`] is part of replicated replies, and cannot change.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Steady => "running",
            Self::Parked => "drained",
            other => other.as_str(),
        }
    }
}

impl fmt::Display for PhaseKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
