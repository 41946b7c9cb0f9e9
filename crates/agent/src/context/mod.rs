//! The agent's shared state, which exists from startup.

pub(crate) mod stream_limits;
pub(crate) mod witnesses;

use std::{collections::BTreeMap, sync::Arc};

use config::Settings;
use model::{ClusterId, ServiceName, host::Sighting};
use ports::Inventory;
use supervisor::cgroup::{CgroupError, Delegation};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{stream_limits::StreamLimits, witnesses::Witnesses};
use crate::{
    adapters::Adapters,
    cluster::{
        connections::Connections, leadership::Leadership, peers::Peers, successor::SuccessorHandler,
    },
    configuration::Configuration,
    state_dir::StateDir,
    tasks::Tasks,
    trust::keys::Trust,
};
use host::{masking::ServiceMasks, store::HostStore, system::Suspensions};

/// The parts of the agent that do not depend on a cluster.
pub(crate) struct Context {
    /// The settings at startup. Read services, people and the host list from `configuration`, as
    /// they can be reloaded.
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
    pub(crate) cgroups: Result<Delegation, CgroupError>,
    pub(crate) stream_limits: StreamLimits,
    /// Lets the state machine for system updates suspend the services' state machines.
    pub(crate) suspensions: Suspensions,
    /// The services whose data has moved away, while this host has no leader.
    pub(crate) moved_data: watch::Sender<std::collections::BTreeSet<model::ServiceName>>,
    /// The status of the state machine for system updates; `None` without `[system]`.
    pub(crate) system_status: watch::Sender<Option<Sighting>>,
    /// A warning for `status`, set while this host is being terminated and holds the last copy of
    /// some data.
    pub(crate) termination_notice: watch::Sender<Option<String>>,
    pub(crate) witnesses: Witnesses,
    /// Secret values to mask in all output.
    pub(crate) masks: ServiceMasks,
    /// Identifies this run of the agent in its proposals.
    pub(crate) proposer: String,
    /// The open-files limit that the agent was started with. Child processes get this limit.
    pub(crate) open_files: Option<u64>,
    /// The predecessors of this agent's cluster, as recorded on disk at startup.
    pub(crate) predecessors: Vec<ClusterId>,
    /// Notifies the task that forms and joins clusters when another cluster has replaced this one.
    pub(crate) on_successor: SuccessorHandler,
    /// The jobs that have asked to start, and have no keeper yet.
    pub(crate) job_starts: TaskTracker,
    /// The services whose data is being saved or restored, and whether they must stay stopped.
    pub(crate) transfers: watch::Sender<BTreeMap<ServiceName, bool>>,
    /// Cancelled to shut the agent down.
    pub(crate) stop: CancellationToken,
    /// Set to the error message on a fatal failure.
    pub(crate) failed: watch::Sender<Option<String>>,
}
