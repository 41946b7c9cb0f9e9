//! What an agent is made of, and what it has once it is in a cluster: its Raft node and its way to the fleet.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};

use config::Settings;
use model::{ClusterId, fleet::Fleet, forming::Succession};
use raft::PeerService;
use supervisor::cgroup::{Delegation, NoCgroups};
use tokio::{
    sync::{OnceCell, mpsc, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    channels::Channels,
    configuration::Configuration,
    forming::request::FormingRequest,
    keys::Trust,
    leader::Leadership,
    link::Link,
    masks::ServiceMasks,
    members::Members,
    outside::{Aws, Inventories},
    recovery::successor::Successor,
    state::StateDir,
    stores::Stores,
    stream_limits::StreamLimits,
};

/// What an agent is made of before it is in a cluster.
pub struct Parts {
    /// The settings that it started with. Services, people and the list of hosts are to be taken from `configuration`.
    pub settings: Arc<Settings>,
    /// Its configuration, with reloads.
    pub configuration: Configuration,
    /// Its state directory.
    pub state: Arc<StateDir>,
    /// Who should be there.
    pub inventory: Arc<Inventories>,
    /// Its way to AWS, where it needs one.
    pub aws: Option<Aws>,
    /// Its TLS, where it has that.
    pub trust: Option<Trust>,
    /// Other agents.
    pub members: Members,
    /// Connections to them.
    pub channels: Channels,
    /// What is known while this agent leads.
    pub leadership: Leadership,
    /// Where releases are kept.
    pub store: Arc<Stores>,
    /// Where cgroups of services are made, or why there are none.
    pub cgroups: Result<Delegation, NoCgroups>,
    /// Room for streams.
    pub stream_limits: StreamLimits,
    /// The secret values that no output may contain.
    pub masks: ServiceMasks,
    /// This run of the agent.
    pub proposer: String,
    /// The limit of open files that this run was given: what it starts has that one.
    pub open_files: Option<u64>,
    /// The clusters that the one this agent was last in was rebuilt from, as it wrote down.
    pub predecessors: Vec<ClusterId>,
    /// What is asked of the forming machine.
    pub requests: mpsc::Sender<FormingRequest>,
    /// Ends everything.
    pub stop: CancellationToken,
    /// Called when something failed that the agent cannot go on without.
    pub failed: watch::Sender<Option<String>>,
}

/// What an agent has once it is in a cluster.
pub struct Core {
    /// Its way to the fleet.
    pub link: Link,
    /// The Raft node's answering side.
    pub peer: PeerService<Fleet>,
    /// Whether the fleet knows this host.
    pub enrolled: watch::Receiver<bool>,
    /// The clusters that this one was rebuilt from, as this host learned when it went over.
    pub predecessors: Vec<ClusterId>,
    /// Everything that it runs.
    pub tasks: Mutex<Option<JoinHandle<()>>>,
}

/// The core, once there is one.
#[derive(Clone)]
pub struct Cell {
    parts: Arc<Parts>,
    core: Arc<OnceCell<Arc<Core>>>,
}

impl Cell {
    /// Without a core yet.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self { parts: Arc::new(parts), core: Arc::new(OnceCell::new()) }
    }

    /// What it is made of.
    #[must_use]
    pub fn parts(&self) -> &Parts {
        &self.parts
    }

    /// The same, for a task of its own.
    #[must_use]
    pub fn shared(&self) -> &Arc<Parts> {
        &self.parts
    }

    /// The core, if the agent is in a cluster.
    #[must_use]
    pub fn get(&self) -> Option<Arc<Core>> {
        self.core.get().cloned()
    }

    /// The core. Where there is none yet it is started, once at a time.
    ///
    /// # Errors
    /// As that says.
    pub async fn get_or_start<E>(
        &self,
        start: impl AsyncFnOnce() -> Result<Core, E>,
    ) -> Result<Arc<Core>, E> {
        let started = self.core.get_or_try_init(|| async { start().await.map(Arc::new) });
        Ok(started.await?.clone())
    }

    /// Hands leadership over and ends what was started. Services run on.
    pub async fn shutdown(&self) {
        let Some(core) = self.get() else { return };
        core.link.node().shutdown().await;
        let tasks = core.tasks.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(tasks) = tasks {
            // The tasks are owned by their watcher and end with it.
            tasks.abort();
            let _ = tasks.await;
        }
    }
}

impl Core {
    /// The cluster, and those that it was rebuilt from: as the replica has it, or as this host learned when it went over.
    #[must_use]
    pub fn succession(&self) -> Succession {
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
    #[must_use]
    pub fn members(&self) -> Vec<SocketAddr> {
        let group = self.link.group();
        if group.is_empty() { self.link.members().members().into_iter().collect() } else { group }
    }

    /// The answer to an agent of another cluster.
    #[must_use]
    pub fn refuse_other_cluster(&self, theirs: &str) -> Status {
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
