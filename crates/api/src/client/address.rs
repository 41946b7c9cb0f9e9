//! Parses agent addresses.

use std::{fmt, net::Ipv6Addr, str::FromStr};

use http::uri::Authority;

/// The default port of an agent's API.
pub const DEFAULT_PORT: u16 = 7100;

/// An agent's address: a host name or IP address with a port, or the path of a Unix socket.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Address(Kind);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Kind {
    Network(Authority),
    Socket(String),
}

impl Address {
    pub(super) fn uri(&self) -> String {
        match &self.0 {
            Kind::Network(authority) => format!("http://{authority}"),
            Kind::Socket(path) => format!("unix://{path}"),
        }
    }

    /// Whether this is a Unix socket, which needs no TLS.
    pub(super) fn is_socket(&self) -> bool {
        matches!(self.0, Kind::Socket(_))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match &self.0 {
            Kind::Network(authority) => authority.as_str(),
            Kind::Socket(path) => path,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "address {0:?}: must be a name or an IP address, with a port where it is not {DEFAULT_PORT}; or the path of an agent's socket"
)]
pub struct InvalidAddress(String);

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let invalid = || InvalidAddress(text.to_owned());
        if text.starts_with('/') {
            return Ok(Self(Kind::Socket(text.to_owned())));
        }
        let bare = text.trim().strip_prefix("http://").unwrap_or(text.trim());
        let bare = bare.strip_suffix('/').unwrap_or(bare);
        // An IPv6 address without brackets cannot have a port.
        if let Ok(address) = bare.parse::<Ipv6Addr>() {
            return format!("[{address}]:{DEFAULT_PORT}")
                .parse()
                .map(network)
                .map_err(|_| invalid());
        }
        let authority: Authority = bare.parse().map_err(|_| invalid())?;
        let has_host = !authority.host().is_empty() && !authority.as_str().contains('@');
        match authority.port() {
            Some(port) if has_host && port.as_str().parse::<u16>().is_ok() => {
                Ok(network(authority))
            }
            None if has_host && !authority.as_str().ends_with(':') => {
                format!("{authority}:{DEFAULT_PORT}").parse().map(network).map_err(|_| invalid())
            }
            _ => Err(invalid()),
        }
    }
}

fn network(authority: Authority) -> Address {
    Address(Kind::Network(authority))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_port_gets_default() {
        let read = |text: &str| text.parse::<Address>().map(|address| address.to_string());
        assert_eq!(read("h1").unwrap(), "h1:7100");
        assert_eq!(read(" 10.0.0.1:9 ").unwrap(), "10.0.0.1:9");
        assert_eq!(read("http://h1:9").unwrap(), "h1:9");
        assert_eq!(read("http://h1:9/").unwrap(), "h1:9");
        assert_eq!(read("[::1]").unwrap(), "[::1]:7100");
        assert_eq!(read("::1").unwrap(), "[::1]:7100");
        assert_eq!(read("[fe80::2]:9").unwrap(), "[fe80::2]:9");
        assert_eq!(read("/run/agent.sock").unwrap(), "/run/agent.sock");
    }

    #[test]
    fn invalid_address_is_rejected() {
        for bad in
            ["", "h1:", "h1:port", "h1:70000", "a b", "https://h1:1", "h1/path", "me@h1:1", ":1"]
        {
            assert!(bad.parse::<Address>().is_err(), "{bad:?} was accepted");
        }
    }
}
