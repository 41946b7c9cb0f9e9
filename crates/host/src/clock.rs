//! Clocks and timers. Durations use the boot-time clock, which counts during suspend and cannot be
//! set.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use model::{Timestamp, time::WallTime};
use rustix::time::{ClockId, clock_gettime};

const SECOND: Duration = Duration::from_secs(1);

/// The current time of this machine's boot-time clock.
#[must_use]
pub fn now() -> Timestamp {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec);
    let nanos = u64::try_from(time.tv_nsec);
    Timestamp(seconds.unwrap_or_default() * 1000 + nanos.unwrap_or_default() / 1_000_000)
}

/// The wall-clock time, for display, and for the expiry of signed calls and of assets.
#[must_use]
pub fn wall() -> WallTime {
    WallTime(
        u64::try_from(since_epoch().as_millis())
            .unwrap_or(u64::MAX)
            .saturating_add_signed(test_skew_ms()),
    )
}

/// The clock skew that a test asks for, in milliseconds, since the system has no per-process wall
/// clock. Always 0 in a release build.
fn test_skew_ms() -> i64 {
    let skew =
        cfg!(debug_assertions).then(|| std::env::var("DEPLOYINATOR_WRONG_CLOCK_MS").ok()).flatten();
    skew.and_then(|ms| ms.parse().ok()).unwrap_or_default()
}

/// Sleeps until `moment`, or forever if it is `None`.
pub async fn sleep_until(moment: Option<Timestamp>) {
    let Some(moment) = moment else { return std::future::pending().await };
    loop {
        let left = moment.since(now());
        if left.is_zero() {
            return;
        }
        // Timers stop during suspend, so a long wait rereads the clock.
        tokio::time::sleep(left.min(SECOND)).await;
    }
}

/// Sleeps until the next multiple of `period`, shifted by an offset that is random for each
/// process. Without the offset, hosts that start together would all call the leader at the same
/// moment.
pub async fn tick(period: Duration) {
    static OFFSET: LazyLock<Duration> =
        LazyLock::new(|| Duration::from_millis(rand::random::<u32>().into()));
    tokio::time::sleep(until_next_tick(period, Duration::from_millis(now().0) + *OFFSET)).await;
}

fn until_next_tick(period: Duration, since: Duration) -> Duration {
    period - Duration::from_nanos_u128(since.as_nanos() % period.as_nanos().max(1))
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_tick_is_aligned_and_in_the_future() {
        let wait = |period, since| {
            until_next_tick(Duration::from_millis(period), Duration::from_millis(since))
        };
        let waits = [wait(500, 7_300), wait(1_000, 7_300), wait(2_000, 7_300), wait(500, 7_500)];
        assert_eq!(waits, [200, 700, 700, 500].map(Duration::from_millis));
    }
}
