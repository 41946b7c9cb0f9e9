//! Errors of a request.

use std::time::Duration;

/// A request that failed. The message includes the cause, and is safe to log: see the crate's
/// documentation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The URL or a header is invalid. Nothing was sent, and a retry cannot succeed.
    #[error("invalid request: {0}")]
    Invalid(&'static str),
    /// The name lookup or the TCP connection failed.
    #[error("connect to {server}: {cause}")]
    Connect {
        /// Host and port.
        server: String,
        /// The OS error.
        cause: String,
    },
    /// The system has no root certificates.
    #[error("no root certificates found (install ca-certificates, or set SSL_CERT_FILE)")]
    NoRoots,
    /// The TLS handshake failed.
    #[error("TLS handshake with {server}: {cause}")]
    Tls {
        /// Host and port.
        server: String,
        /// For example, an untrusted certificate.
        cause: String,
    },
    /// The proxy is misconfigured, is unreachable or refused the request.
    #[error(
        "proxy: {0}; check HTTP_PROXY, HTTPS_PROXY and ALL_PROXY, or add the server to NO_PROXY"
    )]
    Proxy(String),
    /// The connection broke, or the response is not valid HTTP.
    #[error("request to {server}: {cause}")]
    Http {
        /// Host and port.
        server: String,
        /// The HTTP or OS error.
        cause: String,
    },
    /// A time limit was reached.
    #[error("no {awaited} within {} s", limit.as_secs_f64())]
    Timeout {
        /// The event that timed out: "connection", "answer" or "data".
        awaited: &'static str,
        limit: Duration,
    },
    /// The response body exceeds this many bytes.
    #[error("the response is larger than {0} bytes")]
    TooLarge(u64),
    /// A redirect was not followed, for this reason.
    #[error("redirect refused: {0}; correct the redirect, or use another URL")]
    Redirect(&'static str),
    /// The caller's [`RedirectPolicy`](crate::RedirectPolicy) refused a redirect.
    #[error("redirect to {origin} refused: {reason}")]
    RedirectPolicy {
        /// The scheme, host and port of the target.
        origin: String,
        reason: String,
    },
}

/// Formats the innermost error, because hyper's outer errors only name the layer that failed.
pub(crate) fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
