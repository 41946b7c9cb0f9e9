//! Short POSTs, slow uploads and slow responses through a proxy.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Result, ensure};
use demo::load::{Load, LoadOptions, Totals};
use tests::{THINK_TIME, poll_until};

const LONG_WORKERS: usize = 6;
/// The number of long requests per worker that `wait_for_requests` waits for. They take at least 2
/// s, which is longer than any proxy here takes to mark a server down.
const LONG_REQUESTS_PER_WAIT: usize = 5;

pub(crate) struct Traffic {
    short: Load,
    long: Load,
}

impl Traffic {
    /// Starts the traffic, with a new connection for each request. A proxy closes idle connections
    /// when it reloads, so a client that reused connections would have to retry.
    pub(crate) fn start(target: SocketAddr) -> Self {
        let options = LoadOptions {
            short_workers: 0,
            think_time: THINK_TIME,
            max_connection_age: Some(Duration::ZERO),
            ..LoadOptions::new(target)
        };
        let short =
            LoadOptions { long_workers: 0, upload_workers: 3, long_ms: 0..=0, ..options.clone() };
        let long = LoadOptions {
            long_workers: LONG_WORKERS,
            upload_workers: 2,
            long_ms: 500..=1000,
            ..options
        };
        Self { short: Load::start_for_test(short), long: Load::start_for_test(long) }
    }

    /// Waits until many more long requests have ended.
    pub(crate) async fn wait_for_requests(&self) -> Result<()> {
        let ended = || self.long.snapshot().long_requests;
        let goal = ended() + u64::try_from(LONG_WORKERS * LONG_REQUESTS_PER_WAIT)?;
        poll_until("more long requests have ended", async || (ended() >= goal).then_some(())).await
    }

    pub(crate) fn failed(&self) -> u64 {
        self.short.snapshot().failed + self.long.snapshot().failed
    }

    /// Stops, and returns the totals of the short and of the long requests.
    pub(crate) async fn stop(self) -> [Totals; 2] {
        let (short, long) = tokio::join!(self.short.stop(), self.long.stop());
        eprintln!("short requests: {short:?}\nlong requests: {long:?}");
        [short, long]
    }

    /// Stops, and fails unless all requests succeeded, and exactly this number of releases answered
    /// them.
    pub(crate) async fn assert_no_failures(self, releases: usize) -> Result<()> {
        for totals in self.stop().await {
            ensure!(totals.failed == 0, "requests failed: {totals:#?}");
            ensure!(
                totals.releases.len() == releases,
                "expected answers of {releases} releases: {totals:#?}"
            );
        }
        Ok(())
    }
}
