//! The result types of a preview, as shown to clients.

use std::time::Duration;

use crate::{
    HostId, Release, RolloutId, ServiceName,
    fleet::{Outcome, PhaseKind},
    policy::MigratePer,
};

/// The predicted course of a push.
#[derive(Debug, Clone, PartialEq)]
pub struct Forecast {
    pub service: ServiceName,
    pub release: Release,
    /// Whether all hosts would stop before the migration.
    pub downtime: bool,
    pub start: Start,
    /// The queued rollout that this push would replace.
    pub replaces: Option<RolloutId>,
    /// The policy's `max_unavailable`, with a percentage resolved.
    pub max_unavailable: u32,
    /// Hosts that are currently unavailable, with the reasons.
    pub unavailable: Vec<(HostId, String)>,
    /// Hosts that must first finish a change in progress.
    pub busy: Vec<(HostId, PhaseKind)>,
    /// Hosts that already serve the release.
    pub up_to_date: Vec<HostId>,
    /// Hosts that have to fetch the release.
    pub fetch: Vec<HostId>,
    pub migration: MigrationForecast,
    /// The waves, in order. If the push joins an existing rollout, only the remaining ones.
    pub waves: Vec<Wave>,
    /// Hosts that the rollout skips, with the reasons.
    pub skipped: Vec<(HostId, String)>,
    pub end: End,
}

/// How a push would start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// A new rollout starts immediately.
    Now,
    /// The release is already the target, so no new rollout starts.
    Joins {
        /// The active rollout, or else the latest one.
        rollout: RolloutId,
    },
    /// The push stages immediately, then supersedes the active rollout.
    Supersedes { rollout: RolloutId },
    /// The push is queued until the active rollout ends.
    Waits { rollout: RolloutId },
}

/// Whether and where the release's migration would run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationForecast {
    /// The release has no migration.
    NotNeeded,
    /// The migration has already succeeded.
    Done,
    /// The migration would run on these hosts, one at a time.
    Runs {
        /// Once in the fleet, or once on each host.
        per: MigratePer,
        hosts: Vec<HostId>,
    },
    /// A hold blocks the rollout before the migration.
    NotReached,
}

/// Hosts that are changed together.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Wave {
    /// Zero-based.
    pub number: u32,
    /// Whether this wave tests the release before other hosts get it.
    pub canary: bool,
    /// The groups of hosts that change concurrently, in order.
    pub turns: Vec<Turn>,
    /// The wave's hosts that a hold prevents from changing.
    pub waiting: Vec<HostId>,
    /// How long the wave must stay in service before the next one starts.
    pub soak: Duration,
}

/// Hosts that change concurrently.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Turn {
    pub hosts: Vec<TurnHost>,
    /// The total number of unavailable hosts during this turn (P1), including these.
    pub unavailable: u32,
}

/// One host of a [`Turn`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TurnHost {
    pub host: HostId,
    /// The host is already out of service, so it needs no budget.
    pub already_unavailable: bool,
    /// The host stays in service, because the new release starts beside the old one.
    pub beside: bool,
}

/// How the simulation ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The rollout ended with this outcome.
    Finished(Outcome),
    /// The rollout would wait indefinitely. The last holds give the reason.
    Held,
    /// The push would complete, but has too many turns to list.
    Truncated,
    /// The push is too large to simulate.
    Unknown,
}
