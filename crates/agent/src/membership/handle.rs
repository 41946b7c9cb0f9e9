//! The agent's state in a cluster, and the handle through which request handlers reach it.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use model::{ClusterId, Revision, fleet::Fleet, forming::Succession};
use raft::PeerService;
use tokio::{
    sync::{OnceCell, watch},
    task::JoinSet,
};
use tonic::Status;

use crate::{
    cluster::{link::Link, successor::Successor},
    context::Context,
    distribution::Distribution,
    services::{RunningServices, Services},
};

/// How long a stopping agent waits for jobs that are starting.
const JOB_START_GRACE: Duration = Duration::from_secs(5);

/// The parts of the agent that exist once it is in a cluster.
pub(crate) struct Membership {
    pub(crate) context: Arc<Context>,
    pub(crate) link: Link,
    pub(crate) distribution: Arc<Distribution>,
    pub(crate) services: watch::Receiver<RunningServices>,
    pub(crate) runners: Services,
    /// Serves incoming Raft messages.
    pub(crate) peer: PeerService<Fleet>,
    /// The revision of this host's enrolment, once the fleet has accepted it.
    pub(crate) enrolled: watch::Receiver<Option<Revision>>,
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

    /// Returns the membership, calling `start` if there is none yet. Only one `start` runs at a
    /// time.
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
        // Let jobs finish starting. The fleet permits each start only once, so a restarted agent
        // could not retry it.
        self.context.job_starts.close();
        let _ = tokio::time::timeout(JOB_START_GRACE, self.context.job_starts.wait()).await;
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
        let group = self.link.member_addresses();
        if group.is_empty() { self.link.peers().members().into_iter().collect() } else { group }
    }

    /// The error for a call from another cluster. If this cluster replaced the caller's, the error
    /// names the successor.
    pub(crate) fn refuse_other_cluster(&self, theirs: &str) -> Status {
        let ours = self.link.cluster();
        let succession = self.succession();
        if !succession.predecessors.iter().any(|cluster| cluster.as_str() == theirs) {
            return Status::permission_denied(format!(
                "this agent belongs to cluster {ours}, not {theirs}"
            ));
        }
        let mut refusal =
            Status::permission_denied(format!("cluster {theirs} was rebuilt as {ours}"));
        Successor { succession, members: self.members() }.attach_to(&mut refusal);
        refusal
    }
}
