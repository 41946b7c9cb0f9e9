//! Implements openraft's network traits.

use std::{error::Error, future::Future, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use model::Revision;
use openraft::{
    RPCTypes, RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
    type_config::alias::SnapshotOf,
};

use crate::{
    Checksum, Machine, NodeId,
    peers::{CallError, Peers},
    types::{NodeInfo, Types, Vote},
    wire::{
        Append, AppendAnswer, InstallSnapshot, Message, PART_BYTES, PartAnswer, PreVote,
        RequestVote, SnapshotAnswer, SnapshotPart, TransferLeader,
    },
};

/// Creates a [`Connection`] for each peer.
pub(crate) struct Network(pub(crate) Arc<Peers>);

/// openraft's client for one peer.
pub(crate) struct Connection<M> {
    peers: Arc<Peers>,
    target: NodeId,
    info: NodeInfo,
    machine: PhantomData<fn() -> M>,
}

impl<M: Machine> RaftNetworkFactory<Types<M>> for Network {
    type Network = Connection<M>;

    async fn new_client(&mut self, target: NodeId, info: &NodeInfo) -> Connection<M> {
        Connection { peers: Arc::clone(&self.0), target, info: info.clone(), machine: PhantomData }
    }
}

impl<M: Machine> Connection<M> {
    async fn call<T: Message>(
        &self,
        action: RPCTypes,
        message: &T,
        limit: Duration,
    ) -> Result<T::Answer, RPCError<Types<M>>> {
        let answer =
            self.peers.call(&self.target, self.info.address, message, Bytes::new(), limit).await;
        answer.map_err(|error| self.classify(action, error))
    }

    /// Converts a call error. openraft backs off after `Unreachable`, but not after `Timeout`,
    /// which has already waited.
    fn classify(&self, action: RPCTypes, error: CallError) -> RPCError<Types<M>> {
        match error {
            CallError::TimedOut { to, limit, .. } => RPCError::Timeout(Timeout {
                action,
                id: self.peers.me().clone(),
                target: to,
                timeout: limit,
            }),
            error => {
                tracing::debug!(error = %chain(&error), "peer");
                RPCError::Unreachable(Unreachable::from_string(chain(&error)))
            }
        }
    }
}

/// Fails while the leader must stay silent. openraft backs off briefly after this error.
fn check_not_silenced<M: Machine>(peers: &Peers) -> Result<(), Unreachable<Types<M>>> {
    if peers.leader_is_silent() {
        return Err(Unreachable::from_string(
            "not sent: this leader has lost its quorum and pauses so that the others can elect a new one",
        ));
    }
    Ok(())
}

/// Formats an error with its sources.
fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}

impl<M: Machine> RaftNetworkV2<Types<M>> for Connection<M> {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types<M>>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types<M>>, RPCError<Types<M>>> {
        check_not_silenced(&self.peers)?;
        // Ignore openraft's timeout of three quarters of a heartbeat, which a slow disk could miss
        // on every retry. openraft times out heartbeats separately.
        let limit = self.peers.timers().election_min;
        let reversions = &self.peers.reversions;
        let previous = rpc.prev_log_id.as_ref().map(|id| Revision(id.index()));
        let had_previous = previous.is_some_and(|it| reversions.has_acknowledged(&self.target, it));

        let answer = self.call(RPCTypes::AppendEntries, &Append::from(rpc), limit).await?;
        if had_previous && matches!(answer, AppendAnswer::Conflict) {
            reversions.record(&self.target);
        }
        Ok(answer.into())
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types<M>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<M>>, RPCError<Types<M>>> {
        self.call(RPCTypes::Vote, &RequestVote::from(rpc), option.soft_ttl()).await.map(Into::into)
    }

    /// Failures must be returned as errors, because openraft counts every successful response.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types<M>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<M>>, RPCError<Types<M>>> {
        self.call(RPCTypes::Vote, &PreVote(rpc.into()), option.soft_ttl()).await.map(Into::into)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types<M>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<M>>, RPCError<Types<M>>> {
        let answer = self
            .call(RPCTypes::TransferLeader, &TransferLeader::from(rpc), option.soft_ttl())
            .await?;
        Ok(answer.map_err(Into::into))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<M>,
        snapshot: SnapshotOf<Types<M>, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types<M>>, StreamingError<Types<M>>> {
        tokio::select! {
            answer = self.send_snapshot(vote, snapshot, option.soft_ttl()) => answer.map_err(Into::into),
            closed = cancel => Err(closed.into()),
        }
    }
}

impl<M: Machine> Connection<M> {
    /// Sends a snapshot in parts. `limit` is the timeout for each message.
    async fn send_snapshot(
        &self,
        vote: Vote<M>,
        snapshot: SnapshotOf<Types<M>, Bytes>,
        limit: Duration,
    ) -> Result<SnapshotResponse<Types<M>>, RPCError<Types<M>>> {
        let meta = snapshot.meta;
        let mut rest = snapshot.snapshot;
        let state_bytes = rest.len() as u64;
        let mut sent = 0;
        let mut sum = Checksum::default();
        while rest.len() > PART_BYTES {
            check_not_silenced(&self.peers)?;
            let part = rest.split_to(PART_BYTES);
            let vote = vote.clone().into();
            let upto = meta.last_log_id.clone().map(Into::into);
            let message = SnapshotPart { vote, upto, offset_bytes: sent, state_bytes };
            (sent, sum) = (sent + part.len() as u64, sum.update(&part));
            let response =
                self.peers.call(&self.target, self.info.address, &message, part, limit).await;
            let PartAnswer { held_bytes, deposed_by } =
                response.map_err(|error| self.classify(RPCTypes::InstallSnapshot, error))?;
            if let Some(vote) = deposed_by {
                return Ok(SnapshotResponse::new(vote.into()));
            }
            if held_bytes != sent {
                return Err(
                    Unreachable::from_string("another snapshot transfer has started").into()
                );
            }
        }
        check_not_silenced(&self.peers)?;
        let state_checksum = sum.update(&rest).to_string();
        let revision = meta.last_log_id.as_ref().map(|last| last.index());
        let vote = vote.into();
        let meta = meta.into();
        let message =
            InstallSnapshot { vote, meta, before_bytes: sent, state_bytes, state_checksum };
        let answer = self.peers.call(&self.target, self.info.address, &message, rest, limit).await;
        let SnapshotAnswer { vote } =
            answer.map_err(|error| self.classify(RPCTypes::InstallSnapshot, error))?;
        tracing::info!(peer = %self.target, revision, "sent a snapshot");
        Ok(SnapshotResponse::new(vote.into()))
    }
}
