//! The agent from start to stop.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use config::Settings;
use futures_util::FutureExt as _;
use model::forming::Record;
use supervisor::cgroup::{Delegation, NoCgroups};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use uuid::Uuid;

use crate::{
    adapters::{AdapterError, Adapters},
    cluster::{
        connections::Connections,
        forming::{Driver, FormingError, request::FormingRequest},
        peers::Peers,
    },
    configuration::Configuration,
    context::{AgentHandle, Context},
    grpc::{
        self, Backend, HandshakeLimits, ListenError, Reception, StatusCache,
        listener::stream_limits::StreamLimits,
    },
    leader::Leadership,
    startup::{
        preflight,
        state_dir::{StateDir, StateError},
    },
    tasks::Tasks,
    trust::certificates::{self, CertificateReload, SecurityError},
};
use host::{masking::ServiceMasks, rescue, state_file, store::HostStore, wiring::HostContext};

/// How long callers may still get their answers once the agent stops.
const LAST_ANSWERS: Duration = Duration::from_millis(500);

/// Why an agent ended other than by being asked to.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// The address cannot be used.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// This host's certificate cannot be used.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The release store cannot be used.
    #[error("open the release store")]
    Store(#[source] ports::Fault),
    /// What the configuration asks for outside of this host cannot be used.
    #[error(transparent)]
    Outside(#[from] AdapterError),
    /// The cluster could not be formed or joined.
    #[error(transparent)]
    Forming(#[from] FormingError),
    /// What was agreed about forming cannot be read.
    #[error("remember what was agreed about forming the cluster")]
    Record(#[from] host::state_file::FileError),
    /// The gRPC server failed.
    #[error("serve")]
    Serve(#[from] tonic::transport::Error),
    /// Something that the agent cannot go on without failed.
    #[error("{0}")]
    Failed(String),
}

/// How an agent ended that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    /// It was asked to.
    Asked,
    /// Its host has gone over to another cluster: it is to begin again, from what is on its disk.
    BeginAgain {
        /// The limit of open files that this run was given, where it raised its own.
        open_files: Option<u64>,
    },
}

/// Runs the agent until `asked` says so. The services that it started run on (P8).
///
/// # Errors
/// See [`RunError`].
pub(crate) async fn run(
    configuration: Configuration,
    asked: impl Future<Output = ()>,
) -> Result<Ended, RunError> {
    let settings = configuration.settings();
    for warning in preflight::warnings(&settings) {
        warn!("{warning}");
    }
    let open_files = grpc::raise_open_files();
    let state = Arc::new(StateDir::open(&settings.agent.state_dir, &settings.agent.host)?);
    let result = serve(&configuration, state.clone(), open_files, asked).await;
    if result.is_err() {
        rescue_services(&configuration.settings(), &state, open_files).await;
    }
    result
}

/// A service that ran before a reboot must not stay down because the agent cannot run.
async fn rescue_services(settings: &Settings, state: &StateDir, open_files: Option<u64>) {
    let has_secrets = settings.services.values().any(|service| !service.secrets.is_empty());
    let adapters = if has_secrets { Adapters::open(settings).await } else { Ok(Adapters::default()) };
    let opened = adapters
        .map_err(RunError::from)
        .and_then(|adapters| Ok((open_store(settings, state, &adapters)?, adapters)));
    match opened {
        Ok((store, adapters)) => {
            let (secrets, cgroups, masks) = (adapters.secrets(), &cgroups(), &ServiceMasks::default());
            rescue::start_stopped(&HostContext {
                settings,
                store: &store,
                secrets,
                cgroups,
                open_files,
                masks,
            })
            .await;
        }
        Err(error) => warn!(error = %ports::fault::Chain(&error), "services that are down cannot be started"),
    }
}

fn open_store(
    settings: &Settings,
    state: &StateDir,
    adapters: &Adapters,
) -> Result<Arc<HostStore>, RunError> {
    let store = HostStore::open(settings, state.releases(), &state.nix(), adapters.origin(settings));
    store.map(Arc::new).map_err(RunError::Store)
}

fn cgroups() -> Result<Delegation, NoCgroups> {
    Delegation::find().and_then(|found| found.enable().map(|()| found))
}

async fn serve(
    configuration: &Configuration,
    state: Arc<StateDir>,
    open_files: Option<u64>,
    asked: impl Future<Output = ()>,
) -> Result<Ended, RunError> {
    let settings = configuration.settings();
    let listener = grpc::bind(settings.agent.listen)?;
    let socket = state.socket();
    let local = grpc::bind_local(&socket);
    if let Err(error) = &local {
        warn!(%error, socket = %socket.display(), "people on this host cannot ask without a certificate");
    }
    let local = local.ok();
    let (failed, mut failure) = watch::channel(None);
    let stop = CancellationToken::new();
    let (requests, requested) = mpsc::channel(64);
    let ends = Ends { failed, stop: stop.clone(), requests: requests.clone() };
    let context = context(configuration.clone(), state, open_files, ends).await?;
    let credentials = context.trust.as_ref().map(|trust| trust.credentials.clone());
    if let Some(credentials) = &credentials {
        tokio::spawn(context.tasks.repeat(CertificateReload::new(credentials.clone())));
    }
    let reception = Reception {
        credentials,
        configuration: configuration.clone(),
        peers: context.peers.clone(),
        strangers: HandshakeLimits::default(),
        leadership: context.leadership.clone(),
    };
    let handle = AgentHandle::new(context);
    let (driver, forming) = Driver::open(handle.clone(), requested)?;
    driver.resume().await?;
    let backend = Backend { handle: handle.clone(), requests, forming, status_cache: StatusCache::default() };
    info!(host = %settings.agent.host, listen = %settings.agent.listen, "the agent runs");

    let closing = CancellationToken::new();
    let mut asked = pin!(asked);
    let mut server = tokio::spawn(grpc::serve(listener, local, backend, reception, closing.clone()));
    let result = tokio::select! {
        () = &mut asked => Ok(Ended::Asked),
        ended = driver.run() => ended.map(|()| Ended::BeginAgain { open_files }).map_err(RunError::from),
        ended = &mut server => Err(match ended {
            Ok(Err(error)) => RunError::from(error),
            ended => RunError::Failed(format!("the gRPC server ended: {ended:?}")),
        }),
        _ = failure.wait_for(Option::is_some) => Err(RunError::Failed("a service's host machine ended".into())),
    };
    let reason = failure.borrow().clone();
    let result = reason.map_or(result, |reason| Err(RunError::Failed(reason)));
    if let Err(error) = &result {
        error!(error = %ports::fault::Chain(error), "the agent ends");
    }
    stop.cancel();
    // Leadership is handed over while this agent still answers its peers.
    handle.shutdown().await;
    closing.cancel();
    // What was asked is answered; streams to watchers end only when they are cut.
    if !server.is_finished() && timeout(LAST_ANSWERS, &mut server).await.is_err() {
        server.abort();
    }
    let result = match result {
        Ok(ended) => Ok(last_word(ended, asked)),
        failed => failed,
    };
    match &result {
        Ok(Ended::BeginAgain { .. }) => info!("begins again; the services run on"),
        _ => info!("stopped; the services run on"),
    }
    result
}

/// Whoever asks an agent to stop while it goes over to another cluster is heard: it does not begin again.
fn last_word(ended: Ended, asked: Pin<&mut impl Future<Output = ()>>) -> Ended {
    match ended {
        Ended::BeginAgain { .. } if asked.now_or_never().is_some() => Ended::Asked,
        ended => ended,
    }
}

/// What ends the agent, or has it begin again.
struct Ends {
    failed: watch::Sender<Option<String>>,
    stop: CancellationToken,
    requests: mpsc::Sender<FormingRequest>,
}

async fn context(
    configuration: Configuration,
    state: Arc<StateDir>,
    open_files: Option<u64>,
    ends: Ends,
) -> Result<Context, RunError> {
    let (Ends { failed, stop, requests }, settings) = (ends, configuration.settings());
    let adapters = Adapters::open(&settings).await?;
    let inventory = adapters.inventory(&configuration);
    let trust = certificates::open(&configuration, &state, adapters.identity(&settings, &inventory))?;
    let record: Record = state_file::read(&state.forming())?.unwrap_or_default();
    let store = open_store(&settings, &state, &adapters)?;
    let peers = Peers::open(state.peers());
    let credentials = trust.as_ref().map(|trust| trust.credentials.clone());
    let connections =
        Connections::of(settings.agent.listen.ip(), certificates::connector(credentials, &settings));
    let cgroups = cgroups();
    match &cgroups {
        Ok(found) => info!(below = %found.base().display(), "each service gets a cgroup"),
        Err(error) => info!(%error, "services get no cgroups"),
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
        masks: ServiceMasks::default(),
        open_files,
        predecessors: record.predecessors,
        requests,
        stop,
        failed,
    })
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn an_agent_that_is_asked_to_stop_while_it_goes_over_does_not_begin_again() {
        let over = Ended::BeginAgain { open_files: None };
        let (ask, mut asked) = oneshot::channel::<()>();
        let mut stop = pin!(async {
            let _ = (&mut asked).await;
        });
        assert_eq!(last_word(over, stop.as_mut()), over);
        ask.send(()).unwrap();
        assert_eq!(last_word(over, stop.as_mut()), Ended::Asked);
        assert_eq!(last_word(Ended::Asked, stop.as_mut()), Ended::Asked, "it is not asked again");
    }
}
