//! The agent's client for a keeper. It starts the keeper on demand, and retries if the keeper dies
//! during a request.
//!
//! Requests are fenced and idempotent, so a retry after a lost reply is safe.

use std::{
    ffi::OsString,
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{Fence, ServiceName};
use ports::{
    Fault, FaultKind, Supervisor,
    supervisor::{Launch, Observation, SupervisorError},
};
use tokio::{sync::Mutex, time::timeout};

use crate::protocol::{KeeperReply, KeeperRequest};

mod call;
pub(crate) mod replace;
pub(crate) mod spawn;

use call::CallError;

/// Timeout for a keeper's startup, and for requests that do not wait.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The duration of one long poll for changes.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone)]
pub struct Options {
    /// The keeper's directory, one per service: an absolute path of any length. Created if
    /// missing.
    pub dir: PathBuf,
    /// The command that starts a keeper, including the directory argument.
    pub keeper_command: Vec<OsString>,
    /// A fallback executable, run with the same arguments if the one in `keeper_command` is
    /// missing.
    pub fallback: Option<PathBuf>,
    /// The executable that `keeper_command` ultimately runs. A keeper that runs a different file,
    /// even one from the same path, is replaced at the next start of its service. `None`
    /// disables this check.
    pub program: Option<PathBuf>,
    /// The service's name, for error messages.
    pub service: ServiceName,
    /// The size limit of one attempt's log. A larger log is trimmed to half of the limit.
    pub log_limit_bytes: u64,
    /// The default open file limit of the keeper and its children. `None` inherits this process's
    /// limit.
    pub open_files: Option<u64>,
}

/// A client for the keeper of one service. Cheap to clone.
#[derive(Debug, Clone)]
pub struct KeeperClient {
    options: Arc<Options>,
    /// Prevents concurrent requests from spawning several keepers.
    starting: Arc<Mutex<()>>,
}

impl KeeperClient {
    /// Creates a client. The keeper is started by the first request.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options: Arc::new(options), starting: Arc::default() }
    }

    /// Stops the service and its migration regardless of their fences, and then the keeper. Meant
    /// for teardown; a later request starts a new, idle keeper.
    pub async fn shut_down(&self, grace: Duration) -> Result<(), SupervisorError> {
        match self
            .send("shut down", &KeeperRequest::Quit { grace }, grace + REQUEST_TIMEOUT)
            .await?
        {
            KeeperReply::Leaving => Ok(()),
            reply => Err(self.reply_error("shut down", reply)),
        }
    }

    /// Asks an idle keeper to exit. Fails with [`SupervisorError::Occupied`] while a process is
    /// running, because the next keeper could not get the exit code of an adopted process.
    pub async fn retire(&self) -> Result<(), SupervisorError> {
        match self.send("retire", &KeeperRequest::Retire, REQUEST_TIMEOUT).await? {
            KeeperReply::Leaving => Ok(()),
            reply => Err(self.reply_error("retire", reply)),
        }
    }

    async fn send_and_observe(
        &self,
        attempted: &str,
        request: &KeeperRequest,
        limit: Duration,
    ) -> Result<Observation, SupervisorError> {
        match self.send(attempted, request, limit).await? {
            KeeperReply::Observed(observation) => Ok(*observation),
            reply => Err(self.reply_error(attempted, reply)),
        }
    }

    /// Converts the reply to a start request. If an older keeper does not support the request, the
    /// fault has `kind`.
    fn start_result(
        &self,
        attempted: &str,
        reply: KeeperReply,
        kind: FaultKind,
    ) -> Result<Observation, SupervisorError> {
        match reply {
            KeeperReply::Observed(observation) => Ok(*observation),
            reply if reply.is_unknown() => {
                let problem = format!(
                    "the supervisor is from an earlier build and does not support this configuration; it is replaced at the next start of the service: deployinator restart {}",
                    self.options.service
                );
                Err(self.fault(
                    kind,
                    attempted,
                    io::Error::new(io::ErrorKind::Unsupported, problem),
                ))
            }
            reply => Err(self.reply_error(attempted, reply)),
        }
    }

    /// Sends a request, retrying for up to `limit`. Starts a keeper if none is running.
    async fn send(
        &self,
        attempted: &str,
        request: &KeeperRequest,
        limit: Duration,
    ) -> Result<KeeperReply, SupervisorError> {
        let deadline = Instant::now() + limit;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let source = match timeout(left, self.send_once(request)).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(CallError::Permanent(source))) => {
                    return Err(self.fault(FaultKind::Permanent, attempted, source));
                }
                Ok(Err(CallError::Transient(source))) => source,
                Err(_) => {
                    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"))
                }
            };
            if Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(self.fault(FaultKind::Transient, attempted, source));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Makes one attempt. A failure to spawn is not retried, because spawning has its own timeout
    /// and error message.
    async fn send_once(&self, request: &KeeperRequest) -> Result<KeeperReply, CallError> {
        let stream = match call::connect(&self.options.dir).await {
            Ok(stream) => stream,
            Err(_) => self.spawn().await.map_err(CallError::Permanent)?,
        };
        let (_, reply) = call::exchange(stream, request, self.options.log_limit_bytes).await?;
        Ok(reply)
    }

    fn fault(&self, kind: FaultKind, attempted: &str, source: io::Error) -> SupervisorError {
        Fault::new(
            kind,
            format!("{attempted} through the supervisor of {}", self.options.service),
            source,
        )
        .into()
    }

    fn reply_error(&self, attempted: &str, reply: KeeperReply) -> SupervisorError {
        match reply {
            KeeperReply::Stale { offered, newest } => SupervisorError::Stale { offered, newest },
            KeeperReply::Occupied { release, fence } => {
                SupervisorError::Occupied { release, fence }
            }
            KeeperReply::Exec { program, os_error, problem } => {
                let source = os_error
                    .map_or_else(|| io::Error::other(problem), io::Error::from_raw_os_error);
                SupervisorError::Exec { program, source }
            }
            KeeperReply::Fault { permanent, attempted, problem } => {
                let kind = if permanent { FaultKind::Permanent } else { FaultKind::Transient };
                self.fault(kind, &attempted, io::Error::other(problem))
            }
            KeeperReply::Observed(_) | KeeperReply::Tail(_) | KeeperReply::Leaving => self.fault(
                FaultKind::Permanent,
                attempted,
                io::Error::other("the reply belongs to a different request"),
            ),
        }
    }
}

