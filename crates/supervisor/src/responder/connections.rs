//! Reads from `/proc` whether a local port is in use.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::SocketAddr,
};

/// The code of the `LISTEN` state in `/proc/net/tcp`.
const LISTEN: &str = "0A";
/// `ESTABLISHED`, `SYN_RECV` and `CLOSE_WAIT`: a response may be outstanding in each.
const BUSY: [&str; 3] = ["01", "03", "08"];

/// The sockets on a target's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// No listener is visible: the process has exited, or listens in another network namespace.
    Unknown,
    /// There is a listener, but no connection.
    Idle,
    Busy,
}

pub(super) fn usage(target: SocketAddr) -> Usage {
    let tables = ["tcp", "tcp6"]
        .into_iter()
        .filter_map(|name| File::open(format!("/proc/self/net/{name}")).ok());
    let mut usage = Usage::Unknown;
    let mut wildcard = false;
    for line in tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok)) {
        let mut fields = line.split_ascii_whitespace();
        let (Some(local), Some(state)) =
            (fields.nth(1).and_then(crate::table_address), fields.nth(1))
        else {
            continue;
        };
        if local.port() != target.port() {
            continue;
        }
        // A wildcard listener accepts connections on any local address. The table lists listeners
        // before connections.
        if state == LISTEN && (local.ip().is_unspecified() || local.ip() == target.ip()) {
            usage = Usage::Idle;
            wildcard |= local.ip().is_unspecified();
        } else if BUSY.contains(&state) && (wildcard || local.ip() == target.ip()) {
            return Usage::Busy;
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn port_is_busy_until_the_server_closes_its_last_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(usage(address), Usage::Idle);
        let client = TcpStream::connect(address).unwrap();
        let (server, _) = listener.accept().unwrap();
        assert_eq!(usage(address), Usage::Busy);
        assert_eq!(usage(SocketAddr::new([127, 0, 0, 2].into(), address.port())), Usage::Unknown);
        client.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(usage(address), Usage::Busy, "the client may wait for a response");
        server.shutdown(std::net::Shutdown::Both).unwrap();
        assert_eq!(usage(address), Usage::Idle);
    }
}
