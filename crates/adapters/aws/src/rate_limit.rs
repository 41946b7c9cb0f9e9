//! Rate limits and poll intervals.
//!
//! [`Bucket`] limits an agent's calls, except reads of [`secrets`]. AWS quotas are per account, so
//! a rollout must leave capacity for other programs. [`PollSchedule`] sets the delay between
//! inventory polls.

pub mod secrets;

use std::time::Duration;

/// The sustained rate limit per agent.
pub const CALLS_PER_SECOND: u32 = 5;
/// The number of calls allowed at once after an idle period.
pub const BURST: u32 = 20;
/// A call that would wait longer than this for a token is rejected, and the caller retries later.
pub const MAX_WAIT: Duration = Duration::from_secs(3);

/// A token bucket. The caller supplies the time.
#[derive(Debug)]
pub struct Bucket {
    /// The time at which the bucket is full again.
    full_at: Duration,
    /// The time to refill one token.
    refill_interval: Duration,
    /// The time to refill a whole burst.
    burst_window: Duration,
}

impl Default for Bucket {
    fn default() -> Self {
        Self::new(CALLS_PER_SECOND, BURST)
    }
}

impl Bucket {
    /// Arguments of 0 are treated as 1.
    #[must_use]
    pub fn new(calls_per_second: u32, burst: u32) -> Self {
        let refill_interval = Duration::from_secs(1) / calls_per_second.max(1);
        Self {
            full_at: Duration::ZERO,
            refill_interval,
            burst_window: refill_interval * burst.max(1),
        }
    }

    /// Reserves a token and returns how long to wait for it. Returns `None` and reserves nothing if
    /// the wait would exceed [`MAX_WAIT`]. `now` must be monotonic.
    pub fn take(&mut self, now: Duration) -> Option<Duration> {
        let wait = self.wait(now);
        if wait > MAX_WAIT {
            return None;
        }
        self.full_at = self.full_at.max(now) + self.refill_interval;
        Some(wait)
    }

    /// The time until the next token is available.
    fn wait(&self, now: Duration) -> Duration {
        // Add the burst window to `now`, because subtracting it from the refill time could
        // underflow.
        (self.full_at.max(now) + self.refill_interval).saturating_sub(now + self.burst_window)
    }

    /// Discards the burst, so that no token is available before `time`.
    fn empty_until(&mut self, time: Duration) {
        self.full_at = self.full_at.max(time + self.burst_window - self.refill_interval);
    }
}

/// The poll interval right after a change, for example while a fleet is starting.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Extra delay per listed host when each agent polls on its own. It keeps the combined rate below
/// one call per second at any fleet size.
const DELAY_PER_POLLER: Duration = Duration::from_millis(1250);

/// Computes the delay between inventory polls.
#[derive(Debug)]
pub struct PollSchedule {
    poll: Duration,
    pause: Duration,
    failures: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PollOutcome {
    Changed,
    Same,
    Failed,
}

impl PollSchedule {
    /// `poll` is the interval while the listing is unchanged.
    #[must_use]
    pub fn new(poll: Duration) -> Self {
        Self { poll, pause: MIN_POLL_INTERVAL.min(poll), failures: 0 }
    }

