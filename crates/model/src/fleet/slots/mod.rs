//! Slots: a host needs one to leave service, and holds it for the duration of one [`Change`].

mod break_lock;
mod capacity;
pub(super) mod grants;
pub(super) mod overlap;
mod progress;
mod revocation;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Fence, Release, RolloutId, fleet::Order};

/// A change of one host under a grant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// Number of the grant.
    pub fence: Fence,
    /// Why it is made.
    pub purpose: Purpose,
    /// The release wanted; none takes the service away.
    pub to: Option<Release>,
    /// What the host had, and goes back to when it may.
    pub from: Option<Release>,
    /// How far it is.
    pub phase: PhaseKind,
    /// The rollout failed or was given up: go back, if there is something to go back from.
    pub revert: bool,
    /// The order of its steps.
    #[serde(default, skip_serializing_if = "Order::replaces")]
    pub order: Order,
    /// The service has not yet run twice at this port: the change is done only when the new release has outlived the old process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_overlap: bool,
    /// The old release ran until the new one was in service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ran_twice: bool,
}

/// Why a host is changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Its part of a rollout.
    Rollout(RolloutId),
    /// To reach the last completed release, outside a rollout.
    Converge,
    /// Maintenance, asked for by an operator.
    Park,
    /// A change of the host's system holds the slot.
    System,
}

impl Purpose {
    /// The rollout, if it is for one.
    #[must_use]
    pub fn rollout(self) -> Option<RolloutId> {
        match self {
            Self::Rollout(rollout) => Some(rollout),
            Self::Converge | Self::Park | Self::System => None,
        }
    }
}

/// How far a change is, without the data of the host's own phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PhaseKind {
    /// No change is under way.
    Steady,
    /// Granted; the host has not begun.
    Granted,
    /// Deregistered; in-flight work ends.
    Draining,
    /// The old process is being stopped.
    Stopping,
    /// The new process is being started.
    Starting,
    /// Probed until healthy.
    Probing,
    /// Registered; waits until the balancer says in service.
    Joining,
    /// In service; must stay so for a while.
    Soaking,
    /// On the way back to what it had.
    Reverting,
    /// It could not go back.
    Stuck,
    /// Gave up before anything was stopped; joins again.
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

    /// The word for it.
    #[must_use]
    pub fn word(self) -> &'static str {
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

    /// The name on screens. [`Self::word`] is part of replicated replies, and cannot change.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Steady => "running",
            Self::Parked => "drained",
            other => other.word(),
        }
    }
}

impl fmt::Display for PhaseKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}
