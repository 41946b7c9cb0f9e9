//! A load generator that counts every failed request.
//!
//! Guarantees: a request that was sent and got no complete 2xx response counts as failed, and is
//! never retried. If the server closes a keep-alive connection *between* requests, that is not a
//! failure: the client reconnects.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rand::RngExt;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

mod caller;

use caller::{CallResult, Caller, RequestSpec};

use crate::failure;

/// Maximum number of distinct failure reasons to record. Further reasons are only counted.
pub const REASONS_LIMIT: usize = 20;

/// The target and the request mix. Each worker sends one request at a time.
#[derive(Debug, Clone)]
pub struct LoadOptions {
    pub target: SocketAddr,
    /// Workers that send short requests. Half of them send POSTs.
    pub short_workers: usize,
    /// A worker's pause after each request.
    pub think_time: Duration,
    pub long_workers: usize,
    pub upload_workers: usize,
    /// The range from which the duration of each long request or upload is drawn.
    pub long_ms: RangeInclusive<u64>,
    /// Request timeout, in addition to the intended duration of a long request or upload.
    pub timeout: Duration,
    /// Maximum age at which a connection is reused. `None` means unlimited.
    pub max_connection_age: Option<Duration>,
}

impl LoadOptions {
    /// A steady load of short and long requests and of uploads on `target`.
    #[must_use]
    pub fn new(target: SocketAddr) -> Self {
        Self {
            target,
            short_workers: 8,
            think_time: Duration::from_millis(5),
            long_workers: 4,
            upload_workers: 2,
            long_ms: 300..=1500,
            timeout: Duration::from_secs(10),
            max_connection_age: None,
        }
    }
}

/// Statistics of the finished requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// All requests, including long ones, uploads and failures.
    pub requests: u64,
    pub long_requests: u64,
    pub uploads: u64,
    pub failed: u64,
    /// Failure counts for the first [`REASONS_LIMIT`] distinct reasons.
    pub reasons: BTreeMap<String, u64>,
    /// Failures for other reasons.
    pub other_reasons: u64,
    /// Successful responses per release.
    pub releases: BTreeMap<String, u64>,
    /// Connection attempts.
    pub connections: u64,
}

/// A running load generator. Dropping it aborts the requests in flight.
#[derive(Debug)]
pub struct Load {
    totals: Arc<Mutex<Totals>>,
    stop: CancellationToken,
    workers: JoinSet<()>,
    forbids_retry: bool,
}

impl Load {
    /// Starts the load on the current runtime.
    #[must_use]
    pub fn start(options: LoadOptions) -> Self {
        let options = Arc::new(options);
        let totals = Arc::default();
        let stop = CancellationToken::new();
        let mut workers = JoinSet::new();
        let LoadOptions { short_workers, long_workers, upload_workers, .. } = *options;
        let all = [
            (Kind::Short, short_workers.div_ceil(2)),
            (Kind::Post, short_workers / 2),
            (Kind::Long, long_workers),
            (Kind::Upload, upload_workers),
        ];
        for kind in all.into_iter().flat_map(|(kind, workers)| std::iter::repeat_n(kind, workers)) {
            workers.spawn(work(options.clone(), kind, Arc::clone(&totals), stop.clone()));
        }
        Self { totals, stop, workers, forbids_retry: false }
    }

    /// Starts the load for a test, which is [not retried](failure::forbid_retry) if a request
    /// fails.
    #[must_use]
    pub fn start_for_test(options: LoadOptions) -> Self {
        let mut load = Self::start(options);
        load.forbids_retry = true;
        load
    }

    /// The totals so far.
    #[must_use]
    pub fn snapshot(&self) -> Totals {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends no more requests, and waits for those in flight.
    pub async fn stop(mut self) -> Totals {
        self.stop.cancel();
        while let Some(result) = self.workers.join_next().await {
            result.expect("worker should not panic");
        }
        self.snapshot()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let Totals { failed, reasons, .. } = self.snapshot();
        if self.forbids_retry && failed > 0 {
            failure::forbid_retry(format!("{failed} requests failed: {reasons:?}"));
        }
    }
}

/// The kind of request that a worker sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Short,
    Post,
    /// The response body is streamed slowly.
    Long,
    /// The request body is streamed slowly.
    Upload,
}

/// Sends requests and records their results until `stop` is cancelled.
async fn work(
    options: Arc<LoadOptions>,
    kind: Kind,
    totals: Arc<Mutex<Totals>>,
    stop: CancellationToken,
) {
    let mut caller = Caller::new(options.target, options.max_connection_age);
    while !stop.is_cancelled() {
        let ms = if matches!(kind, Kind::Short | Kind::Post) {
            0
        } else {
            rand::rng().random_range(options.long_ms.clone())
        };
        let duration = Duration::from_millis(ms);
        let spec = match kind {
            Kind::Short => RequestSpec::Get("/".to_owned()),
            Kind::Post => RequestSpec::Post,
            Kind::Long => RequestSpec::Get(format!("/slow?ms={ms}")),
            Kind::Upload => RequestSpec::Upload(duration),
        };
        let result = caller.call(&spec, options.timeout + duration).await;
        totals.lock().unwrap_or_else(PoisonError::into_inner).count(kind, result);
        stop.run_until_cancelled(tokio::time::sleep(options.think_time)).await;
    }
}

impl Totals {
    fn count(&mut self, kind: Kind, result: CallResult) {
        self.requests += 1;
        self.long_requests += u64::from(kind == Kind::Long);
        self.uploads += u64::from(kind == Kind::Upload);
        self.connections += result.connections;
        match result.outcome {
            Ok(release) => *self.releases.entry(release).or_default() += 1,
            Err(reason) => {
                self.failed += 1;
                if self.reasons.len() < REASONS_LIMIT || self.reasons.contains_key(&reason) {
                    *self.reasons.entry(reason).or_default() += 1;
                } else {
                    self.other_reasons += 1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_limit_reasons_but_count_all_failures() {
        let mut totals = Totals::default();
        for round in 0..2 {
            for reason in 0..REASONS_LIMIT + 5 {
                let outcome = Err(format!("reason {reason:02}"));
                let kind = if round == 0 { Kind::Long } else { Kind::Upload };
                totals.count(kind, CallResult { outcome, connections: 1 });
            }
        }
        totals.count(Kind::Short, CallResult { outcome: Ok("r1".to_owned()), connections: 0 });
        assert_eq!((totals.requests, totals.failed), (51, 50));
        assert_eq!((totals.long_requests, totals.uploads), (25, 25));
        assert_eq!((totals.reasons.len(), totals.other_reasons), (REASONS_LIMIT, 10));
        assert_eq!(totals.reasons["reason 00"], 2);
        assert_eq!(totals.releases["r1"], 1);
    }
}
