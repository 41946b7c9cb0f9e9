//! The replicated state of migrations.

mod lock;
mod outcome;
mod resolve;
mod retry;
mod rollout_phase;

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Release, Revision,
    fleet::{Floor, Task},
    policy::MigratePer,
};

/// The migration records of one release. The first grant fixes `per`, even if the policy changes
/// later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Migrations {
    /// Whether the migration runs once per fleet or once per host.
    pub per: MigratePer,
    /// For `per = fleet`.
    pub fleet: MigrationState,
    /// For `per = host`.
    pub hosts: BTreeMap<HostId, MigrationState>,
    /// The release's schema generation.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub generation: u32,
    /// Whether `schema set` has ever reset this record.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub undone: bool,
    /// The revision of the last result, which tells whether a backup contains it. Recorded from
    /// fleet level 4 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub ended: Revision,
}

impl Migrations {
    /// A record in which no migration has run yet.
    #[must_use]
    pub fn for_release(release: &Release, per: MigratePer) -> Self {
        Self {
            per,
            fleet: MigrationState::Never,
            hosts: BTreeMap::new(),
            generation: release.generation(),
            undone: false,
            ended: Revision::default(),
        }
    }

    /// The state that applies to this host.
    #[must_use]
    pub fn state_for(&self, host: &HostId) -> &MigrationState {
        match self.per {
            MigratePer::Fleet => &self.fleet,
            MigratePer::Host => self.hosts.get(host).unwrap_or(&MigrationState::Never),
        }
    }

    /// Sets the state that applies to this host.
    pub fn set(&mut self, host: &HostId, state: MigrationState) {
        match self.per {
            MigratePer::Fleet => self.fleet = state,
            MigratePer::Host => drop(self.hosts.insert(host.clone(), state)),
        }
    }

    /// Discards the output of failed migrations, but keeps their reasons. Migrations with an
    /// unknown result keep their output.
    pub fn discard_output(&mut self) {
        for state in std::iter::once(&mut self.fleet).chain(self.hosts.values_mut()) {
            if let MigrationState::Failed { tail, .. } = state {
                *tail = "".into();
            }
        }
    }

    /// Every state, with the host for `per = host`.
    pub fn states(&self) -> impl Iterator<Item = (Option<&HostId>, &MigrationState)> {
        let fleet = (self.per == MigratePer::Fleet).then_some((None, &self.fleet));
        fleet.into_iter().chain(self.hosts.iter().map(|(host, state)| (Some(host), state)))
    }
}

/// The state of one migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationState {
    /// Not started.
    Never,
    /// The release has no migration.
    NotNeeded,
    /// A host holds the migration lock.
    Running {
        host: HostId,
        /// Whether the holder has reported the start.
        started: bool,
    },
    /// Exited with code 0, or resolved as succeeded by an operator.
    Succeeded,
    /// Exited unsuccessfully, or resolved as failed by an operator.
    Failed {
        reason: String,
        /// The tail of the program's output.
        tail: Arc<str>,
    },
    /// The migration may have run, but its result was not observed. An operator must resolve it.
    Unknown {
        host: HostId,
        reason: String,
        /// The tail of the output, if available.
        tail: Arc<str>,
    },
}

impl MigrationState {
    /// P3: whether a host may start the release.
    #[must_use]
    pub fn allows_start(&self) -> bool {
        matches!(self, Self::NotNeeded | Self::Succeeded)
    }

    /// The stable name used in replies and output.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::NotNeeded => "not needed",
            Self::Running { .. } => "running",
            Self::Succeeded => "succeeded",
            Self::Failed { .. } => "failed",
            Self::Unknown { .. } => "unknown",
        }
    }
}

impl fmt::Display for MigrationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

/// Permission for one host to run a service's migration, contract or backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationLock {
    pub host: HostId,
    pub fence: Fence,
    pub release: Release,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub task: Task,
    /// Whether the holder's `before_migrate` has just succeeded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backed_up: bool,
    /// The floor to return to if the program is not started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor_before: Option<Floor>,
}

/// An operator's decision on a migration whose result is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The migration was fully applied.
    Succeeded,
    /// The migration failed, and the release is quarantined.
    Failed,
    /// The migration may run again.
    Retry,
}
