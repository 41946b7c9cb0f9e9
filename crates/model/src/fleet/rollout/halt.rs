//! The reasons for which a rollout waits for an operator.

use serde::{Deserialize, Serialize};

use crate::HostId;

/// The phases that can be halted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HaltedPhase {
    /// No host has changed yet.
    Staging,
    /// The migration's result is unknown, or its backup failed.
    Migrating,
    /// Hosts may be running different releases.
    Rolling,
}

/// Why a rollout is halted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Halt {
    /// A host's checks reject a system release. No host has changed.
    #[error("{host} refuses this system: {reason}")]
    WrongSystem {
        host: HostId,
        /// The failed check.
        reason: String,
    },
    /// A host was lost during its system change, could not revert, or failed for an unknown cause.
    #[error("the system change failed on {host}: {reason}")]
    Trial { host: HostId, reason: String },
    /// An alarm has fired during the rollout.
    #[error("alarm {alarm} fired")]
    Alarm { alarm: String },
    /// The backup failed, so the migration did not start.
    #[error("before_migrate failed on {host}: {reason}")]
    BackupFailed { host: HostId, reason: String },
    /// The rollout failed after a migration that may have broken the previous release.
    #[error(
        "{cause}; the previous release was not started, because the migration may have broken it"
    )]
    #[serde(rename = "no_way_back")]
    NoRevertPath { cause: String },
    /// Staging timed out.
    #[error("not staged in time on {}", hosts_and_reasons(.hosts))]
    NotStaged {
        /// Each affected host, with its error.
        hosts: Vec<(HostId, String)>,
    },
    #[error("the result of the migration on {host} is unknown")]
    MigrationUnknown { host: HostId },
    /// A host failed, and `on_failure` is `pause`.
    #[error("failed on {host}, and on_failure is pause")]
    Failed { host: HostId },
    /// A host reverted repeatedly because of infrastructure failures, or once in a trial of its
    /// second port.
    #[error("{host} rolled back{}: {reason}", repeat_suffix(*times))]
    #[serde(rename = "set_back")]
    Setback {
        host: HostId,
        times: u32,
        /// The reason for the last revert.
        reason: String,
    },
}

fn repeat_suffix(times: u32) -> String {
    if times == 1 {
        String::new()
    } else {
        format!(" {times} times in a row because of infrastructure failures, most recently")
    }
}

fn hosts_and_reasons(hosts: &[(HostId, String)]) -> String {
    hosts.iter().map(|(host, why)| format!("{host} ({why})")).collect::<Vec<_>>().join(", ")
}
