//! Limits how often a task scans the whole fleet.
//!
//! In a large fleet, log entries arrive faster than a scan completes. Scanning after each one would
//! leave no time to commit them.

use std::time::Duration;

use model::fleet::Fleet;
use tokio::time::{Instant, sleep_until};

/// Minimum time between two scans, per full hundred hosts.
const PAUSE_PER_100_HOSTS: Duration = Duration::from_millis(2);
/// Added for each hundred services, counted on every host.
const PAUSE_PER_100_SERVICES: Duration = Duration::from_millis(1);

/// The earliest start of the next scan; `None` in a small fleet.
pub(crate) struct Throttle(Option<Instant>);

impl Throttle {
    /// Call this when a scan of `fleet` has just finished.
    pub(crate) fn after_scan(fleet: &Fleet) -> Self {
        let hosts = fleet.present().count();
        if hosts < 100 {
            return Self(None);
        }

        let services: usize = fleet.present().map(|(_, host)| host.services.len()).sum();
        let hundreds = |count: usize| u32::try_from(count / 100).unwrap_or(u32::MAX);
        let pause =
            PAUSE_PER_100_HOSTS * hundreds(hosts) + PAUSE_PER_100_SERVICES * hundreds(services);
        Self(Some(Instant::now() + pause))
    }

    pub(crate) async fn wait(self) {
        if let Some(next) = self.0 {
            sleep_until(next).await;
        }
    }
}
