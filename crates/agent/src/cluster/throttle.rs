//! How often a task may go through the whole fleet.
//!
//! In a large fleet entries come faster than that is done, and doing it after each would leave no time to commit them.

use std::time::Duration;

use model::fleet::Fleet;
use tokio::time::{Instant, sleep_until};

/// Least time between two passes, for each full hundred of hosts.
const EACH_HUNDRED: Duration = Duration::from_millis(3);

/// When the next pass may begin; at once in a small fleet.
pub(crate) struct Throttle(Option<Instant>);

impl Throttle {
    /// After a pass through `fleet` that has ended now.
    pub(crate) fn of(fleet: &Fleet) -> Self {
        let hundreds = u32::try_from(fleet.present().count() / 100).unwrap_or(u32::MAX);
        Self((0 < hundreds).then(|| Instant::now() + EACH_HUNDRED * hundreds))
    }

    pub(crate) async fn wait(self) {
        if let Some(next) = self.0 {
            sleep_until(next).await;
        }
    }
}
