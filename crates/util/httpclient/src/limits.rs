//! Time and size limits.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::Error;

/// The limits of one request. `None`, the default, means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// The time to open each connection: name lookup, TCP, proxy tunnel and TLS.
    pub connect: Option<Duration>,
    /// The time from the start of the request to the final response's headers.
    pub first_byte: Option<Duration>,
    /// The time that each read of the body may wait for data.
    pub stall: Option<Duration>,
    /// The time from the start of the request to the end of the body.
    pub total: Option<Duration>,
    /// The size of the response body.
    pub body_bytes: Option<u64>,
}

/// A time limit that has started.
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

    pub(crate) async fn run<T>(self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let Some((limit, end)) = self.limit.and_then(|limit| Some((limit, self.start.checked_add(limit)?)))
        else {
            return work.await;
        };
        let timeout = Error::Timeout { awaited: self.awaited, limit };
        // Tokio polls the work first, so a body that always has data ready would never time out.
        if end <= Instant::now() {
            return Err(timeout);
        }
        timeout_at(end, work).await.unwrap_or(Err(timeout))
    }
}
