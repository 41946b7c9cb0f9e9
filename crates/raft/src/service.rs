//! The server side of peer RPCs: validates each envelope, and passes its message to openraft.

use std::sync::{Weak, atomic::Ordering};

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
        Append, AppendAnswer, InstallSnapshot, Message, PartAnswer, PreVote, RequestVote,
        SnapshotAnswer, SnapshotPart, TransferLeader, TransferRefused, VERSION, VoteAnswer,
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

impl<M: Machine> Peer for PeerService<M> {
    async fn exchange(
        &self,
        request: Request<PeerRequest>,
    ) -> Result<Response<PeerResponse>, Status> {
        let node =
            self.node.upgrade().ok_or_else(|| Status::unavailable("this node has stopped"))?;
        let request = request.into_inner();
        check_envelope(&node, &request)?;
        let payload = dispatch(&node, request).await?;
        Ok(Response::new(PeerResponse { payload }))
    }
}

/// Rejects a request with the wrong version, cluster or recipient.
fn check_envelope<M: Machine>(node: &Inner<M>, request: &PeerRequest) -> Result<(), Status> {
    let me = &node.node;
    let cluster = &node.cluster;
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
        return Err(Status::failed_precondition(format!(
            "node {from} called node {to}, this is node {me}"
        )));
    }
    Ok(())
}

async fn dispatch<M: Machine>(node: &Inner<M>, request: PeerRequest) -> Result<Vec<u8>, Status> {
    let raft = &node.raft;
    match request.kind.as_str() {
        Append::<M::Command>::KIND => {
            let append = read::<Append<M::Command>>(&request)?.into();
            if node.is_contradicted_by(&append) {
                return Err(diverged(node, &request));
            }
            let response =
                raft.append_entries(append).await.map_err(|error| stopped(node, &error))?;
            let response = AppendAnswer::from(response);
            // A message from a stale leader does not count as contact.
            if !matches!(response, AppendAnswer::HigherVote(_)) {
                node.contact.record();
            }
            encode_answer(&response)
        }
        RequestVote::KIND => {
            let message = read::<RequestVote>(&request)?.into();
            encode_answer(&VoteAnswer::from(
                raft.vote(message).await.map_err(|error| stopped(node, &error))?,
            ))
        }
        PreVote::KIND => {
            let message = read::<PreVote>(&request)?.0.into();
            encode_answer(&VoteAnswer::from(
                raft.pre_vote(message).await.map_err(|error| stopped(node, &error))?,
            ))
        }
        TransferLeader::KIND => {
            let message = read::<TransferLeader>(&request)?.into();
            let response = raft
                .handle_transfer_leader(message)
                .await
                .map_err(|error| stopped(node, &error))?;
            encode_answer(&response.map_err(TransferRefused::from))
        }
        InstallSnapshot::KIND => install(node, request).await,
        SnapshotPart::KIND => receive_part(node, &request),
        unknown => Err(Status::unimplemented(format!(
            "node {} does not know messages of kind {unknown:?}",
            node.node
        ))),
    }
}

/// Handles the final or only message of a snapshot.
async fn install<M: Machine>(node: &Inner<M>, mut request: PeerRequest) -> Result<Vec<u8>, Status> {
    let InstallSnapshot { vote, meta, before_bytes, state_bytes, state_checksum } = read(&request)?;
    let vote: Vote<M> = vote.into();
    let meta: SnapshotMeta<M> = meta.into();
    let id = snapshot_id::<M>(&request, meta.last_log_id.as_ref());
    let info = TransferInfo { vote: vote.clone(), snapshot_id: id, bytes: state_bytes };
    let end = std::mem::take(&mut request.state);
    let state = node.parts.finish(&info, before_bytes, end, &state_checksum);
    request.state = state.map_err(|error| refusal(&request, &error))?;
    // Parse the state here: an unreadable one then fails only the transfer, whereas during
    // installation it would stop the node.
    let machine = atomicfile::blocking(|| serde_json::from_slice::<M>(&request.state))
        .map_err(|error| unreadable(&request, &error))?;
    if let Some(why) = machine.unsupported_reason() {
        node.stop_as_outdated(why.clone());
        return Err(Status::failed_precondition(why));
    }
    let revision = meta.last_log_id.as_ref().map(|last| last.index());
    let snapshot = Snapshot { meta, snapshot: bytes::Bytes::from(request.state) };
    let response = node
        .raft
        .install_full_snapshot(vote, snapshot)
        .await
        .map_err(|error| stopped(node, &error))?;
    tracing::info!(peer = %request.from, revision, "received a snapshot");
    node.has_diverged.store(false, Ordering::Relaxed);
    node.contact.record();
    encode_answer(&SnapshotAnswer { vote: response.vote.into() })
}

/// Buffers a part of a snapshot, unless the sender's vote is stale.
fn receive_part<M: Machine>(node: &Inner<M>, request: &PeerRequest) -> Result<Vec<u8>, Status> {
    let SnapshotPart { vote, upto, offset_bytes, state_bytes } = read(request)?;
    let vote: Vote<M> = vote.into();
    let upto: Option<LogId<M>> = upto.map(Into::into);
    let known = node.raft.metrics().borrow_watched().vote.clone();
    if vote < known {
        return encode_answer(&PartAnswer { held_bytes: 0, deposed_by: Some(known.into()) });
    }
    let info = TransferInfo {
        vote,
        snapshot_id: snapshot_id::<M>(request, upto.as_ref()),
        bytes: state_bytes,
    };
    let appended = node.parts.append(&info, offset_bytes, &request.state);
    let buffered_bytes = appended.map_err(|error| refusal(request, &error))?;
    encode_answer(&PartAnswer { held_bytes: buffered_bytes, deposed_by: None })
}

fn diverged<M: Machine>(node: &Inner<M>, request: &PeerRequest) -> Status {
    const CAUSE: &str = "this member has committed entries that the leader lacks, as after a restore of disks from snapshots";
    if !node.has_diverged.swap(true, Ordering::Relaxed) {
        tracing::error!(leader = %request.from, "{CAUSE}; see `deployinator status`");
    }
    Status::failed_precondition(CAUSE)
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

/// An unknown command from a newer release fails here. It is not acknowledged, so replication to
/// this node stalls.
fn unreadable(request: &PeerRequest, error: &serde_json::Error) -> Status {
    let PeerRequest { from, kind, .. } = request;
    tracing::error!(%from, %kind, %error, "a peer's message cannot be read; this release may be too old");
    Status::invalid_argument(format!("the {kind} message of node {from} cannot be read: {error}"))
}

fn encode_answer<T: Serialize>(answer: &T) -> Result<Vec<u8>, Status> {
    serde_json::to_vec(answer)
        .map_err(|error| Status::internal(format!("write the answer: {error}")))
}
