//! The client side of peer RPCs. Every call has a timeout.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use api::v1::PeerRequest;
use bytes::Bytes;
use model::ClusterId;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    NodeId, RaftStatus, Timers,
    old_disks::Reversions,
    silence::Silence,
    transport::{Transport, TransportError},
    wire::{Message, VERSION},
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("call {to} at {address}: no answer within {limit:?}")]
    TimedOut { to: NodeId, address: SocketAddr, limit: Duration },
    #[error("call {to} at {address}: {status}")]
    Failed { to: NodeId, address: SocketAddr, status: Box<Status> },
    #[error("dial {to} at {address}")]
    Dial { to: NodeId, address: SocketAddr, source: tonic::transport::Error },
    #[error("call {to}: it has not answered since this node restarted, or has a newer log")]
    Uncompared { to: NodeId },
    #[error("read or write a message for {to}")]
    Coding { to: NodeId, source: serde_json::Error },
}

/// A node's client for all of its peers.
pub(crate) struct Peers {
    me: NodeId,
    cluster: ClusterId,
    transport: Box<dyn Transport>,
    timers: Timers,
    table: Mutex<PeerTable>,
    silence: Silence,
    pub(crate) reversions: Reversions,
}

#[derive(Default)]
struct PeerTable {
    /// The addresses from the latest known membership.
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// For each unreachable peer, the time of the first failure and whether it was logged. Only
    /// lasting failures are logged.
    silent: BTreeMap<NodeId, (Instant, bool)>,
    /// The only peers that a restarted sole voter may call. `None` allows all.
    compared: Option<BTreeSet<NodeId>>,
}

impl Peers {
    pub(crate) fn new(
        me: NodeId,
        cluster: ClusterId,
        transport: Box<dyn Transport>,
        timers: Timers,
    ) -> Self {
        Self {
            me,
            cluster,
            transport,
            timers,
            table: Mutex::default(),
            silence: Silence::default(),
            reversions: Reversions::default(),
        }
    }

    pub(crate) fn timers(&self) -> &Timers {
        &self.timers
    }

    pub(crate) fn me(&self) -> &NodeId {
        &self.me
    }

    /// Whether this leader must suppress its messages; see [`Silence`].
    pub(crate) fn leader_is_silent(&self) -> bool {
        self.silence.should_suppress(&self.timers, Instant::now())
    }

    /// Updates the quorum contact and the members' addresses from a new status.
    pub(crate) fn update(&self, status: &RaftStatus) {
        self.silence.update(status, Instant::now());
        self.reversions.update(status);
        self.set_members(&status.members());
        if status.voters.len() > 1 {
            self.table().compared = None;
        }
    }

