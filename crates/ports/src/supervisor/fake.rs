//! An in-memory supervisor for tests. It passes the same contract test as the real one, and
//! supports fault injection.
//!
//! It has no clock: programs act at once, and a stop never needs its grace period.

mod state;

use std::{
    collections::BTreeMap,
    future::poll_fn,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
    time::Duration,
};

use model::{Fence, ReleaseId};

use self::state::{Service, State, accept_fence};
use super::{ExecOptions, Exit, Launch, Observation, Readiness, Supervisor, SupervisorError};
use crate::{Fault, FaultKind};

/// The scripted behaviour of a program.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Program {
    /// The program runs until it is stopped.
    #[default]
    Runs,
    /// The program writes output and exits.
    Exits { exit: Exit, output: String },
    /// The program cannot be started, because the file does not exist.
    Missing,
}

/// An in-memory supervisor. Clones share their state, as two agents share one keeper.
#[derive(Debug, Clone, Default)]
pub struct FakeSupervisor {
    state: Arc<Mutex<State>>,
}

impl FakeSupervisor {
    /// Creates a supervisor with no processes and no failures. Programs run until stopped by
    /// default.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the behaviour of the program at `path`.
    pub fn script(&self, path: impl Into<PathBuf>, program: Program) {
        self.lock().programs.insert(path.into(), program);
    }

    /// Makes the next `count` calls fail without effect.
    pub fn fail(&self, count: u32) {
        self.lock().failures = count;
    }

    /// Makes the next `count` calls take effect but lose their responses.
    pub fn lose_answers(&self, count: u32) {
        self.lock().lost_answers = count;
    }

    /// Makes the service exit unexpectedly. Has no effect if it is not running.
    pub fn exit(&self, exit: Exit) {
        let mut state = self.lock();
        if let Some(service) = state.service.as_mut().filter(|service| service.run.is_ok()) {
            service.run = Err(exit);
            state.notify_change();
            state.restart();
        }
    }

    /// Simulates a readiness and status notification from the service. Has no effect unless it runs
    /// with [`Readiness::Notify`].
    pub fn notify(&self, ready: bool, status: Option<&str>) {
        let mut state = self.lock();
        let notifies = |service: &&mut Service| {
            service.run.is_ok() && service.launch.options.readiness == Readiness::Notify
        };
        if let Some(service) = state.service.as_mut().filter(notifies) {
            (service.ready, service.status) = (ready, status.map(str::to_owned));
            state.notify_change();
        }
    }

    /// Makes the running migration exit. Has no effect if there is none.
    pub fn end_migration(&self, exit: Exit) {
        self.lock().end_migration(exit);
    }

    /// Simulates a reboot: nothing runs, and the result of a running migration is unknown.
    pub fn reboot(&self) {
        let mut state = self.lock();
        state.service = None;
        state.end_migration(Exit::Unknown);
        state.notify_change();
    }

    /// Every start of `bin/serve` that a caller requested, excluding restarts.
    #[must_use]
    pub fn started(&self) -> Vec<Launch> {
        self.lock().started.clone()
    }

    /// Every start of `bin/migrate`.
    #[must_use]
    pub fn migrated(&self) -> Vec<Launch> {
        self.lock().migrated.clone()
    }

    /// The current observation. Never fails.
    #[must_use]
    pub fn observation(&self) -> Observation {
        self.lock().observation()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Performs one call, with any scripted failure or lost response.
    fn call<T>(
        &self,
        attempted: &str,
        operation: impl FnOnce(&mut State) -> Result<T, SupervisorError>,
    ) -> Result<T, SupervisorError> {
        let mut state = self.lock();
        if state.failures > 0 {
            state.failures -= 1;
            return Err(fault(attempted, "scripted failure"));
        }
        let result = operation(&mut state);
        if state.lost_answers > 0 {
            state.lost_answers -= 1;
            return Err(fault(attempted, "scripted loss of the answer"));
        }
        result
    }
}

fn fault(attempted: &str, source: &str) -> SupervisorError {
    Fault::new(FaultKind::Transient, attempted, source).into()
}

/// Returns at most the last `limit` bytes of `text`, starting at a line boundary.
fn tail_lines(text: &str, limit: usize) -> &str {
    if text.len() <= limit {
        return text;
    }
    let cut = text.len() - limit;
    let line = text
        .bytes()
        .enumerate()
        .skip(cut - 1)
        .find(|&(_, byte)| byte == b'\n')
        .map(|(at, _)| at + 1);
    match line {
        Some(line) if line < text.len() => &text[line..],
        _ => &text[text.ceil_char_boundary(cut)..],
    }
}

const SIGTERM: i32 = 15;

#[async_trait::async_trait]
impl Supervisor for FakeSupervisor {
    async fn close_socket(&self) {}

    async fn rescue(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        self.start(launch).await?;
        self.keep_running(launch.fence, true).await
    }

    async fn observe(&self) -> Result<Observation, SupervisorError> {
        self.call("observe", |state| Ok(state.observation()))
    }

    async fn changed(&self, seen: u64) -> Result<Observation, SupervisorError> {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.change_count <= seen && state.failures == 0 {
                state.waiting.push(context.waker().clone());
                return Poll::Pending;
            }
            drop(state);
            Poll::Ready(self.call("wait for a change", |state| Ok(state.observation())))
        })
        .await
    }

    async fn start(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        self.call("start", |state| state.start(launch))
    }

    async fn keep_running(
        &self,
        fence: Fence,
        auto_restart: bool,
    ) -> Result<Observation, SupervisorError> {
        self.call("keep running", |state| {
            accept_fence(&mut state.fence, fence)?;
            if let Some(service) = &mut state.service {
                service.auto_restart = auto_restart;
                state.restart();
            }
            Ok(state.observation())
        })
    }

    async fn stop(&self, fence: Fence, _grace: Duration) -> Result<Observation, SupervisorError> {
        self.call("stop", |state| {
            accept_fence(&mut state.fence, fence)?;
            if state.service.take().is_some() {
                state.notify_change();
            }
            Ok(state.observation())
        })
    }

    async fn migrate(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        self.call("migrate", |state| state.migrate(launch))
    }

    async fn stop_migration(
        &self,
        fence: Fence,
        _grace: Duration,
    ) -> Result<Observation, SupervisorError> {
        self.call("stop the migration", |state| {
            accept_fence(&mut state.migration_fence, fence)?;
            state.end_migration(Exit::Signal(SIGTERM));
            Ok(state.observation())
        })
    }

    async fn tail(
        &self,
        fence: Fence,
        migration: bool,
        limit: usize,
    ) -> Result<String, SupervisorError> {
        self.call("read the log", |state| {
            Ok(state
                .outputs
                .get(&(migration, fence))
                .map_or("", |text| tail_lines(text, limit))
                .to_owned())
        })
    }
}

/// A launch of `program` in `/` with an empty environment, for tests that need no other options.
#[must_use]
pub fn launch(fence: Fence, release: ReleaseId, program: &Path) -> Launch {
    Launch {
        fence,
        release,
        program: program.to_owned(),
        environment: BTreeMap::new(),
        working_directory: PathBuf::from("/"),
        options: ExecOptions::default(),
    }
}
