//! The client side of peer RPCs. Every call has a timeout.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use api::v1::PeerRequest;
use bytes::Bytes;
use model::ClusterId;
use tokio::time::Instant;
use tonic::Status;

use crate::{
    NodeId, RaftStatus, Timers,
    carry::{Carry, NotCarried},
    silence::Silence,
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
    #[error("read or write a message for {to}")]
    Coding { to: NodeId, source: serde_json::Error },
}

/// A node's client for all of its peers.
pub(crate) struct Peers {
    me: NodeId,
    cluster: ClusterId,
    carry: Box<dyn Carry>,
    timers: Timers,
    lines: Mutex<Lines>,
    silence: Silence,
}

#[derive(Default)]
struct Lines {
    /// The addresses from the latest known membership.
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// For each unreachable peer, the time of the first failure and whether it was logged. Only lasting failures are logged.
    silent: BTreeMap<NodeId, (Instant, bool)>,
}

impl Peers {
    pub(crate) fn new(me: NodeId, cluster: ClusterId, carry: Box<dyn Carry>, timers: Timers) -> Self {
        Self { me, cluster, carry, timers, lines: Mutex::default(), silence: Silence::default() }
    }

    pub(crate) fn timers(&self) -> &Timers {
        &self.timers
    }

    pub(crate) fn me(&self) -> &NodeId {
        &self.me
    }

    /// Whether this leader must suppress its messages; see [`Silence`].
    pub(crate) fn leader_is_silent(&self) -> bool {
        self.silence.is_due(&self.timers, Instant::now())
    }

    /// Updates the quorum contact and the members' addresses from a new status.
    pub(crate) fn follow(&self, status: &RaftStatus) {
        self.silence.follow(status, Instant::now());
        self.connect(&status.members());
    }

    /// Updates the addresses of members, and forgets removed nodes.
    fn connect(&self, addresses: &BTreeMap<NodeId, SocketAddr>) {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.addresses == *addresses {
            return;
        }
        lines.addresses.clone_from(addresses);
        lines.silent.retain(|node, _| addresses.contains_key(node));
        self.carry.follow(addresses);
    }

    /// Records the result of a call, and logs changes in reachability.
    fn heard(&self, to: &NodeId, answered: Result<(), &CallError>) {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        let Err(error) = answered else {
            if let Some((since, true)) = lines.silent.remove(to) {
                tracing::info!(peer = %to, after_s = since.elapsed().as_secs(), "a peer is reachable again");
            }
            return;
        };
        let (since, told) = lines.silent.entry(to.clone()).or_insert((Instant::now(), false));
        if !*told && self.timers.election_max <= since.elapsed() {
            *told = true;
            tracing::warn!(peer = %to, %error, "a peer is unreachable");
        }
    }

    /// The address of `to` in the latest membership, or `address` if it is not listed.
    fn whereabouts(&self, to: &NodeId, address: SocketAddr) -> SocketAddr {
        let lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        lines.addresses.get(to).copied().unwrap_or(address)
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
        self.heard(to, answer.as_ref().map(drop));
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
        let coding = |source| CallError::Coding { to: to.clone(), source };
        let payload = serde_json::to_vec(message).map_err(coding)?;
        let address = self.whereabouts(to, address);
        let request = PeerRequest {
            version: VERSION,
            cluster: self.cluster.as_str().to_owned(),
            from: self.me.as_str().to_owned(),
            to: to.as_str().to_owned(),
            kind: T::KIND.to_owned(),
            payload,
            state: state.into(),
        };
        let answer = match tokio::time::timeout(limit, self.carry.carry(to, address, request)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(NotCarried::Failed(status))) => {
                return Err(CallError::Failed { to: to.clone(), address, status });
            }
            Ok(Err(NotCarried::Dial(source))) => {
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
        carry::{Channels, plaintext},
        testing::Tally,
        types::{Types, Vote},
        wire::RequestVote,
    };

    /// A peer that never responds.
    struct Mute;

    #[tonic::async_trait]
    impl Peer for Mute {
        async fn exchange(&self, _: Request<PeerRequest>) -> Result<Response<PeerResponse>, Status> {
            std::future::pending().await
        }
    }

    /// The distinction matters because openraft backs off only for an unreachable peer.
    #[tokio::test]
    async fn a_peer_that_is_late_is_not_taken_for_one_that_is_away() {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = incoming.local_addr().unwrap();
        tokio::spawn(Server::builder().add_service(PeerServer::new(Mute)).serve_with_incoming(incoming));
        let (me, late): (NodeId, NodeId) = ("a".parse().unwrap(), "b".parse().unwrap());
        let carry = Channels::new(plaintext(), Timers::default());
        let peers = Peers::new(me.clone(), "blue".parse().unwrap(), Box::new(carry), Timers::default());
        let message = RequestVote::from(VoteRequest::<Types<Tally>>::new(Vote::<Tally>::new(1, me), None));
        for _ in 0..20 {
            let answer = peers.call(&late, address, &message, Bytes::new(), Duration::from_millis(50)).await;
            assert!(matches!(answer, Err(CallError::TimedOut { .. })), "{:?}", answer.err());
        }
    }
}
