//! P14: no release runs below its database's schema floor.
//!
//! Services that share a database are *partners*. Each has a copy of the [`Database`] and of the
//! migration results, and every change is written to all copies in the same log entry.

mod contract;
mod downtime;
mod fitness;
mod floor;
mod history;
mod kept;
pub(super) mod migration;
mod obstacles;
mod recovery;
mod restore;
mod revert_path;
mod sharing;
pub(super) mod state;
mod tasks;

use serde::{Deserialize, Serialize};

pub(super) use self::sharing::per_host_refusal;
pub use self::{
    contract::Contract,
    downtime::Downtime,
    history::{BACKUPS_KEPT, Backup, History, Program, Unfinished},
    obstacles::Obstacle,
    revert_path::{Recovery, Restore, RevertPath},
    tasks::Task,
};
use crate::{ReleaseId, ServiceName};

/// The state of a service's database.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Database {
    /// The other services that share this database.
    pub partners: Vec<ServiceName>,
    pub floor: Floor,
    /// The highest generation whose `bin/contract` has succeeded.
    pub contracted: u32,
    /// The last output line of the last successful `before_migrate`.
    pub last_backup: Option<String>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub history: History,
}

/// The oldest schema generation that may run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Floor {
    pub generation: u32,
    /// The release whose migration or contract raised the floor, or `None` if an operator set the
    /// floor.
    pub raised_by: Option<ReleaseId>,
    /// The backup taken just before the floor was raised.
    pub backup: Option<String>,
}
