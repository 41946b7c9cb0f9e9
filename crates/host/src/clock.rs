//! The boot-time clock: it counts while the machine sleeps, and nobody can set it.

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use model::{Timestamp, time::WallTime};
use rustix::time::{ClockId, clock_gettime};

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
    WallTime(u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX).saturating_add_signed(wrong_by()))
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
        tokio::time::sleep(left.min(SECOND)).await;
    }
}

/// Sleeps until the next multiple of `period`, shifted by an offset that is random for each process. Without the offset, hosts that
/// start together would all call the leader at the same moment.
pub async fn tick(period: Duration) {
    static OFFSET: LazyLock<Duration> = LazyLock::new(|| Duration::from_millis(rand::random::<u32>().into()));
    tokio::time::sleep(rest_of(period, Duration::from_millis(now().0) + *OFFSET)).await;
}

fn rest_of(period: Duration, since: Duration) -> Duration {
    period - Duration::from_nanos_u128(since.as_nanos() % period.as_nanos().max(1))
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_fall_on_multiples_of_their_period_and_are_never_now() {
        let rest = |period, since| rest_of(Duration::from_millis(period), Duration::from_millis(since));
        let rests = [rest(500, 7_300), rest(1_000, 7_300), rest(2_000, 7_300), rest(500, 7_500)];
        assert_eq!(rests, [200, 700, 700, 500].map(Duration::from_millis));
    }
}
