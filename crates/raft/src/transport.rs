//! The transport for peer messages: gRPC in production, or a simulated network in tests.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use api::{
    PEER_LIMIT_BYTES,
    v1::{PeerRequest, PeerResponse, peer_client::PeerClient},
};
use tokio::time::{Instant, sleep_until};
use tonic::{
    Status,
    transport::{Channel, Endpoint, Error},
};

use crate::{NodeId, Timers};

/// Applies this crate's timeouts and keepalive settings to an endpoint.
pub type ConfigureEndpoint<'a> = &'a dyn Fn(Endpoint) -> Endpoint;

/// Creates a channel to a node, applying the given endpoint settings. The channel connects on first
/// use.
pub type Dial =
    Arc<dyn Fn(&NodeId, SocketAddr, ConfigureEndpoint<'_>) -> Result<Channel, Error> + Send + Sync>;

/// Dials without TLS. Meant for loopback, or when TLS is explicitly disabled.
#[must_use]
pub fn plaintext() -> Dial {
    Arc::new(|_, address, configure| {
        Ok(configure(Endpoint::from_shared(format!("http://{address}"))?).connect_lazy())
    })
}

#[derive(Debug)]
pub(crate) enum TransportError {
    /// The channel could not be created.
    Dial(Error),
    /// The peer was unreachable, or returned an error.
    Failed(Box<Status>),
}

/// Sends messages to peers. The caller is responsible for timeouts.
#[tonic::async_trait]
pub(crate) trait Transport: Send + Sync {
    /// Sends a request to the node `to` at `address`, and returns its response.
    async fn send(
        &self,
        to: &NodeId,
        address: SocketAddr,
        request: PeerRequest,
    ) -> Result<PeerResponse, TransportError>;

    /// Updates the members' addresses, and drops the connections to all other nodes.
    fn set_members(&self, addresses: &BTreeMap<NodeId, SocketAddr>);
}

/// A channel is closed after being idle for this many times `election_max`. Followers contact each
/// other only during elections, and would otherwise send keepalives on those connections forever.
const IDLE_ELECTION_TIMEOUTS: u32 = 5;

/// A cache of gRPC channels, one per peer.
pub(crate) struct Channels {
    dial: Dial,
    timers: Timers,
    open: Arc<ChannelCache>,
}

type ChannelCache = Mutex<BTreeMap<NodeId, CachedChannel>>;

struct CachedChannel {
    address: SocketAddr,
    channel: Channel,
    last_used: Instant,
}

impl Channels {
    pub(crate) fn new(dial: Dial, timers: Timers) -> Self {
        let open = Arc::default();
        tokio::spawn(evict_idle(
            Arc::downgrade(&open),
            timers.election_max * IDLE_ELECTION_TIMEOUTS,
        ));
        Self { dial, timers, open }
    }

    /// The channel to `to`. It connects on first use.
    fn channel(&self, to: &NodeId, address: SocketAddr) -> Result<Channel, Error> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = open.get_mut(to).filter(|cached| cached.address == address) {
            cached.last_used = Instant::now();
            return Ok(cached.channel.clone());
        }
        // A partition can leave a connection half-open. Detecting that requires keepalives, even on
        // an idle connection.
        let configure = |endpoint: Endpoint| {
            endpoint
                .connect_timeout(self.timers.connect)
                .tcp_nodelay(true)
                .http2_keep_alive_interval(self.timers.keepalive)
                .keep_alive_timeout(self.timers.keepalive)
                .keep_alive_while_idle(true)
        };
        let channel = (self.dial)(to, address, &configure)?;
        open.insert(
            to.clone(),
            CachedChannel { address, channel: channel.clone(), last_used: Instant::now() },
        );
        Ok(channel)
    }
}

/// Evicts idle channels until the cache is dropped. In-flight calls are not interrupted.
async fn evict_idle(open: Weak<ChannelCache>, limit: Duration) {
    let oldest = |open: Arc<ChannelCache>| {
        let mut open = open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|_, cached| cached.last_used.elapsed() < limit);
        open.values().map(|cached| cached.last_used).min().unwrap_or_else(Instant::now)
    };
    while let Some(last_used) = open.upgrade().map(oldest) {
        sleep_until(last_used + limit).await;
    }
}

#[tonic::async_trait]
impl Transport for Channels {
    async fn send(
        &self,
        to: &NodeId,
        address: SocketAddr,
        request: PeerRequest,
    ) -> Result<PeerResponse, TransportError> {
        let mut client = PeerClient::new(self.channel(to, address).map_err(TransportError::Dial)?)
            .max_decoding_message_size(PEER_LIMIT_BYTES)
            .max_encoding_message_size(PEER_LIMIT_BYTES);
        client
            .exchange(request)
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| TransportError::Failed(Box::new(status)))
    }

    fn set_members(&self, addresses: &BTreeMap<NodeId, SocketAddr>) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|node, cached| addresses.get(node) == Some(&cached.address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_idle_channels_are_closed() {
        let timers = Timers::default();
        let channels = Channels::new(plaintext(), timers.clone());
        let call = |name: &str| {
            channels.channel(&name.parse().unwrap(), "127.0.0.1:9".parse().unwrap()).unwrap()
        };
        call("a");
        call("b");
        for _ in 0..=IDLE_ELECTION_TIMEOUTS {
            tokio::time::sleep(timers.election_max).await;
            call("a");
        }
        let open = channels.open.lock().unwrap();
        assert_eq!(open.keys().map(NodeId::as_str).collect::<Vec<_>>(), ["a"]);
    }
}
