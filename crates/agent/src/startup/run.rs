//! Wires the agent together, runs it and shuts it down.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use model::forming::Record;
use supervisor::cgroup::{CgroupError, Delegation};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use uuid::Uuid;

use crate::{
    adapters::{AdapterError, Adapters},
    cluster::{connections::Connections, leadership::Leadership, peers::Peers},
    configuration::{Configuration, features},
    context::{Context, stream_limits::StreamLimits},
    grpc::{self, Acceptor, Backend, HandshakeLimits, ListenError, StatusCache},
    membership::{
        forming::{Driver, FormingError, request::FormingRequest},
        handle::AgentHandle,
    },
    metrics,
    services::disk_space::DiskReserve,
    startup::{preflight, standalone},
    state_dir::{StateDir, StateError},
    tasks::Tasks,
    trust::certificates::{self, CertificateReload, SecurityError},
};
use host::{masking::ServiceMasks, state_file, store::HostStore};

/// Time for calls in progress to finish at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// A failure that stops the agent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error(transparent)]
    Refused(#[from] features::Unsupported),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error("open the release store")]
    Store(#[source] ports::Fault),
    #[error(transparent)]
    Adapter(#[from] AdapterError),
    #[error(transparent)]
    Forming(#[from] FormingError),
    #[error("read the cluster formation record")]
    Record(#[from] host::state_file::FileError),
    #[error("run the gRPC server")]
    Serve(#[from] tonic::transport::Error),
    /// An essential task failed.
    #[error("{0}")]
    Failed(String),
}

/// The outcome of a run that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A signal stopped the agent.
    Stopped,
    /// The host switched to another cluster, so the agent must restart from its stored state.
    Restart {
        /// The original open-files limit, if this run raised it.
        open_files: Option<u64>,
    },
}

/// Runs the agent until `shutdown` completes. Its services keep running (P8 in
/// docs/ARCHITECTURE.md).
pub(crate) async fn run(
    configuration: Configuration,
    reloads: BoxFuture<'static, ()>,
    shutdown: impl Future<Output = ()>,
) -> Result<Outcome, RunError> {
    let settings = configuration.settings();
    for warning in preflight::warnings(&settings, &Delegation::find()) {
        warn!("{warning}");
    }
    let open_files = grpc::raise_open_files();
    let state = Arc::new(StateDir::open(&settings.agent.state_dir, &settings.agent.host)?);
    let result = serve(&configuration, state.clone(), open_files, reloads, shutdown).await;
    if result.is_err() {
        standalone::rescue(&configuration, &state, open_files).await;
    }
    result
}

pub(super) fn open_store(
    configuration: &Configuration,
    state: &StateDir,
    adapters: &Adapters,
) -> Result<Arc<HostStore>, RunError> {
    let store = HostStore::open(
        &configuration.settings(),
        state.releases(),
        &state.nix(),
        adapters.origin(configuration),
    );
    store.map(Arc::new).map_err(RunError::Store)
}

pub(super) fn cgroups() -> Result<Delegation, CgroupError> {
    Delegation::find().and_then(|delegation| delegation.enable().map(|()| delegation))
}

async fn serve(
    configuration: &Configuration,
    state: Arc<StateDir>,
    open_files: Option<u64>,
    reloads: BoxFuture<'static, ()>,
    shutdown: impl Future<Output = ()>,
) -> Result<Outcome, RunError> {
    let settings = configuration.settings();
    // Checked after the state directory is open, so that `run` can still start stopped services if
    // the check fails.
    features::check_settings(&settings)?;
    let listener = grpc::bind(settings.agent.listen)?;
    let socket = state.socket();
    let local = atomicfile::reserve::retry(&socket, || grpc::bind_local(&socket));
    if let Err(error) = &local {
        warn!(%error, socket = %socket.display(), "cannot listen on the local socket; local users need a certificate");
    }
    let local = local.ok();
    let (failed, mut failure) = watch::channel(None);
    let stop = CancellationToken::new();
    let (requests, request_receiver) = mpsc::channel(64);
    let controls = Controls { failed, stop: stop.clone(), requests: requests.clone() };
    let context = context(configuration.clone(), state, open_files, controls).await?;
    context.tasks.spawn("configuration reload", reloads);
    tokio::spawn(context.tasks.repeat(DiskReserve { state_dir: settings.agent.state_dir.clone() }));
    let credentials = context.trust.as_ref().map(|trust| trust.credentials.clone());
    if let Some(credentials) = &credentials {
        tokio::spawn(context.tasks.repeat(CertificateReload::new(credentials.clone())));
    }
    let acceptor = Acceptor {
        credentials,
        configuration: configuration.clone(),
        peers: context.peers.clone(),
        handshake_limits: HandshakeLimits::default(),
        leadership: context.leadership.clone(),
    };
    let handle = AgentHandle::new(context);
    metrics::start(&handle);
    let (driver, forming) = Driver::open(handle.clone(), request_receiver)?;
    driver.resume().await?;
    let backend =
        Backend { handle: handle.clone(), requests, forming, status_cache: StatusCache::default() };
    info!(host = %settings.agent.host, listen = %settings.agent.listen, "agent started");

    let closing = CancellationToken::new();
    let mut shutdown = pin!(shutdown);
    let mut server = tokio::spawn(grpc::serve(listener, local, backend, acceptor, closing.clone()));
    let result = tokio::select! {
        () = &mut shutdown => Ok(Outcome::Stopped),
        outcome = driver.run() => outcome.map(|()| Outcome::Restart { open_files }).map_err(RunError::from),
        outcome = &mut server => Err(match outcome {
            Ok(Err(error)) => RunError::from(error),
            outcome => RunError::Failed(format!("the gRPC server stopped: {outcome:?}")),
        }),
        _ = failure.wait_for(Option::is_some) => Err(RunError::Failed("a service's state machine stopped".into())),
    };
    let reason = failure.borrow().clone();
    let result = reason.map_or(result, |reason| Err(RunError::Failed(reason)));
    if let Err(error) = &result {
        error!(error = %ports::fault::Chain(error), "stopping after a fatal error");
    }
    stop.cancel();
    // Hand over leadership while this agent still answers its peers.
    handle.shutdown().await;
    closing.cancel();
    // Let calls in progress finish. Watch streams never end by themselves, so they are aborted.
    if !server.is_finished() && timeout(SHUTDOWN_GRACE, &mut server).await.is_err() {
        server.abort();
    }
    let result = match result {
        Ok(outcome) => Ok(final_outcome(outcome, shutdown)),
        failed => failed,
    };
    match &result {
        Ok(Outcome::Restart { .. }) => info!("agent restarting; services keep running"),
        _ => info!("agent stopped; services keep running"),
    }
    result
}

/// A stop request that arrives during a cluster switch overrides the restart.
fn final_outcome(outcome: Outcome, shutdown: Pin<&mut impl Future<Output = ()>>) -> Outcome {
    match outcome {
        Outcome::Restart { .. } if shutdown.now_or_never().is_some() => Outcome::Stopped,
        outcome => outcome,
    }
}

/// Channels through which tasks stop or restart the agent.
struct Controls {
    failed: watch::Sender<Option<String>>,
    stop: CancellationToken,
    requests: mpsc::Sender<FormingRequest>,
}

async fn context(
    configuration: Configuration,
    state: Arc<StateDir>,
    open_files: Option<u64>,
    controls: Controls,
) -> Result<Context, RunError> {
    let Controls { failed, stop, requests } = controls;
    let settings = configuration.settings();
    let adapters = Adapters::open(&settings).await?;
    let inventory = adapters.inventory(&configuration);
    let trust =
        certificates::open(&configuration, &state, adapters.identity(&settings, &inventory))?;
    let record: Record = state_file::read(&state.forming())?.unwrap_or_default();
    let store = open_store(&configuration, &state, &adapters)?;
    let peers = Peers::open(state.peers());
    let credentials = trust.as_ref().map(|trust| trust.credentials.clone());
    let connections = Connections::new(
        settings.agent.listen.ip(),
        certificates::connector(credentials, &settings),
    );
    let cgroups = cgroups();
    match &cgroups {
        Ok(delegation) => {
            info!(below = %delegation.base().display(), "each service runs in its own cgroup");
        }
        Err(error) => info!(%error, "services run without cgroups"),
    }
    Ok(Context {
        cgroups,
        trust,
        proposer: format!("{}/{}", settings.agent.host, Uuid::new_v4().simple()),
        state,
        inventory,
        adapters,
        tasks: Tasks::new(failed.clone()),
        settings,
        configuration,
        peers,
        connections,
        leadership: Leadership::default(),
        store,
        stream_limits: StreamLimits::default(),
        job_starts: Default::default(),
        transfers: Default::default(),
        suspensions: Default::default(),
        moved_data: Default::default(),
        system_status: Default::default(),
        termination_notice: Default::default(),
        witnesses: Default::default(),
        masks: ServiceMasks::default(),
        open_files,
        predecessors: record.predecessors,
        on_successor: Arc::new(move |successor| {
            // The request may be dropped if the queue is full: the next refused call or
            // announcement reports the successor again.
            let _ = requests.try_send(FormingRequest::Successor(successor, None));
        }),
        stop,
        failed,
    })
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn stop_request_during_a_cluster_switch_overrides_the_restart() {
        let restart = Outcome::Restart { open_files: None };
        let (request_stop, mut shutdown) = oneshot::channel::<()>();
        let mut stop = pin!(async {
            let _ = (&mut shutdown).await;
        });
        assert_eq!(final_outcome(restart, stop.as_mut()), restart);
        request_stop.send(()).unwrap();
        assert_eq!(final_outcome(restart, stop.as_mut()), Outcome::Stopped);
        assert_eq!(
            final_outcome(Outcome::Stopped, stop.as_mut()),
            Outcome::Stopped,
            "a completed future is not polled again"
        );
    }
}
