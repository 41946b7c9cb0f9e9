//! Health probes of a service.

use std::{collections::BTreeMap, fmt, net::SocketAddr, time::Duration};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

pub mod fake;

/// A probe's request, and the response that passes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ProbeSpec {
    /// A GET request must return `status`.
    Http {
        /// Path and query, starting with `/`.
        path: String,
        /// The expected status.
        status: u16,
        /// Any status is accepted, but see [`ProbeFailure::TurnedAway`] and
        /// [`ProbeFailure::ServerError`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        lenient: bool,
        /// The probe of a site always arrives as a visitor does: see [`Self::for_domain`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        visitor: bool,
        /// The request headers, including `Host` if needed.
        headers: BTreeMap<String, String>,
        /// Timeout for one response.
        timeout: Duration,
    },
    /// A connection must be accepted.
    Tcp {
        /// Timeout for one connection.
        timeout: Duration,
    },
    /// `grpc.health.v1.Health/Check` must answer "serving".
    Grpc {
        /// The gRPC service to check. `None` checks the whole server.
        service: Option<String>,
        /// Timeout for one response.
        timeout: Duration,
    },
    /// A program must exit with 0. Otherwise its last line of output is the reason for the failure.
    Command {
        /// The program and its arguments. No shell interprets them.
        argv: Vec<String>,
        /// Timeout after which the program and all its descendants are killed.
        timeout: Duration,
    },
}

impl ProbeSpec {
    /// The time limit of one probe.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        let (Self::Http { timeout, .. }
        | Self::Tcp { timeout }
        | Self::Grpc { timeout, .. }
        | Self::Command { timeout, .. }) = self;
        *timeout
    }

    /// Whether this probe of a site arrives as a visitor does. Without the key `visitor`, only a
    /// new release's lenient probe does, so that an upgrade of the agents changes no running probe.
    #[must_use]
    pub fn is_visitor(&self, is_new_release: bool) -> bool {
        let Self::Http { visitor, lenient, headers, .. } = self else { return false };
        *visitor || (is_new_release && *lenient && headers.is_empty())
    }

    /// Adds the headers with which a site's balancer passes on a request for `domain`. The probe's
    /// own headers take precedence.
    #[must_use]
    pub fn for_domain(mut self, domain: &str) -> Self {
        let Self::Http { headers, .. } = &mut self else { return self };
        for (name, value) in [("Host", domain), ("X-Forwarded-Proto", "https")] {
            if !headers.keys().any(|own| own.eq_ignore_ascii_case(name)) {
                headers.insert(name.to_owned(), value.to_owned());
            }
        }
        self
    }
}

impl fmt::Display for ProbeSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http { path, lenient: true, .. } => write!(f, "GET {path}, lenient"),
            Self::Http { path, status, .. } => write!(f, "GET {path} = {status}"),
            Self::Tcp { .. } => f.write_str("connect"),
            Self::Grpc { service: None, .. } => f.write_str("gRPC health"),
            Self::Grpc { service: Some(service), .. } => write!(f, "gRPC health of {service}"),
            Self::Command { argv, .. } => {
                f.write_str("run")?;
                argv.iter().try_for_each(|word| write!(f, " {}", Word(word)))
            }
        }
    }
}

/// One word of a command, quoted if necessary.
struct Word<'a>(&'a str);

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:=,@%+".contains(letter);
        if !self.0.is_empty() && self.0.chars().all(plain) {
            f.write_str(self.0)
        } else {
            write!(f, "{:?}", self.0)
        }
    }
}

/// Why a probe did not pass, as a message such as "GET /healthz answered 503" or "connection
/// refused".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeFailure {
    /// The service answered, but not as expected.
    #[error("{0}")]
    Failed(String),
    /// An unexpected HTTP status below 500: the service runs, but the probe does not fit it.
    #[error("{0}")]
    Rejected(String),
    /// A lenient probe got a status of 500 or more. That fails only a new release.
    #[error("{0}")]
    ServerError(String),
    /// A lenient probe got this status, from 300 to 499. That passes, but the request may not have
    /// reached the application's code. A redirect within the site has its new path.
    #[error("answered {0}")]
    TurnedAway(u16, Option<String>),
    /// The service did not answer within the probe's timeout. It may only be busy.
    #[error("{0}")]
    TimedOut(String),
    /// Some instances did not answer in time, and the others passed.
    #[error("{0}")]
    PartlyTimedOut(String),
    /// The connection was refused, or ended before an answer.
    #[error("{0}")]
    Unreachable(String),
    /// The probe could not be run, so the service's health is unknown.
    #[error("{0}")]
    NotRun(String),
}

/// Probes a service once. Never follows redirects, never retries.
#[async_trait]
pub trait Prober: Send + Sync + 'static {
    /// Probes once, within the probe's own timeout.
    async fn probe(&self, spec: &ProbeSpec, address: SocketAddr) -> Result<(), ProbeFailure>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_descriptions_are_distinct() {
        let timeout = Duration::from_secs(1);
        let command = |arguments: &[&str]| ProbeSpec::Command {
            argv: arguments.iter().map(ToString::to_string).collect(),
            timeout,
        };
        let table = [
            (ProbeSpec::Tcp { timeout }, "connect"),
            (ProbeSpec::Grpc { service: None, timeout }, "gRPC health"),
            (
                ProbeSpec::Grpc { service: Some("shop.Cart".into()), timeout },
                "gRPC health of shop.Cart",
            ),
            (command(&["/bin/check", "--port=80"]), "run /bin/check --port=80"),
            (command(&["/bin/check", "a b", ""]), "run /bin/check \"a b\" \"\""),
        ];
        for (spec, expected) in table {
            assert_eq!(spec.to_string(), expected);
        }
    }
}
