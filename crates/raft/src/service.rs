//! The server side of peer RPCs: validates each envelope, and passes its message to openraft.

use std::sync::Weak;

use api::v1::{
    PeerRequest, PeerResponse,
    peer_server::{Peer, PeerServer},
};
use openraft::{Snapshot, async_runtime::watch::WatchReceiver as _};
use serde::Serialize;
use tonic::{Request, Response, Status};

use crate::{
    Machine,
    node::Inner,
    parts::{PartError, TransferInfo},
    types::{LogId, SnapshotMeta, Vote},
    wire::{
        Append, AppendAnswer, InstallSnapshot, Message, PartTaken, PreVote, RequestVote, SnapshotAnswer,
        SnapshotPart, TransferLeader, TransferRefused, VERSION, VoteAnswer,
    },
};

/// Serves a node's peer RPCs.
pub struct PeerService<M: Machine> {
    /// Weak, so that a server which still runs does not keep a stopped node in memory.
    node: Weak<Inner<M>>,
}

impl<M: Machine> PeerService<M> {
    pub(crate) fn new(node: Weak<Inner<M>>) -> Self {
        Self { node }
    }

    pub(crate) fn server(node: Weak<Inner<M>>) -> PeerServer<Self> {
        PeerServer::new(Self::new(node))
            .max_decoding_message_size(api::PEER_LIMIT_BYTES)
            .max_encoding_message_size(api::PEER_LIMIT_BYTES)
    }
}

#[tonic::async_trait]
impl<M: Machine> Peer for PeerService<M> {
    async fn exchange(&self, request: Request<PeerRequest>) -> Result<Response<PeerResponse>, Status> {
        let node = self.node.upgrade().ok_or_else(|| Status::unavailable("this node has stopped"))?;
        let request = request.into_inner();
        check_envelope(&node, &request)?;
        let payload = dispatch(&node, request).await?;
        Ok(Response::new(PeerResponse { payload }))
    }
}

/// Rejects a request with the wrong version, cluster or recipient.
fn check_envelope<M: Machine>(node: &Inner<M>, request: &PeerRequest) -> Result<(), Status> {
    let (me, cluster) = (&node.node, &node.cluster);
    let PeerRequest { version, cluster: theirs, from, to, .. } = request;
    if *version != VERSION {
        return Err(Status::failed_precondition(format!(
            "node {from} sent an envelope of version {version}, node {me} knows version {VERSION} only"
        )));
    }
    if theirs != cluster.as_str() {
        return Err(Status::failed_precondition(format!(
            "node {from} is of cluster {theirs}, node {me} is of cluster {cluster}"
        )));
    }
    if to != me.as_str() {
        return Err(Status::failed_precondition(format!("node {from} called node {to}, this is node {me}")));
    }
    Ok(())
}

async fn dispatch<M: Machine>(node: &Inner<M>, request: PeerRequest) -> Result<Vec<u8>, Status> {
    let raft = &node.raft;
    match request.kind.as_str() {
        Append::<M::Command>::KIND => {
            let append = read::<Append<M::Command>>(&request)?.into();
            let taken = raft.append_entries(append).await.map_err(|error| stopped(node, &error))?;
            let taken = AppendAnswer::from(taken);
            // A message from a stale leader does not count as contact.
            if !matches!(taken, AppendAnswer::HigherVote(_)) {
                node.contact.record();
            }
            answer(&taken)
        }
        RequestVote::KIND => {
            let ask = read::<RequestVote>(&request)?.into();
            answer(&VoteAnswer::from(raft.vote(ask).await.map_err(|error| stopped(node, &error))?))
        }
        PreVote::KIND => {
            let ask = read::<PreVote>(&request)?.0.into();
            answer(&VoteAnswer::from(raft.pre_vote(ask).await.map_err(|error| stopped(node, &error))?))
        }
        TransferLeader::KIND => {
            let ask = read::<TransferLeader>(&request)?.into();
            let taken = raft.handle_transfer_leader(ask).await.map_err(|error| stopped(node, &error))?;
            answer(&taken.map_err(TransferRefused::from))
        }
        InstallSnapshot::KIND => install(node, request).await,
        SnapshotPart::KIND => part(node, &request),
        unknown => Err(Status::unimplemented(format!(
            "node {} does not know messages of kind {unknown:?}",
            node.node
        ))),
    }
}

