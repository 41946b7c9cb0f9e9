//! The last step of a message on its way to a peer: over gRPC, or as a simulated network sees fit.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};

use api::{
    kept::KeptStreams,
    v1::{PeerRequest, PeerResponse},
};
use tonic::{
    Status,
    transport::{Channel, Endpoint, Error},
};

use crate::{NodeId, Timers};

/// Timeouts and keepalive, which this crate sets.
pub type Waits<'a> = &'a dyn Fn(Endpoint) -> Endpoint;

/// Makes the channel to a node, with these waits. It connects on first use.
pub type Dial = Arc<dyn Fn(&NodeId, SocketAddr, Waits<'_>) -> Result<Channel, Error> + Send + Sync>;

/// Reaches nodes in clear text. For loopback, and for those who say so.
#[must_use]
pub fn plaintext() -> Dial {
    Arc::new(
        |_, address, waits| Ok(waits(Endpoint::from_shared(format!("http://{address}"))?).connect_lazy()),
    )
}

/// Why a message was not carried there and back.
#[derive(Debug)]
pub(crate) enum NotCarried {
    /// Nobody could be called.
    Dial(Error),
    /// Who was called did not answer, or refused.
    Failed(Box<Status>),
}

/// Carries messages to peers. Whoever asks gives up by itself when it takes too long.
#[tonic::async_trait]
pub(crate) trait Carry: Send + Sync {
    /// Brings one message to `to`, which is at `address`, and its answer back.
    async fn carry(
        &self,
        to: &NodeId,
        address: SocketAddr,
        request: PeerRequest,
    ) -> Result<PeerResponse, NotCarried>;

    /// Takes note of where all members are now. Nobody else is called any more.
    fn follow(&self, addresses: &BTreeMap<NodeId, SocketAddr>);
}

type Streams = Arc<KeptStreams<PeerRequest>>;

/// One gRPC channel for each peer.
pub(crate) struct Channels {
    dial: Dial,
    timers: Timers,
    open: Mutex<BTreeMap<NodeId, (SocketAddr, Streams)>>,
}

impl Channels {
    pub(crate) fn new(dial: Dial, timers: Timers) -> Self {
        Self { dial, timers, open: Mutex::default() }
    }

    /// The way to `to`. It connects on first use.
    fn streams(&self, to: &NodeId, address: SocketAddr) -> Result<Streams, Error> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, streams)) = open.get(to)
            && *known == address
        {
            return Ok(streams.clone());
        }
        // A partition can leave a connection that is dead but open: only keepalive notices, and only if it also
        // runs while no call is under way.
        let waits = |endpoint: Endpoint| {
            endpoint
                .connect_timeout(self.timers.connect)
                .tcp_nodelay(true)
                .http2_keep_alive_interval(self.timers.keepalive)
                .keep_alive_timeout(self.timers.keepalive)
                .keep_alive_while_idle(true)
        };
        let streams = Arc::new(KeptStreams::new((self.dial)(to, address, &waits)?));
        open.insert(to.clone(), (address, streams.clone()));
        Ok(streams)
    }
}

#[tonic::async_trait]
impl Carry for Channels {
    async fn carry(
        &self,
        to: &NodeId,
        address: SocketAddr,
        request: PeerRequest,
    ) -> Result<PeerResponse, NotCarried> {
        let streams = self.streams(to, address).map_err(NotCarried::Dial)?;
        streams.call(request).await.map_err(|status| NotCarried::Failed(Box::new(status)))
    }

    fn follow(&self, addresses: &BTreeMap<NodeId, SocketAddr>) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|node, (address, _)| addresses.get(node) == Some(address));
    }
}
