//! Connections to other agents: one for each address, made when needed, given up when silent or when nobody uses it.
//!
//! They leave from the address that the agent listens on, where that is a specific one: on a host with several addresses the others
//! and their firewalls then see the one that is known of this host. With credentials they speak TLS.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::HostId;
use tls::Connector;
use tonic::transport::{Channel, Endpoint};

/// How long a connection may take to be made.
const CONNECT: Duration = Duration::from_secs(1);
/// How many times there and back a connection with TLS may need: TCP and TLS for certificates, both again for keys, and an introduction.
/// Each gets the time that TCP alone has in plaintext.
const ROUND_TRIPS: u32 = 5;
/// How long a connection may be silent before it is probed, and then before it is given up. A little more than the beat of
/// an assignment's stream, which so needs no probe.
const KEEPALIVE: Duration = Duration::from_millis(2200);
/// A connection that nobody asked for in this time is given up. In a large fleet each agent talks to each other one while it forms, and to
/// very few of them afterwards.
const UNUSED: Duration = Duration::from_secs(10);

/// How much of a stream that has a connection of its own may be on its way to a reader that does not read, in bytes.
const WINDOW_BYTES: u32 = 64 << 10;

/// How many bytes of headers the other end may remember for their compression. Each answer has a new date, which would fill the usual
/// 4 kB, and a leader keeps about twice that for each host.
const HEADER_TABLE_BYTES: u32 = 256;

/// Connections to other agents. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    listen: IpAddr,
    tls: Option<Connector>,
    /// Each with the time of its last use.
    open: Arc<Mutex<HashMap<SocketAddr, (Channel, Instant)>>>,
}

impl Default for Connections {
    fn default() -> Self {
        Self::of(IpAddr::V4(Ipv4Addr::UNSPECIFIED), None)
    }
}

impl Connections {
    /// Those of an agent that listens on `listen`; in plaintext without `tls`.
    pub(crate) fn of(listen: IpAddr, tls: Option<Connector>) -> Self {
        Self { listen, tls, open: Arc::default() }
    }

    /// The connection to an agent; it is made with the first call on it, and again after it broke.
    pub(crate) fn to(&self, address: SocketAddr) -> Channel {
        let now = Instant::now();
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        // Whoever still has a clone of one that is given up here goes on with it.
        open.retain(|other, (_, used)| *other == address || now.duration_since(*used) < UNUSED);
        let (channel, used) =
            open.entry(address).or_insert_with(|| (self.connect(address, None, waits), now));
        *used = now;
        channel.clone()
    }

    /// Gives up the connections that were not used for long. Each call does that too; this is for an agent that makes none.
    pub(crate) fn give_up_unused(&self) {
        self.open
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|_, (_, used)| used.elapsed() < UNUSED);
    }

    /// Gives up the connections to all others, as if they had not been used for long.
    pub(crate) fn keep_only(&self, address: SocketAddr) {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).retain(|other, _| *other == address);
    }

    /// A connection to an agent for one stream alone. One whose reader is slow would keep the others on its connection waiting.
    pub(crate) fn alone(&self, address: SocketAddr) -> Channel {
        self.connect(address, None, |endpoint| {
            waits(endpoint)
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES)
        })
    }

    /// A connection of one's own to an agent: with TLS to that of `host`, where it is known whose it should be. It is made with the first call.
    pub(crate) fn connect(
        &self,
        address: SocketAddr,
        host: Option<HostId>,
        waits: impl Fn(Endpoint) -> Endpoint,
    ) -> Channel {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).expect("a socket address makes a valid URI");
        let from = source(self.listen, address.ip());
        let endpoint = waits(endpoint);
        let Some(tls) = &self.tls else { return endpoint.local_address(from).connect_lazy() };
        let each = endpoint.get_connect_timeout().unwrap_or(CONNECT);
        let connector = tls.clone().from(from).to_host(host).within(each);
        endpoint.connect_timeout(each * ROUND_TRIPS).connect_with_connector_lazy(connector)
    }
}

/// The address to call from: the one that is listened on, unless it is any, or one from which `to` cannot be reached.
pub(crate) fn source(listen: IpAddr, to: IpAddr) -> Option<IpAddr> {
    let reaches = listen.is_ipv4() == to.is_ipv4() && listen.is_loopback() == to.is_loopback();
    (reaches && !listen.is_unspecified()).then_some(listen)
}

fn waits(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT)
        .tcp_nodelay(true)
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
    async fn the_other_end_is_told_to_remember_few_headers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = AgentClient::new(Connections::default().to(listener.local_addr().unwrap()));
        tokio::spawn(async move { client.sight(SightRequest::default()).await });
        let (mut stream, _) = listener.accept().await.unwrap();
        // RFC 9113: a preface of 24 bytes, a frame's head of 9, and settings of 6 each. The table's size is setting 1.
        let mut head = [0; 24 + 9];
        stream.read_exact(&mut head).await.unwrap();
        let mut settings = vec![0; head[26].into()];
        stream.read_exact(&mut settings).await.unwrap();
        assert!(settings.chunks(6).any(|setting| setting == [0, 1, 0, 0, 1, 0]), "{settings:?}");
    }

    #[test]
    fn calls_leave_from_the_address_that_is_listened_on_where_it_can_reach_the_other() {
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
