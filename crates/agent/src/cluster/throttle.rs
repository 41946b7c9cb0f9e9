//! Limits how often a task scans the whole fleet.
//!
//! In a large fleet, log entries arrive faster than a scan completes. Scanning after each one would
//! leave no time to commit them.

use std::time::Duration;

use model::fleet::Fleet;
use tokio::time::{Instant, sleep_until};

/// Minimum time between two scans, per full hundred hosts.
const PAUSE_PER_100_HOSTS: Duration = Duration::from_millis(3);

/// The earliest start of the next scan; `None` in a small fleet.
pub(crate) struct Throttle(Option<Instant>);

impl Throttle {
    /// Call this when a scan of `fleet` has just finished.
    pub(crate) fn after_scan(fleet: &Fleet) -> Self {
        let hundreds = u32::try_from(fleet.present().count() / 100).unwrap_or(u32::MAX);
        Self((hundreds > 0).then(|| Instant::now() + PAUSE_PER_100_HOSTS * hundreds))
    }

    pub(crate) async fn wait(self) {
        if let Some(next) = self.0 {
            sleep_until(next).await;
        }
    }
}
