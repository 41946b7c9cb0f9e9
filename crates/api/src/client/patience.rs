//! Repeats a call that was definitely not applied, while the cluster has no leader.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{Client, ClientError};
use crate::{MaybeStale as _, Stale, sentences};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How long a client waits for a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Patience {
    /// Not at all, for a caller that polls.
    None,
    /// For [`Timeouts::election`](super::Timeouts::election). A query that finds no majority ends
    /// at once.
    #[default]
    Election,
    /// For [`Timeouts::quorum`](super::Timeouts::quorum), also without a majority.
    Outage,
    /// For this long over all calls, also without a majority.
    Timeout(Duration),
}

/// A client's patience. Clones share the time spent, so that a command waits once for one outage.
#[derive(Clone, Default)]
pub(super) struct Retries {
    patience: Patience,
    spent: Arc<Mutex<Duration>>,
    notify: Option<fn(&str)>,
}

impl Retries {
    fn spent(&self) -> MutexGuard<'_, Duration> {
        self.spent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Sets the patience. `notify` gets the reason when a call begins to wait.
    #[must_use]
    pub fn with_patience(self, patience: Patience, notify: fn(&str)) -> Self {
        Self { retries: Retries { patience, notify: Some(notify), ..Retries::default() }, ..self }
    }

    /// A client that repeats no call, as for a caller that polls.
    #[must_use]
    pub fn without_retries(&self) -> Self {
        Self { retries: Retries { patience: Patience::None, ..Retries::default() }, ..self.clone() }
    }

    /// The part of a command's `timeout` that its calls have not spent waiting for a leader.
    #[must_use]
    pub fn remaining(&self, timeout: Duration) -> Duration {
        timeout.saturating_sub(*self.retries.spent())
    }

    /// An agent that is cut off reports the others as lost. Replaces its advice if another agent
    /// reaches a majority.
    pub(super) async fn check_lost_majority(&self, mut error: ClientError) -> ClientError {
        if let ClientError::NoQuorum { reason, next, .. } = &mut error
            && sentences::lacks_majority(reason)
            && self.agents.count() > 1
            && let Ok(cluster) = self.without_retries().cluster().await
            && cluster.reaches_majority()
        {
            *next = Some("retry: another agent reaches a majority, so this one is cut off".into());
        }
        error
    }

    /// Begins a new count after a sign of a leader. A command's timeout keeps running.
    pub(super) fn end_outage(&self) {
        if !matches!(self.retries.patience, Patience::Timeout(_)) {
            *self.retries.spent() = Duration::ZERO;
        }
    }

    /// Makes attempts until one is conclusive, or the patience ends. Returns the last result.
    pub(super) async fn retry<R, F: Future<Output = Result<R, ClientError>>>(
        &self,
        attempt: impl Fn() -> F,
        why_stale: fn(&R) -> Option<Stale>,
    ) -> Result<R, ClientError> {
        let Retries { patience, mut notify, .. } = self.retries;
        let (limit, outlasts_outage) = match patience {
            Patience::None => (Duration::ZERO, false),
            Patience::Election => (self.agents.timeouts.election, false),
            Patience::Outage => (self.agents.timeouts.quorum, true),
            Patience::Timeout(timeout) => (timeout, true),
        };

        let mut counted_until = Instant::now();
        let mut has_retried = false;
        loop {
            let result = attempt().await;
            let reason = match &result {
                Ok(response) => why_stale(response)
                    .filter(|stale| outlasts_outage || stale.is_election())
                    .map(|stale| stale.reason),
                Err(ClientError::NoQuorum { reason, .. }) if sentences::is_leaderless(reason) => {
                    Some(reason.clone())
                }
                // Until an agent has responded, a wrong address is more likely than an outage.
                Err(error @ ClientError::Unreachable { .. })
                    if has_retried || (outlasts_outage && self.agents.has_answered()) =>
                {
                    Some(error.to_string())
                }
                Err(_) => None,
            };
            let Some(reason) = reason else {
                if has_retried {
                    self.end_outage();
                }
                return result;
            };

            *self.retries.spent() += counted_until.elapsed();
            counted_until = Instant::now();
            if self.remaining(limit) <= RETRY_PAUSE {
                return result;
            }
            if let Some(notify) = notify.take() {
                notify(&model::output::sanitize(&reason));
            }
            has_retried = true;
            sleep(RETRY_PAUSE).await;
        }
    }
}
