//! The reasons for which a rollout waits for an operator.

use serde::{Deserialize, Serialize};

use crate::HostId;

/// The phases that can be halted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Halting {
    /// Nothing was touched yet.
    Staging,
    /// The migration's end is unknown.
    Migrating,
    /// The fleet is mixed.
    Rolling,
}

/// Why a rollout is halted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Halt {
    /// A host's checks reject a system release. No host has changed.
    #[error("{host} refuses this system: {reason}")]
    WrongSystem {
        /// The host.
        host: HostId,
        /// The failed check.
        reason: String,
    },
    /// A host was lost during its system change, could not go back, or failed for an unknown cause.
    #[error("the system change failed on {host}: {reason}")]
    Trial {
        /// The host.
        host: HostId,
        /// The failure.
        reason: String,
    },
    /// An alarm has fired during the rollout.
    #[error("alarm {alarm} fired")]
    Alarm {
        /// Its name.
        alarm: String,
    },
    /// The backup has vetoed the migration.
    #[error("before_migrate failed on {host}: {reason}")]
    BackupFailed {
        /// The host.
        host: HostId,
        /// How it failed.
        reason: String,
    },
    /// It has failed after a migration that the previous release may not survive.
    #[error("{cause}; the previous release was not started, because the migration may have broken it")]
    NoWayBack {
        /// The failure.
        cause: String,
    },
    /// It could not be staged on these hosts in time.
    #[error("not staged in time on {}", hosts_and_reasons(.hosts))]
    NotStaged {
        /// Which, and why.
        hosts: Vec<(HostId, String)>,
    },
    /// The result of the migration is unknown.
    #[error("the result of the migration on {host} is unknown")]
    MigrationUnknown {
        /// Where it was started.
        host: HostId,
    },
    /// A host failed, and the policy says pause.
    #[error("failed on {host}, and on_failure is pause")]
    Failed {
        /// Where.
        host: HostId,
    },
    /// A host went back for reasons outside the release: again and again, or in a trial of its second port.
    #[error("{host} rolled back{}: {reason}", how_often(*times))]
    SetBack {
        /// Which.
        host: HostId,
        /// How often.
        times: u32,
        /// Why it did so last.
        reason: String,
    },
}

fn how_often(times: u32) -> String {
    if times == 1 {
        String::new()
    } else {
        format!(" {times} times in a row because of infrastructure failures, most recently")
    }
}

fn hosts_and_reasons(hosts: &[(HostId, String)]) -> String {
    hosts.iter().map(|(host, why)| format!("{host} ({why})")).collect::<Vec<_>>().join(", ")
}
