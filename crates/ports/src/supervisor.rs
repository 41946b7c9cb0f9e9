//! What runs `bin/serve` and `bin/migrate` so that they outlive the agent.

use std::{future::Future, path::PathBuf, time::Duration};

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
pub trait Supervisor: Send + Sync + 'static {
    /// What runs now. Starts the keeper when there is none, adopting what an earlier one left.
    fn observe(&self) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// Waits until the count of changes is above `seen`, then observes.
    fn changed(&self, seen: u64) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// Starts `bin/serve`. The same release and fence as what already runs: answers with that. Refused as
    /// [`SupervisorError::Occupied`] while another one runs. It is not kept running until the caller says so.
    fn start(&self, launch: &Launch) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// Whether the keeper starts the service again, after a pause, when it ends unasked: also when it has ended already.
    /// Nothing was started, or it was stopped: no effect.
    fn keep_running(
        &self,
        fence: Fence,
        keep: bool,
    ) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// The [signal](StopSignal) that it was started with, `grace`, then SIGKILL, each to all its processes; returns when it is
    /// gone. No process: done already.
    fn stop(
        &self,
        fence: Fence,
        grace: Duration,
    ) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// Closes the held socket, if there is one. A running process keeps its own copy.
    fn close_socket(&self) -> impl Future<Output = ()> + Send;
    /// Starts `bin/serve` and keeps it running, even if nothing can be written. It does nothing if there is a process already.
    fn rescue(&self, launch: &Launch) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// Starts `bin/migrate` unless this grant's record says that it was started before; then answers with what is
    /// known of it. A newer grant may start it again. Refused as [`SupervisorError::Occupied`] while another one runs.
    fn migrate(&self, launch: &Launch) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// SIGTERM, `grace`, then SIGKILL to a running migration; returns when it is gone.
    fn stop_migration(
        &self,
        fence: Fence,
        grace: Duration,
    ) -> impl Future<Output = Result<Observation, SupervisorError>> + Send;
    /// The end of what the service (`migration` = false) or the migration wrote under `fence`, at most `limit` bytes,
    /// cut at the start of a line.
    fn tail(
        &self,
        fence: Fence,
        migration: bool,
        limit: usize,
    ) -> impl Future<Output = Result<String, SupervisorError>> + Send;
}
