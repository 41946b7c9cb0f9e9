//! Time and size limits.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::Error;

/// The limits of one request. `None`, the default, means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// Timeout for opening each connection, including name lookup, TCP, proxy tunnel and TLS.
    pub connect: Option<Duration>,
    /// Timeout from the start of the request until the final response's headers arrive.
    pub first_byte: Option<Duration>,
    /// Timeout for each read of the body.
    pub stall: Option<Duration>,
    /// Timeout for the whole request, including the response body.
    pub total: Option<Duration>,
    /// Maximum size of the response body.
    pub body_bytes: Option<u64>,
}

/// A running timeout.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    start: Instant,
    limit: Option<Duration>,
    awaited: &'static str,
}

impl Deadline {
    pub(crate) fn start(limit: Option<Duration>, awaited: &'static str) -> Self {
        Self { start: Instant::now(), limit, awaited }
    }

    pub(crate) async fn run<T>(
        self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some((limit, end)) =
            self.limit.and_then(|limit| Some((limit, self.start.checked_add(limit)?)))
        else {
            return work.await;
        };
        let timeout = Error::Timeout { awaited: self.awaited, limit };
        // Check the deadline explicitly: tokio polls the future first, so an always-ready body
        // would never time out.
        if end <= Instant::now() {
            return Err(timeout);
        }
        timeout_at(end, work).await.unwrap_or(Err(timeout))
    }
}
