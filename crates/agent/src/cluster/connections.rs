//! A pool of connections to other agents: one per address, opened on demand and closed when dead or
//! idle.
//!
//! If the agent listens on a specific address, connections use it as their source. On a host with
//! several addresses, peers and firewalls then see the address that they know. With credentials,
//! connections use TLS.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::HostId;
use tls::Connector;
use tonic::transport::{Channel, Endpoint};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of round trips to set up a TLS connection: the TCP and TLS handshakes with CA
/// certificates, both again when falling back to self-signed keys, and the exchange of identity
/// proofs. The total timeout is this many times the plaintext connect timeout.
const TLS_ROUND_TRIPS: u32 = 5;
/// Both the keepalive interval and its timeout. Slightly longer than the heartbeat interval of an
/// assignment stream, so a connection that carries such a stream needs no pings.
const KEEPALIVE: Duration = Duration::from_millis(2200);
/// Connections unused for this long are closed. In a large fleet, each agent talks to all others
/// while the cluster forms, and to very few afterwards.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Flow-control window of the stream on a dedicated connection. It bounds the data in flight to a
/// stalled reader.
const WINDOW_BYTES: u32 = 64 << 10;

/// Flow-control window of a transfer: 500 MB/s at a round trip of 1 ms. It also limits what a
/// transfer can queue in the network ahead of Raft's messages.
const BULK_WINDOW_BYTES: u32 = 512 << 10;
/// The keepalive timeout of a transfer. It is long, because a ping response may be queued behind a
/// full window of data.
const BULK_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of the HPACK table that the peer may use. Each response has a new date header, so the
/// default table of 4 kB would fill up, and cost the leader about 8 kB of memory per host.
const HEADER_TABLE_BYTES: u32 = 256;

/// The connection pool. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    listen: IpAddr,
    tls: Option<Connector>,
    /// Each connection with the time of its last use.
    open: Arc<Mutex<HashMap<SocketAddr, (Channel, Instant)>>>,
}

impl Default for Connections {
    fn default() -> Self {
        Self::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), None)
    }
}

impl Connections {
    /// The pool of an agent that listens on `listen`. Uses plaintext if `tls` is `None`.
    pub(crate) fn new(listen: IpAddr, tls: Option<Connector>) -> Self {
        Self { listen, tls, open: Arc::default() }
    }

    /// The pooled connection to an agent. It connects on first use and reconnects after a failure.
    pub(crate) fn get(&self, address: SocketAddr) -> Channel {
        let now = Instant::now();
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        // Existing clones of an evicted channel keep working.
        open.retain(|other, (_, last_used)| {
            *other == address || now.duration_since(*last_used) < IDLE_TIMEOUT
        });
        let (channel, last_used) = open
            .entry(address)
            .or_insert_with(|| (self.connect(address, None, with_defaults), now));
        *last_used = now;
        channel.clone()
    }