    fn table(&self) -> MutexGuard<'_, PeerTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn require_comparison(&self) {
        self.table().compared = Some(BTreeSet::new());
    }

    pub(crate) fn mark_compared(&self, peer: &NodeId) {
        if let Some(compared) = &mut self.table().compared {
            compared.insert(peer.clone());
        }
    }

    pub(crate) fn awaits_comparison(&self, peer: &NodeId) -> bool {
        self.table().compared.as_ref().is_some_and(|compared| !compared.contains(peer))
    }

    /// Updates the addresses of members, and forgets removed nodes.
    fn set_members(&self, addresses: &BTreeMap<NodeId, SocketAddr>) {
        let mut table = self.table();
        if table.addresses == *addresses {
            return;
        }
        table.addresses.clone_from(addresses);
        table.silent.retain(|node, _| addresses.contains_key(node));
        self.transport.set_members(addresses);
    }

    /// Records the result of a call, and logs changes in reachability.
    fn record_result(&self, to: &NodeId, result: Result<(), &CallError>) {
        let mut table = self.table();
        let Err(error) = result else {
            if let Some((since, true)) = table.silent.remove(to) {
                tracing::info!(peer = %to, after_s = since.elapsed().as_secs(), "a peer is reachable again");
            }
            return;
        };
        let (since, is_logged) = table.silent.entry(to.clone()).or_insert((Instant::now(), false));
        if !*is_logged && self.timers.election_max <= since.elapsed() {
            *is_logged = true;
            tracing::warn!(peer = %to, %error, "a peer is unreachable");
        }
    }

    /// The address of `to` in the latest membership, or `address` if it is not listed.
    fn address_of(&self, to: &NodeId, address: SocketAddr) -> SocketAddr {
        let table = self.table();
        table.addresses.get(to).copied().unwrap_or(address)
    }

    /// Sends a message, and waits up to `limit` for the response.
    pub(crate) async fn call<T: Message>(
        &self,
        to: &NodeId,
        address: SocketAddr,
        message: &T,
        state: Bytes,
        limit: Duration,
    ) -> Result<T::Answer, CallError> {
        let answer = self.exchange(to, address, message, state, limit).await;
        self.record_result(to, answer.as_ref().map(drop));
        answer
    }

    async fn exchange<T: Message>(
        &self,
        to: &NodeId,
        address: SocketAddr,
        message: &T,
        state: Bytes,
        limit: Duration,
    ) -> Result<T::Answer, CallError> {
        if self.awaits_comparison(to) {
            return Err(CallError::Uncompared { to: to.clone() });
        }

        let coding = |source| CallError::Coding { to: to.clone(), source };
        let payload = serde_json::to_vec(message).map_err(coding)?;
        let address = self.address_of(to, address);
        let request = PeerRequest {
            version: VERSION,
            cluster: self.cluster.as_str().to_owned(),
            from: self.me.as_str().to_owned(),
            to: to.as_str().to_owned(),
            kind: T::KIND.to_owned(),
            payload,
            state: state.into(),
        };
        let answer =
            match tokio::time::timeout(limit, self.transport.send(to, address, request)).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(TransportError::Failed(status))) => {
                    return Err(CallError::Failed { to: to.clone(), address, status });
                }
                Ok(Err(TransportError::Dial(source))) => {
                    return Err(CallError::Dial { to: to.clone(), address, source });
                }
                Err(_) => return Err(CallError::TimedOut { to: to.clone(), address, limit }),
            };
        serde_json::from_slice(&answer.payload).map_err(coding)
    }
}

#[cfg(test)]
mod tests {
    use api::v1::{
        PeerResponse,
        peer_server::{Peer, PeerServer},
    };
    use openraft::raft::VoteRequest;
    use tonic::{
        Request, Response,
        transport::{Server, server::TcpIncoming},
    };

    use super::*;
    use crate::{
        testing::Tally,
        transport::{Channels, plaintext},
        types::{Types, Vote},
        wire::RequestVote,
    };

    /// A peer that never responds.
    struct Unresponsive;

    impl Peer for Unresponsive {
        async fn exchange(
            &self,
            _: Request<PeerRequest>,
        ) -> Result<Response<PeerResponse>, Status> {
            std::future::pending().await
        }
    }

    /// The distinction matters because openraft backs off only for an unreachable peer.
    #[tokio::test]
    async fn slow_peer_is_timed_out_not_unreachable() {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = incoming.local_addr().unwrap();
        tokio::spawn(
            Server::builder()
                .add_service(PeerServer::new(Unresponsive))
                .serve_with_incoming(incoming),
        );
        let me: NodeId = "a".parse().unwrap();
        let slow_peer: NodeId = "b".parse().unwrap();
        let transport = Channels::new(plaintext(), Timers::default());
        let peers =
            Peers::new(me.clone(), "blue".parse().unwrap(), Box::new(transport), Timers::default());
        let message =
            RequestVote::from(VoteRequest::<Types<Tally>>::new(Vote::<Tally>::new(1, me), None));
        for _ in 0..20 {
            let answer = peers
                .call(&slow_peer, address, &message, Bytes::new(), Duration::from_millis(50))
                .await;
            assert!(matches!(answer, Err(CallError::TimedOut { .. })), "{:?}", answer.err());
        }
    }
}
