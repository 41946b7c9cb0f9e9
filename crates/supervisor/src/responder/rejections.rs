//! Remembers recent connections that carried no valid HTTP/1 request, for `status`. The caller
//! supplies the time.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use serde::{Deserialize, Serialize};

use super::protocol::{Rejection, Settings};

/// The number of senders to remember. It applies separately inside and outside the `from` networks,
/// so that a port scan cannot hide a balancer.
const SENDERS_LIMIT: usize = 4;
const MIN_LIFETIME: Duration = Duration::from_secs(60);
/// Enough to recognize a protocol.
const QUOTED_BYTES: usize = 16;

/// Why a connection was not understood. Each text follows the sender's address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("sent no request, as a TCP check does")]
    NoRequest,
    #[error("sent an invalid PROXY protocol header")]
    InvalidProxyHeader,
    #[error("sent a TLS handshake, as an HTTPS check does")]
    Tls,
    #[error("sent HTTP/2, as a gRPC check does")]
    Http2,
    #[error("sent a request whose headers are too large")]
    TooLarge,
    #[error("sent an invalid or incomplete request that begins with \"{}\"", .0.escape_ascii())]
    Invalid(Vec<u8>),
}

impl Cause {
    /// The cause to report if a connection that begins with `bytes` turns out not to be HTTP/1.
    pub(super) fn from_first_bytes(bytes: &[u8]) -> Self {
        match bytes {
            [0x16, 0x03, ..] => Self::Tls,
            _ if bytes.starts_with(b"PRI * HTTP/2") => Self::Http2,
            _ => Self::Invalid(bytes.iter().copied().take(QUOTED_BYTES).collect()),
        }
    }
}

/// Each sender's latest rejection, with the time at which it expires.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Rejections(BTreeMap<IpAddr, (Rejection, Duration)>);

impl Rejections {
    pub(super) fn record(&mut self, settings: &Settings, rejection: Rejection, now: Duration) {
        self.0.retain(|source, (_, expires)| now < *expires && *source != rejection.source);
        if self.0.values().filter(|(existing, _)| existing.listed == rejection.listed).count()
            < SENDERS_LIMIT
        {
            let lifetime = MIN_LIFETIME.max(settings.silence_limit(settings.interval));
            self.0.insert(rejection.source, (rejection, now + lifetime));
        }
    }

    /// Drops a `NoRequest` rejection. Even a working balancer sometimes closes a connection unused,
    /// as during a reload.
    pub(super) fn clear_no_request(&mut self, source: IpAddr) {
        self.0.retain(|sender, (existing, _)| {
            *sender != source || existing.cause != Cause::NoRequest.to_string()
        });
    }

    pub(super) fn recent(&self, now: Duration) -> Vec<Rejection> {
        self.0.values().filter(|(_, expires)| now < *expires).map(|(it, _)| it.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_scan_entries_are_bounded_and_expire() {
        let settings = Settings {
            listen: ([10, 0, 0, 1], 8079).into(),
            service_ip: [10, 0, 0, 1].into(),
            ports: [8080].into(),
            serving: [].into(),
            probe: None,
            interval: Duration::from_secs(2),
            fall: 2,
            rise: 2,
            from: Vec::new(),
        };
        let rejection = |source: [u8; 4], listed| Rejection {
            source: source.into(),
            listed,
            cause: String::new(),
        };
        let mut rejections = Rejections::default();
        let later = Duration::from_secs(1);
        for last in 0..=255 {
            rejections.record(&settings, rejection([192, 0, 2, last], false), Duration::ZERO);
        }
        rejections.record(&settings, rejection([10, 0, 0, 9], true), later);
        assert_eq!(rejections.recent(later).len(), SENDERS_LIMIT + 1);
        assert_eq!(rejections.recent(MIN_LIFETIME), [rejection([10, 0, 0, 9], true)]);
        assert_eq!(rejections.recent(MIN_LIFETIME + later), []);
    }

    #[test]
    fn valid_check_clears_only_an_empty_connection() {
        let source = IpAddr::from([10, 0, 0, 9]);
        for (cause, remaining) in [(Cause::NoRequest, 0), (Cause::Tls, 1)] {
            let rejection = Rejection { source, listed: true, cause: cause.to_string() };
            let mut rejections = Rejections([(source, (rejection, MIN_LIFETIME))].into());
            rejections.clear_no_request(source);
            assert_eq!(rejections.recent(Duration::ZERO).len(), remaining);
        }
    }
}
