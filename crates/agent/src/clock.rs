//! The boot-time clock: it counts while the machine sleeps, and nobody can set it.

use std::{sync::LazyLock, time::Duration};

use model::{Timestamp, time::WallTime};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// The time now, of this machine's boot-time clock.
#[must_use]
pub fn now() -> Timestamp {
    let time = clock_gettime(ClockId::Boottime);
    let (seconds, nanos) = (u64::try_from(time.tv_sec), u64::try_from(time.tv_nsec));
    Timestamp(seconds.unwrap_or_default() * 1000 + nanos.unwrap_or_default() / 1_000_000)
}

/// The time of day: for people, and for the end of signed calls.
#[must_use]
pub fn wall() -> WallTime {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX).saturating_add_signed(wrong_by()))
}

/// By how much a test wants this host's clock to be wrong, in milliseconds: no system has one for each process. Not in a release build.
fn wrong_by() -> i64 {
    let asked = cfg!(debug_assertions).then(|| std::env::var("DEPLOYINATOR_WRONG_CLOCK_MS").ok()).flatten();
    asked.and_then(|ms| ms.parse().ok()).unwrap_or_default()
}

/// Returns when the moment has come; never, when there is none.
pub async fn sleep_until(moment: Option<Timestamp>) {
    let Some(moment) = moment else { return std::future::pending().await };
    loop {
        let left = moment.since(now());
        if left.is_zero() {
            return;
        }
        // Timers do not count a sleep of the machine, so that long waits look at the clock again.
        let look = next_tick(SECOND);
        tokio::time::sleep_until(look.min(Instant::now() + left.min(SECOND))).await;
    }
}

/// Sleeps for at most `period`. Loops that use it wake together: at rest, waking costs more than what they do.
pub async fn tick(period: Duration) {
    tokio::time::sleep_until(next_tick(period)).await;
}

/// Counted from this process's start, so that the hosts of a fleet are not in step.
fn next_tick(period: Duration) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let (start, now) = (*START, Instant::now());
    let into = now.duration_since(start).as_nanos() % period.as_nanos().max(1);
    now + (period - Duration::from_nanos_u128(into))
}