    /// The delay until the next poll: short after a change, then increasing. `pollers` is the
    /// number of hosts that poll on their own. `jitter`, from 0 to 1, varies the delay by ±20%
    /// to spread out hosts that started together.
    pub fn next(&mut self, outcome: PollOutcome, pollers: usize, jitter: f64) -> Duration {
        match outcome {
            PollOutcome::Failed => self.failures = self.failures.saturating_add(1),
            PollOutcome::Changed => {
                (self.failures, self.pause) = (0, MIN_POLL_INTERVAL.min(self.poll));
            }
            PollOutcome::Same => {
                (self.failures, self.pause) = (0, (self.pause * 3 / 2).min(self.poll));
            }
        }
        let backoff = match self.failures {
            0 => self.pause,
            failures => {
                (MIN_POLL_INTERVAL * 2_u32.saturating_pow(failures.min(16))).min(MAX_BACKOFF)
            }
        };
        let fleet_delay = DELAY_PER_POLLER * u32::try_from(pollers).unwrap_or(u32::MAX);
        (backoff + fleet_delay).mul_f64(0.8 + 0.4 * jitter.clamp(0.0, 1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns the earliest times at which the bucket allows calls requested at the `wanted` times.
    fn call_times(
        bucket: &mut Bucket,
        wanted: impl IntoIterator<Item = Duration>,
    ) -> Vec<Duration> {
        let mut next_free = Duration::ZERO;
        let call = |at: Duration| {
            let now = at.max(next_free);
            next_free = now + bucket.take(now)?;
            Some(next_free)
        };
        wanted.into_iter().filter_map(call).collect()
    }

    #[test]
    fn calls_never_exceed_burst_plus_rate() {
        let mut bucket = Bucket::new(5, 20);
        let wanted = (0..2000).map(|n| ms(n * 13)).chain((0..200).map(|n| ms(60_000 + n)));
        let call_times = call_times(&mut bucket, wanted);
        for (n, first) in call_times.iter().enumerate() {
            for (m, last) in call_times.iter().enumerate().skip(n) {
                let limit = 20.0 + (*last - *first).as_secs_f64() * 5.0 + 1.0;
                assert!((m - n + 1) as f64 <= limit, "{} calls in {:?}", m - n + 1, *last - *first);
            }
        }
        assert!(call_times.len() > 100, "{}", call_times.len());
    }

    #[test]
    fn long_waits_are_rejected() {
        let mut bucket = Bucket::new(1, 1);
        assert_eq!(bucket.take(ms(0)), Some(ms(0)));
        assert_eq!(bucket.take(ms(0)), Some(ms(1000)));
        assert_eq!(bucket.take(ms(0)), Some(ms(2000)));
        assert_eq!(bucket.take(ms(0)), Some(ms(3000)));
        assert_eq!(bucket.take(ms(0)), None, "wait should exceed the limit");
        assert_eq!(bucket.take(ms(2000)), Some(ms(2000)), "a rejection uses no token");
    }

    #[test]
    fn polling_slows_down_until_next_change() {
        let mut schedule = PollSchedule::new(Duration::from_secs(30));
        let mut last = schedule.next(PollOutcome::Changed, 0, 0.5);
        assert_eq!(last, Duration::from_secs(2));
        for _ in 0..20 {
            let next = schedule.next(PollOutcome::Same, 0, 0.5);
            assert!(last <= next && next <= Duration::from_secs(30), "{next:?}");
            last = next;
        }
        assert_eq!(last, Duration::from_secs(30));
        assert_eq!(schedule.next(PollOutcome::Changed, 0, 0.5), Duration::from_secs(2));
    }

    #[test]
    fn failures_back_off_until_success() {
        let mut schedule = PollSchedule::new(Duration::from_secs(30));
        let pauses: Vec<u64> =
            (0..9).map(|_| schedule.next(PollOutcome::Failed, 0, 0.5).as_secs()).collect();
        assert_eq!(pauses, [4, 8, 16, 32, 64, 128, 256, 300, 300]);
        assert_eq!(schedule.next(PollOutcome::Same, 0, 0.5), Duration::from_secs(3));
    }

    #[test]
    fn jitter_spreads_polls() {
        let pause = |jitter| {
            PollSchedule::new(Duration::from_secs(10)).next(PollOutcome::Changed, 0, jitter)
        };
        assert_eq!((pause(0.0), pause(1.0)), (ms(1600), ms(2400)));
    }

    #[test]
    fn fleet_polls_less_than_once_a_second() {
        let poll = Duration::from_secs(30);
        let min_interval =
            |outcome, pollers| PollSchedule::new(poll).next(outcome, pollers, 0.0).as_secs_f64();
        for hosts in [1, 3, 40, 500, 5_000] {
            for outcome in [PollOutcome::Changed, PollOutcome::Same, PollOutcome::Failed] {
                let combined_rate = hosts as f64 / min_interval(outcome, hosts);
                assert!(
                    combined_rate < 1.0,
                    "{hosts} hosts make {combined_rate} calls a second: {outcome:?}"
                );
            }
        }
        assert!(1.0 / min_interval(PollOutcome::Changed, 0) < 1.0, "the leader, at its fastest");
    }
}