/// Handles the final or only message of a snapshot.
async fn install<M: Machine>(node: &Inner<M>, mut request: PeerRequest) -> Result<Vec<u8>, Status> {
    let InstallSnapshot { vote, meta, before_bytes, state_bytes, state_checksum } = read(&request)?;
    let (vote, meta): (Vote<M>, SnapshotMeta<M>) = (vote.into(), meta.into());
    let of = snapshot_id::<M>(&request, meta.last_log_id.as_ref());
    let info = TransferInfo { vote: vote.clone(), of, bytes: state_bytes };
    let end = std::mem::take(&mut request.state);
    let state = node.parts.finish(&info, before_bytes, end, &state_checksum);
    request.state = state.map_err(|error| refusal(&request, &error))?;
    // Parse the state here: an unreadable one then fails only the transfer, whereas during installation it would stop
    // the node.
    let machine =
        serde_json::from_slice::<M>(&request.state).map_err(|error| unreadable(&request, &error))?;
    if let Some(why) = machine.outgrown() {
        node.stop_as_outdated(why.clone());
        return Err(Status::failed_precondition(why));
    }
    let revision = meta.last_log_id.as_ref().map(|last| last.index());
    let snapshot = Snapshot { meta, snapshot: bytes::Bytes::from(request.state) };
    let taken =
        node.raft.install_full_snapshot(vote, snapshot).await.map_err(|error| stopped(node, &error))?;
    tracing::info!(peer = %request.from, revision, "received a snapshot");
    node.contact.record();
    answer(&SnapshotAnswer { vote: taken.vote.into() })
}

/// Buffers a part of a snapshot, unless the sender's vote is stale.
fn part<M: Machine>(node: &Inner<M>, request: &PeerRequest) -> Result<Vec<u8>, Status> {
    let SnapshotPart { vote, upto, offset_bytes, state_bytes } = read(request)?;
    let (vote, upto): (Vote<M>, Option<LogId<M>>) = (vote.into(), upto.map(Into::into));
    let known = node.raft.metrics().borrow_watched().vote.clone();
    if vote < known {
        return answer(&PartTaken { held_bytes: 0, deposed_by: Some(known.into()) });
    }
    let info = TransferInfo { vote, of: snapshot_id::<M>(request, upto.as_ref()), bytes: state_bytes };
    let taken = node.parts.take(&info, offset_bytes, &request.state);
    let held_bytes = taken.map_err(|error| refusal(request, &error))?;
    answer(&PartTaken { held_bytes, deposed_by: None })
}

fn stopped<M: Machine>(node: &Inner<M>, error: &dyn std::fmt::Display) -> Status {
    Status::unavailable(format!("node {} has stopped: {error}", node.node))
}

/// Identifies a snapshot. A node always sends the same bytes for the same last log id.
fn snapshot_id<M: Machine>(request: &PeerRequest, upto: Option<&LogId<M>>) -> String {
    format!("{} {upto:?}", request.from)
}

fn refusal(request: &PeerRequest, error: &PartError) -> Status {
    let PeerRequest { from, .. } = request;
    if !matches!(error, PartError::Missing | PartError::Deposed) {
        tracing::warn!(%from, why = %error, "rejected a snapshot");
    }
    Status::failed_precondition(format!("take a snapshot of node {from}: {error}"))
}

fn read<T: Message>(request: &PeerRequest) -> Result<T, Status> {
    serde_json::from_slice(&request.payload).map_err(|error| unreadable(request, &error))
}

/// An unknown command from a newer release fails here. It is not acknowledged, so replication to this node stalls.
fn unreadable(request: &PeerRequest, error: &serde_json::Error) -> Status {
    let PeerRequest { from, kind, .. } = request;
    tracing::error!(%from, %kind, %error, "a peer's message cannot be read; this release may be too old");
    Status::invalid_argument(format!("the {kind} message of node {from} cannot be read: {error}"))
}

fn answer<T: Serialize>(answer: &T) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(answer).map_err(|error| Status::internal(format!("write the answer: {error}")))
}