    /// Closes idle connections. [`Self::get`] does that too; this is for an agent that makes no
    /// calls.
    pub(crate) fn close_idle(&self) {
        self.open
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|_, (_, last_used)| last_used.elapsed() < IDLE_TIMEOUT);
    }

    /// Closes all pooled connections except the one to `address`.
    pub(crate) fn keep_only(&self, address: SocketAddr) {
        self.open
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|other, _| *other == address);
    }

    /// A dedicated connection for one stream, which buffers little for a slow reader.
    pub(crate) fn dedicated(&self, address: SocketAddr) -> Channel {
        self.connect(address, None, |endpoint| {
            with_defaults(endpoint).initial_stream_window_size(WINDOW_BYTES)
        })
    }

    /// A dedicated connection for the transfer of a release.
    pub(crate) fn bulk(&self, address: SocketAddr, host: HostId) -> Channel {
        self.connect(address, Some(host), |endpoint| {
            with_defaults(endpoint)
                .connect_timeout(3 * CONNECT_TIMEOUT)
                .keep_alive_timeout(BULK_KEEPALIVE_TIMEOUT)
                .initial_stream_window_size(BULK_WINDOW_BYTES)
        })
    }

    /// A dedicated connection that is certain to reach `host`: over TLS without a plaintext
    /// fallback, or on loopback. Returns `None` if neither is possible.
    pub(crate) fn verified(&self, address: SocketAddr, host: HostId) -> Option<Channel> {
        let strict = Self::new(self.listen, self.tls.clone().map(|tls| tls.or_plaintext(false)));
        (self.tls.is_some() || address.ip().is_loopback())
            .then(|| strict.connect(address, Some(host), with_defaults))
    }

    /// An unpooled connection, which connects on first use. With TLS, the peer must be `host`, if
    /// that is given.
    pub(crate) fn connect(
        &self,
        address: SocketAddr,
        host: Option<HostId>,
        configure: impl Fn(Endpoint) -> Endpoint,
    ) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .expect("a socket address makes a valid URI");
        let from = source(self.listen, address.ip());
        let endpoint = configure(endpoint);
        let Some(tls) = &self.tls else { return endpoint.local_address(from).connect_lazy() };
        let timeout = endpoint.get_connect_timeout().unwrap_or(CONNECT_TIMEOUT);
        let connector = tls.clone().local_ip(from).to_host(host).connect_timeout(timeout);
        endpoint.connect_timeout(timeout * TLS_ROUND_TRIPS).connect_with_connector_lazy(connector)
    }
}

/// The source address for calls to `to`: the listen address, unless it is a wildcard or cannot
/// reach `to`.
pub(crate) fn source(listen: IpAddr, to: IpAddr) -> Option<IpAddr> {
    let reaches = listen.is_ipv4() == to.is_ipv4() && listen.is_loopback() == to.is_loopback();
    (reaches && !listen.is_unspecified()).then_some(listen)
}

fn with_defaults(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_connection_window_size(api::CONNECTION_WINDOW_BYTES)
        .http2_header_table_size(HEADER_TABLE_BYTES)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true)
}

#[cfg(test)]
mod tests {
    use api::v1::{SightRequest, agent_client::AgentClient};
    use tokio::{io::AsyncReadExt as _, net::TcpListener};

    use super::*;

    #[tokio::test]
    async fn a_small_header_table_is_advertised() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client =
            AgentClient::new(Connections::default().get(listener.local_addr().unwrap()));
        tokio::spawn(async move { client.sight(SightRequest::default()).await });
        let (mut stream, _) = listener.accept().await.unwrap();
        // RFC 9113: a 24-byte preface, a 9-byte frame header, and 6 bytes per setting. The table
        // size is setting 1.
        let mut head = [0; 24 + 9];
        stream.read_exact(&mut head).await.unwrap();
        let mut settings = vec![0; head[26].into()];
        stream.read_exact(&mut settings).await.unwrap();
        assert!(settings.chunks(6).any(|setting| setting == [0, 1, 0, 0, 1, 0]), "{settings:?}");
    }

    #[test]
    fn listen_address_is_the_source_if_it_can_reach_the_peer() {
        for (listen, to, expected) in [
            ("10.0.0.1", "10.0.0.2", Some("10.0.0.1")),
            ("127.0.0.5", "127.0.0.6", Some("127.0.0.5")),
            ("0.0.0.0", "10.0.0.2", None),
            ("::", "10.0.0.2", None),
            ("127.0.0.1", "10.0.0.2", None),
            ("10.0.0.1", "127.0.0.1", None),
            ("fd00::1", "10.0.0.2", None),
            ("fd00::1", "fd00::2", Some("fd00::1")),
        ] {
            let found = source(listen.parse().unwrap(), to.parse().unwrap());
            assert_eq!(found, expected.map(|ip| ip.parse().unwrap()), "{listen} to {to}");
        }
    }
}
