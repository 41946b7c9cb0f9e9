//! The supervisor, which runs `bin/serve` and `bin/migrate` so that they outlive the agent.

use std::{path::PathBuf, time::Duration};

use async_trait::async_trait;
use model::{Fence, ReleaseId};

use crate::Fault;

pub mod fake;
mod launch;

pub use fake::FakeSupervisor;
pub use launch::{
    Account, Container, EnvironmentFile, ExecOptions, KillMode, Launch, Limits, Mount, Readiness,
    StopSignal,
};
pub use model::host::{Exit, MigrationRun, Observation, Process};

/// The longest status that a service can report, in bytes. A longer one is truncated.
pub const STATUS_LIMIT_BYTES: usize = 256;

/// Why a call to the supervisor failed.
#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    /// The fence is older than the newest seen. This is final: the grant has been superseded.
    #[error("fence {offered} is older than {newest}")]
    Stale {
        /// The caller's fence.
        offered: Fence,
        /// The newest fence seen.
        newest: Fence,
    },
    /// Another process is running. The caller must stop it first.
    #[error("{release} runs under fence {fence}")]
    Occupied {
        /// The release that runs.
        release: ReleaseId,
        /// The fence under which the process was started.
        fence: Fence,
    },
    /// The program could not be started at all (missing, not executable, no such interpreter).
    #[error("start {program}")]
    Exec { program: PathBuf, source: std::io::Error },
    /// The keeper could not be reached or did not answer.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// Runs one service, and its migrations, so that they outlive the caller.
///
/// The service and its migrations have separate locks, so each has its own newest fence. A call
/// with an older fence fails with [`SupervisorError::Stale`]. An equal fence is accepted, so that
/// callers can retry.
#[async_trait]
pub trait Supervisor: Send + Sync + 'static {
    /// Returns the current state. Starts a keeper if there is none, which adopts the processes of
    /// an earlier one.
    async fn observe(&self) -> Result<Observation, SupervisorError>;
    /// Waits until the change counter exceeds `seen`, then observes.
    async fn changed(&self, seen: u64) -> Result<Observation, SupervisorError>;
    /// Starts `bin/serve`. If the same release already runs under the same fence, returns its
    /// state. Fails with [`SupervisorError::Occupied`] while another one runs. The process is
    /// not restarted until [`Self::keep_running`] asks for that.
    async fn start(&self, launch: &Launch) -> Result<Observation, SupervisorError>;
    /// Sets whether the keeper restarts the service, after a delay, when it exits unexpectedly or
    /// has already done so. Has no effect if the service was never started, or was stopped.
    async fn keep_running(
        &self,
        fence: Fence,
        auto_restart: bool,
    ) -> Result<Observation, SupervisorError>;
    /// Sends the launch's [stop signal](StopSignal), waits up to `grace`, then sends SIGKILL to all
    /// its processes. [`KillMode`] selects which processes get the stop signal. Returns when
    /// the service is gone, or at once if it has no process.
    async fn stop(&self, fence: Fence, grace: Duration) -> Result<Observation, SupervisorError>;
    /// Closes the listening socket that the keeper holds, if any. A running process keeps its own
    /// descriptor.
    async fn close_socket(&self);
    /// Starts `bin/serve` and keeps it running, even if nothing can be written to disk. Does
    /// nothing if there is already a process.
    async fn rescue(&self, launch: &Launch) -> Result<Observation, SupervisorError>;
    /// Starts `bin/migrate`. If it was already started under this grant, returns its recorded state
    /// instead; a newer grant may start it again. Fails with [`SupervisorError::Occupied`]
    /// while another migration runs.
    async fn migrate(&self, launch: &Launch) -> Result<Observation, SupervisorError>;
    /// Sends SIGTERM to a running migration, waits up to `grace`, then sends SIGKILL. Returns when
    /// it is gone.
    async fn stop_migration(
        &self,
        fence: Fence,
        grace: Duration,
    ) -> Result<Observation, SupervisorError>;
    /// The last output of the service, or of the migration if `migration` is true, under `fence`.
    /// At most `limit` bytes, cut at the start of a line.
    async fn tail(
        &self,
        fence: Fence,
        migration: bool,
        limit: usize,
    ) -> Result<String, SupervisorError>;
}
