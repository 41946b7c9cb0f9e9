//! The agent's shared state: [`Context`] exists from startup, [`Membership`] once the agent is in a cluster.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};

use config::Settings;
use model::{ClusterId, fleet::Fleet, forming::Succession, host::Sighting};
use ports::Inventory;
use raft::PeerService;
use supervisor::cgroup::{Delegation, NoCgroups};
use tokio::{
    sync::{OnceCell, mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    adapters::Adapters,
    cluster::{
        connections::Connections, forming::request::FormingRequest, link::Link, peers::Peers,
        recovery::successor::Successor,
    },
    configuration::Configuration,
    distribution::Distribution,
    grpc::listener::stream_limits::StreamLimits,
    leader::Leadership,
    services::RunningServices,
    startup::state_dir::StateDir,
    system::witness::Witnesses,
    tasks::Tasks,
    trust::keys::Trust,
};
use host::{masking::ServiceMasks, store::HostStore, system::Suspensions};

/// The parts of the agent that do not depend on a cluster.
pub(crate) struct Context {
    /// The settings at startup. Read services, people and the host list from `configuration`, as they can be reloaded.
    pub(crate) settings: Arc<Settings>,
    /// The current configuration, including reloads.
    pub(crate) configuration: Configuration,
    pub(crate) state: Arc<StateDir>,
    /// Lists the hosts that belong to the fleet.
    pub(crate) inventory: Arc<dyn Inventory>,
    /// Builds the other adapters.
    pub(crate) adapters: Adapters,
    /// Runs the background tasks.
    pub(crate) tasks: Tasks,
    /// Credentials and keys; `None` without TLS.
    pub(crate) trust: Option<Trust>,
    pub(crate) peers: Peers,
    pub(crate) connections: Connections,
    pub(crate) leadership: Leadership,
    /// This host's release store.
    pub(crate) store: Arc<HostStore>,
    /// The parent cgroup for services, or the reason cgroups are unavailable.
    pub(crate) cgroups: Result<Delegation, NoCgroups>,
    pub(crate) stream_limits: StreamLimits,
    /// Connects the system machine to the services' machines.
    pub(crate) suspensions: Suspensions,
    /// The system machine's status; `None` without `[system]`.
    pub(crate) system_status: watch::Sender<Option<Sighting>>,
    pub(crate) witnesses: Witnesses,
    /// Secret values to mask in all output.
    pub(crate) masks: ServiceMasks,
    /// Identifies this run of the agent in its proposals.
    pub(crate) proposer: String,
    /// The open-files limit that the agent was started with. Child processes get this limit.
    pub(crate) open_files: Option<u64>,
    /// The predecessors of this agent's cluster, as recorded on disk at startup.
    pub(crate) predecessors: Vec<ClusterId>,
    /// Sends requests to the forming driver.
    pub(crate) requests: mpsc::Sender<FormingRequest>,
    /// Cancelled to shut the agent down.
    pub(crate) stop: CancellationToken,
    /// Set to the error message on a fatal failure.
    pub(crate) failed: watch::Sender<Option<String>>,
}

/// The parts of the agent that exist once it is in a cluster.
pub(crate) struct Membership {
    pub(crate) link: Link,
    pub(crate) distribution: Arc<Distribution>,
    pub(crate) services: watch::Receiver<RunningServices>,
    /// Serves incoming Raft messages.
    pub(crate) peer: PeerService<Fleet>,
    /// Whether the fleet has accepted this host's enrolment.
    pub(crate) enrolled: watch::Receiver<bool>,
    /// The clusters that this one was rebuilt from, as recorded when this host switched to it.
    pub(crate) predecessors: Vec<ClusterId>,
    /// The background tasks that belong to this membership.
    pub(crate) tasks: Mutex<JoinSet<()>>,
}

/// A shared handle to the [`Context`] and, once the agent is in a cluster, the [`Membership`].
#[derive(Clone)]
pub(crate) struct AgentHandle {
    context: Arc<Context>,
    membership: Arc<OnceCell<Arc<Membership>>>,
}

impl AgentHandle {
    pub(crate) fn new(context: Context) -> Self {
        Self { context: Arc::new(context), membership: Arc::new(OnceCell::new()) }
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// The context as an `Arc`, for spawned tasks.
    pub(crate) fn shared(&self) -> &Arc<Context> {
        &self.context
    }

    /// The membership, if the agent is in a cluster.
    pub(crate) fn get(&self) -> Option<Arc<Membership>> {
        self.membership.get().cloned()
    }

    /// Returns the membership, calling `start` if there is none yet. Only one `start` runs at a time.
    pub(crate) async fn get_or_start<E>(
        &self,
        start: impl AsyncFnOnce() -> Result<Membership, E>,
    ) -> Result<Arc<Membership>, E> {
        let started = self.membership.get_or_try_init(|| async { start().await.map(Arc::new) });
        Ok(started.await?.clone())
    }

    /// Transfers leadership and aborts the membership's tasks. Services keep running.
    pub(crate) async fn shutdown(&self) {
        let Some(membership) = self.get() else { return };
        membership.link.node().shutdown().await;
        membership.tasks.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
    }
}

impl Membership {
    /// The cluster and its predecessors, from both the replica and this host's own record.
    pub(crate) fn succession(&self) -> Succession {
        let mut predecessors = self.predecessors.clone();
        let fleet = self.link.node().state().borrow().clone();
        for known in &fleet.predecessors {
            if !predecessors.contains(&known.cluster) {
                predecessors.push(known.cluster.clone());
            }
        }
        Succession { cluster: self.link.cluster().clone(), predecessors }
    }

    /// The addresses of the cluster's members, including this agent if it is one.
    pub(crate) fn members(&self) -> Vec<SocketAddr> {
        let group = self.link.group();
        if group.is_empty() { self.link.peers().members().into_iter().collect() } else { group }
    }

    /// The error for a call from another cluster. If this cluster replaced the caller's, the error names the successor.
    pub(crate) fn refuse_other_cluster(&self, theirs: &str) -> Status {
        let ours = self.link.cluster();
        let succession = self.succession();
        if !succession.predecessors.iter().any(|cluster| cluster.as_str() == theirs) {
            return Status::permission_denied(format!("this agent belongs to cluster {ours}, not {theirs}"));
        }
        let mut refusal = Status::permission_denied(format!("cluster {theirs} was rebuilt as {ours}"));
        Successor { succession, members: self.members() }.mark(&mut refusal);
        refusal
    }
}
