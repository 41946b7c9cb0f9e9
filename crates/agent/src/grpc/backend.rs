//! State shared by the gRPC services.

use tokio::sync::mpsc;

use super::public::status_cache::StatusCache;
use crate::membership::{
    forming::{FormingHolds, request::FormingRequest},
    handle::AgentHandle,
};

/// The gRPC services' access to the rest of the agent.
#[derive(Clone)]
pub(crate) struct Backend {
    /// The agent's `Context`, and its `Membership` once it is in a cluster.
    pub(crate) handle: AgentHandle,
    /// Requests to the forming state machine.
    pub(crate) requests: mpsc::Sender<FormingRequest>,
    /// The reasons that the cluster has not formed yet.
    pub(crate) forming: FormingHolds,
    /// Service status, shared by all watchers.
    pub(crate) status_cache: StatusCache,
}
