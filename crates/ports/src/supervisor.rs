//! What runs `bin/serve` and `bin/migrate` so that they outlive the agent.

use std::{path::PathBuf, time::Duration};

use async_trait::async_trait;
use model::{Fence, ReleaseId};

use crate::Fault;

pub mod fake;
mod launch;

pub use fake::FakeSupervisor;
pub use launch::{Account, EnvironmentFile, ExecOptions, KillMode, Launch, Limits, Readiness, StopSignal};
pub use model::host::{Exit, MigrationRun, Observation, Process};

/// Longest status that a service can give itself, in bytes; what is longer is cut.
pub const STATUS_LIMIT_BYTES: usize = 256;

/// Why the supervisor did not do it.
#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    /// The fence is older than the newest seen. Final: the grant is no longer ours.
    #[error("fence {offered} is older than {newest}")]
    Stale {
        /// What was offered.
        offered: Fence,
        /// The newest seen.
        newest: Fence,
    },
    /// Something else runs. The caller stops it first.
    #[error("{release} runs under fence {fence}")]
    Occupied {
        /// The release that runs.
        release: ReleaseId,
        /// The grant it was started under.
        fence: Fence,
    },
    /// The program could not be started at all (missing, not executable, no such interpreter).
    #[error("start {program}")]
    Exec {
        /// The program.
        program: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The keeper could not be reached or did not answer.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// Runs one service, and its migrations, so that they outlive the caller.
///
/// The service and its migrations are two locks, so each has its own newest fence. Whatever carries an older one is
/// refused as [`SupervisorError::Stale`]; equal is welcome, so that a caller may ask again.
#[async_trait]
pub trait Supervisor: Send + Sync + 'static {
    /// What runs now. Starts the keeper when there is none, adopting what an earlier one left.
    async fn observe(&self) -> Result<Observation, SupervisorError>;
    /// Waits until the count of changes is above `seen`, then observes.
    async fn changed(&self, seen: u64) -> Result<Observation, SupervisorError>;
    /// Starts `bin/serve`. The same release and fence as what already runs: answers with that. Refused as
    /// [`SupervisorError::Occupied`] while another one runs. It is not kept running until the caller says so.
    async fn start(&self, launch: &Launch) -> Result<Observation, SupervisorError>;
    /// Whether the keeper starts the service again, after a pause, when it ends unasked: also when it has ended already.
    /// Nothing was started, or it was stopped: no effect.
    async fn keep_running(&self, fence: Fence, keep: bool) -> Result<Observation, SupervisorError>;
    /// The [signal](StopSignal) that it was started with, `grace`, then SIGKILL, each to all its processes; returns when it is
    /// gone. No process: done already.
    async fn stop(&self, fence: Fence, grace: Duration) -> Result<Observation, SupervisorError>;
    /// Closes the held socket, if there is one. A running process keeps its own copy.
    async fn close_socket(&self);
    /// Starts `bin/serve` and keeps it running, even if nothing can be written. It does nothing if there is a process already.
    async fn rescue(&self, launch: &Launch) -> Result<Observation, SupervisorError>;
    /// Starts `bin/migrate` unless this grant's record says that it was started before; then answers with what is
    /// known of it. A newer grant may start it again. Refused as [`SupervisorError::Occupied`] while another one runs.
    async fn migrate(&self, launch: &Launch) -> Result<Observation, SupervisorError>;
    /// SIGTERM, `grace`, then SIGKILL to a running migration; returns when it is gone.
    async fn stop_migration(&self, fence: Fence, grace: Duration) -> Result<Observation, SupervisorError>;
    /// The end of what the service (`migration` = false) or the migration wrote under `fence`, at most `limit` bytes,
    /// cut at the start of a line.
    async fn tail(&self, fence: Fence, migration: bool, limit: usize) -> Result<String, SupervisorError>;
}
