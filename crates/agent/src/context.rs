//! What an agent is made of, and what it has once it is in a cluster: its Raft node and its way to the fleet.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};

use config::Settings;
use model::{ClusterId, fleet::Fleet, forming::Succession};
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
    grpc::listener::stream_limits::StreamLimits,
    leader::Leadership,
    startup::state_dir::StateDir,
    tasks::Tasks,
    trust::keys::Trust,
};
use host::{masking::ServiceMasks, store::HostStore};

/// What an agent is made of before it is in a cluster.
pub(crate) struct Context {
    /// The settings that it started with. Services, people and the list of hosts are to be taken from `configuration`.
    pub(crate) settings: Arc<Settings>,
    /// Its configuration, with reloads.
    pub(crate) configuration: Configuration,
    /// Its state directory.
    pub(crate) state: Arc<StateDir>,
    /// Who should be there.
    pub(crate) inventory: Arc<dyn Inventory>,
    /// Builds the other adapters.
    pub(crate) adapters: Adapters,
    /// Runs its background tasks.
    pub(crate) tasks: Tasks,
    /// Its TLS, where it has that.
    pub(crate) trust: Option<Trust>,
    /// Other agents.
    pub(crate) peers: Peers,
    /// Connections to them.
    pub(crate) connections: Connections,
    /// What is known while this agent leads.
    pub(crate) leadership: Leadership,
    /// Where releases are kept.
    pub(crate) store: Arc<HostStore>,
    /// Where cgroups of services are made, or why there are none.
    pub(crate) cgroups: Result<Delegation, NoCgroups>,
    /// Room for streams.
    pub(crate) stream_limits: StreamLimits,
    /// The secret values that no output may contain.
    pub(crate) masks: ServiceMasks,
    /// This run of the agent.
    pub(crate) proposer: String,
    /// The limit of open files that this run was given: what it starts has that one.
    pub(crate) open_files: Option<u64>,
    /// The clusters that the one this agent was last in was rebuilt from, as it wrote down.
    pub(crate) predecessors: Vec<ClusterId>,
    /// What is asked of the forming machine.
    pub(crate) requests: mpsc::Sender<FormingRequest>,
    /// Ends everything.
    pub(crate) stop: CancellationToken,
    /// Called when something failed that the agent cannot go on without.
    pub(crate) failed: watch::Sender<Option<String>>,
}

/// What an agent has once it is in a cluster.
pub(crate) struct Membership {
    /// Its way to the fleet.
    pub(crate) link: Link,
    /// The Raft node's answering side.
    pub(crate) peer: PeerService<Fleet>,
    /// Whether the fleet knows this host.
    pub(crate) enrolled: watch::Receiver<bool>,
    /// The clusters that this one was rebuilt from, as this host learned when it went over.
    pub(crate) predecessors: Vec<ClusterId>,
    /// Everything that it runs.
    pub(crate) tasks: Mutex<JoinSet<()>>,
}

/// The core, once there is one.
#[derive(Clone)]
pub(crate) struct AgentHandle {
    context: Arc<Context>,
    membership: Arc<OnceCell<Arc<Membership>>>,
}

impl AgentHandle {
    /// Without a core yet.
    pub(crate) fn new(context: Context) -> Self {
        Self { context: Arc::new(context), membership: Arc::new(OnceCell::new()) }
    }

    /// What it is made of.
    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// The same, for a task of its own.
    pub(crate) fn shared(&self) -> &Arc<Context> {
        &self.context
    }

    /// The core, if the agent is in a cluster.
    pub(crate) fn get(&self) -> Option<Arc<Membership>> {
        self.membership.get().cloned()
    }

    /// The core. Where there is none yet it is started, once at a time.
    ///
    /// # Errors
    /// As that says.
    pub(crate) async fn get_or_start<E>(
        &self,
        start: impl AsyncFnOnce() -> Result<Membership, E>,
    ) -> Result<Arc<Membership>, E> {
        let started = self.membership.get_or_try_init(|| async { start().await.map(Arc::new) });
        Ok(started.await?.clone())
    }

    /// Hands leadership over and ends what was started. Services run on.
    pub(crate) async fn shutdown(&self) {
        let Some(membership) = self.get() else { return };
        membership.link.node().shutdown().await;
        membership.tasks.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
    }
}

impl Membership {
    /// The cluster, and those that it was rebuilt from: as the replica has it, or as this host learned when it went over.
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

    /// The addresses of the group's members, this agent's among them if it is one.
    pub(crate) fn members(&self) -> Vec<SocketAddr> {
        let group = self.link.group();
        if group.is_empty() { self.link.peers().members().into_iter().collect() } else { group }
    }

    /// The answer to an agent of another cluster.
    pub(crate) fn refuse_other_cluster(&self, theirs: &str) -> Status {
        let ours = self.link.cluster();
        let succession = self.succession();
        if !succession.predecessors.iter().any(|cluster| cluster.as_str() == theirs) {
            return Status::permission_denied(format!("this agent is of cluster {ours}, not of {theirs}"));
        }
        let mut refusal = Status::permission_denied(format!("cluster {theirs} was rebuilt as {ours}"));
        Successor { succession, members: self.members() }.mark(&mut refusal);
        refusal
    }
}