#[ports::async_trait]
impl Supervisor for KeeperClient {
    async fn observe(&self) -> Result<Observation, SupervisorError> {
        self.send_and_observe("observe", &KeeperRequest::Observe, REQUEST_TIMEOUT).await
    }

    async fn changed(&self, seen: u64) -> Result<Observation, SupervisorError> {
        let request = KeeperRequest::Changed { seen, wait: LONG_POLL_TIMEOUT };
        loop {
            let observation = self
                .send_and_observe(
                    "wait for a change",
                    &request,
                    LONG_POLL_TIMEOUT + REQUEST_TIMEOUT,
                )
                .await?;
            if observation.change_count > seen {
                return Ok(observation);
            }
        }
    }

    async fn start(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        self.replace_keeper().await;
        let reply = self.send_start("start", &KeeperRequest::start(launch)).await?;
        // Transient: only a running migration can block the keeper's replacement, and it will
        // finish.
        self.start_result("start", reply, FaultKind::Transient)
    }

    async fn keep_running(
        &self,
        fence: Fence,
        auto_restart: bool,
    ) -> Result<Observation, SupervisorError> {
        self.send_and_observe(
            "keep running",
            &KeeperRequest::KeepRunning { fence, auto_restart },
            REQUEST_TIMEOUT,
        )
        .await
    }

    async fn stop(&self, fence: Fence, grace: Duration) -> Result<Observation, SupervisorError> {
        self.send_and_observe(
            "stop",
            &KeeperRequest::Stop { fence, grace },
            grace + REQUEST_TIMEOUT,
        )
        .await
    }

    async fn close_socket(&self) {
        if let Err(error) = self
            .send_and_observe("close the socket", &KeeperRequest::CloseSocket, REQUEST_TIMEOUT)
            .await
        {
            tracing::debug!(error = %ports::fault::Chain(&error), "the activation socket stays open for now");
        }
    }

    async fn rescue(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        self.send_and_observe(
            "start",
            &KeeperRequest::Rescue(Box::new(launch.clone())),
            REQUEST_TIMEOUT,
        )
        .await
    }

    async fn migrate(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        if !launch.options.is_plain() {
            self.replace_keeper().await;
        }
        let reply = self.send_start("migrate", &KeeperRequest::migrate(launch)).await?;
        // Permanent: the running service blocks the keeper's replacement until it is stopped.
        self.start_result("migrate", reply, FaultKind::Permanent)
    }

    async fn stop_migration(
        &self,
        fence: Fence,
        grace: Duration,
    ) -> Result<Observation, SupervisorError> {
        self.send_and_observe(
            "stop the migration",
            &KeeperRequest::StopMigration { fence, grace },
            grace + REQUEST_TIMEOUT,
        )
        .await
    }

    async fn tail(
        &self,
        fence: Fence,
        migration: bool,
        limit: usize,
    ) -> Result<String, SupervisorError> {
        match self
            .send("read the log", &KeeperRequest::Tail { fence, migration, limit }, REQUEST_TIMEOUT)
            .await?
        {
            KeeperReply::Tail(text) => Ok(text),
            reply => Err(self.reply_error("read the log", reply)),
        }
    }
}
