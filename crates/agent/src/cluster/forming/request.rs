//! What is asked of the forming machine from outside.

use std::collections::BTreeSet;

use model::{
    ClusterId, HostId,
    forming::{Answer, Ask},
};
use tokio::sync::oneshot;

use crate::cluster::recovery::{
    successor::Successor,
    types::{FoundError, Founded, Founding},
};

/// What is asked of the forming machine from outside.
pub(crate) enum FormingRequest {
    /// Another host asks.
    Asked(Ask, oneshot::Sender<Answer>),
    /// A Raft message of a cluster came from a host; answered once the machine has dealt with it.
    Contacted(ClusterId, HostId, oneshot::Sender<()>),
    /// A cluster was rebuilt; answered with whether this host is in it, or goes over.
    Succeeded(Successor, Option<oneshot::Sender<bool>>),
    /// An operator has this agent rebuild a lost cluster.
    Found(Box<Founding>, oneshot::Sender<Result<Founded, FoundError>>),
    /// An operator asks to go on without some hosts.
    Bootstrap(BTreeSet<HostId>, String, oneshot::Sender<Result<(), String>>),
}
