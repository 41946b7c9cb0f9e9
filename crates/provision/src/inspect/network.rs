//! Classifies addresses, and tests them from this machine.

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{net::TcpStream, time::timeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Looks up a DNS name. Empty if that fails.
pub async fn resolve(name: &str) -> BTreeSet<IpAddr> {
    tokio::net::lookup_host((name, 0))
        .await
        .into_iter()
        .flatten()
        .map(|address| address.ip())
        .collect()
}

/// Whether packets get to this port. Nothing has to listen there yet.
pub(crate) async fn is_reachable(address: SocketAddr) -> bool {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected
        .is_ok_and(|it| it.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused))
}

/// Whether a server accepts connections at this address.
pub(crate) async fn accepts(address: SocketAddr) -> bool {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .is_ok_and(|connected| connected.is_ok())
}

/// Like [`is_reachable`], for any address of a name.
pub(crate) async fn is_name_reachable(name: &str, port: u16) -> bool {
    for ip in resolve(name).await {
        if is_reachable(SocketAddr::new(ip, port)).await {
            return true;
        }
    }
    false
}

pub(crate) fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => {
            !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_shared(ip))
        }
        IpAddr::V6(v6) => !(v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local()),
    }
}

/// 100.64.0.0/10, which VPNs and carrier-grade NAT use.
pub(crate) fn is_shared(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if matches!(ip.octets(), [100, 64..128, ..]))
}
