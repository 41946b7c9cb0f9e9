//! What the services answer from.

use tokio::sync::mpsc;

use super::public::status_cache::StatusCache;
use crate::{
    cluster::forming::{Holds, request::FormingRequest},
    context::AgentHandle,
};

/// What the services need.
#[derive(Clone)]
pub(crate) struct Backend {
    /// The core, once there is one.
    pub(crate) handle: AgentHandle,
    /// The forming machine.
    pub(crate) requests: mpsc::Sender<FormingRequest>,
    /// What keeps the cluster from forming.
    pub(crate) forming: Holds,
    /// What those who watch are shown.
    pub(crate) status_cache: StatusCache,
}
