//! Requests to the forming driver.

use std::collections::BTreeSet;

use model::{
    ClusterId, HostId,
    forming::{RequestMessage, ResponseMessage},
};
use tokio::sync::oneshot;

use crate::{
    cluster::successor::Successor,
    membership::recovery::types::{Recovered, RecoveryError, RecoveryRequest},
};

pub(crate) enum FormingRequest {
    /// A question from another host.
    Question(RequestMessage, oneshot::Sender<ResponseMessage>),
    /// A host sent a Raft message for this cluster. Answered once the machine has handled it.
    RaftContact(ClusterId, HostId, oneshot::Sender<()>),
    /// A cluster was recovered. The reply says whether this host is in it or is switching to it.
    Successor(Successor, Option<oneshot::Sender<bool>>),
    /// An operator asks this agent to recover a lost cluster.
    Recover(Box<RecoveryRequest>, oneshot::Sender<Result<Recovered, RecoveryError>>),
    /// An operator asks to form the cluster without some hosts.
    Bootstrap(BTreeSet<HostId>, String, oneshot::Sender<Result<(), String>>),
}
