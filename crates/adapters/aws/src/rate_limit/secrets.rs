//! The rate limit for reads from one secret store, and the backoff when that store throttles.

use std::time::Duration;

use model::Backoff;

use super::Bucket;

/// Parameter Store's default quota is 40 calls per second per account. At this rate, ten hosts that
/// read their secrets concurrently leave a quarter of the quota for other programs.
pub const PARAMETERS_PER_SECOND: u32 = 3;
/// Higher than the rate for Parameter Store, because Secrets Manager has a much larger quota.
pub const SECRETS_PER_SECOND: u32 = 20;
/// The rate for a configuration check, which runs once and must finish within seconds.
pub const CHECKS_PER_SECOND: u32 = 30;
/// Large enough to read 30 parameters within the two seconds that a service start waits for its
/// secrets.
const BURST: u32 = 25;

const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), max: Duration::from_secs(8) };
/// Just enough doublings to reach the maximum backoff. More would slow down recovery after a
/// success.
const MAX_DOUBLINGS: u32 = 4;

/// Decides when the next read may begin. The caller supplies a monotonic time.
#[derive(Debug)]
pub struct Limiter {
    bucket: Bucket,
    paused_until: Duration,
    doublings: u32,
}

impl Limiter {
    /// Starts with a full burst.
    #[must_use]
    pub fn new(reads_per_second: u32) -> Self {
        Self {
            bucket: Bucket::new(reads_per_second, BURST),
            paused_until: Duration::ZERO,
            doublings: 0,
        }
    }

    /// Takes a token, or returns how long to wait before retrying. Nothing is reserved, so a
    /// cancelled wait costs no token.
    pub fn wait(&mut self, now: Duration) -> Option<Duration> {
        let wait = self.paused_until.saturating_sub(now).max(self.bucket.wait(now));
        if wait.is_zero() {
            self.bucket.take(now);
            return None;
        }
        Some(wait)
    }

    /// Pauses all reads. `jitter`, from 0 to 1, spreads out hosts that were throttled together.
    pub fn throttled(&mut self, now: Duration, jitter: f64) {
        // Concurrent reads that are all throttled increase the backoff only once.
        if now < self.paused_until {
            return;
        }
        let backoff = BACKOFF.pause(self.doublings);
        self.paused_until = now + backoff.mul_f64(0.5 + 0.5 * jitter.clamp(0.0, 1.0));
        self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
        // A burst after the pause would be throttled again.
        self.bucket.empty_until(self.paused_until);
    }

    /// Halves the next backoff. One success does not show that the overload is over.
    pub fn succeeded(&mut self) {
        self.doublings = self.doublings.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Advances `now` until a token is available, and takes it.
    fn read(limiter: &mut Limiter, now: &mut Duration) -> Duration {
        while let Some(wait) = limiter.wait(*now) {
            *now += wait;
        }
        *now
    }

    #[test]
    fn reads_follow_burst_then_rate() {
        let mut limiter = Limiter::new(PARAMETERS_PER_SECOND);
        let mut now = Duration::ZERO;
        let times: Vec<u64> = (0..200).map(|_| read(&mut limiter, &mut now).as_secs()).collect();
        assert_eq!((times[24], times[29], times[199]), (0, 1, 58));
    }

    #[test]
    fn throttling_doubles_the_pause_and_success_halves_it() {
        let mut limiter = Limiter::new(1000);
        let mut now = Duration::ZERO;
        let mut pause = |limiter: &mut Limiter, jitter| {
            let began = now;
            limiter.throttled(now, jitter);
            limiter.throttled(now, jitter);
            (read(limiter, &mut now) - began).as_millis()
        };
        let pauses: Vec<u128> = (0..6).map(|_| pause(&mut limiter, 1.0)).collect();
        assert_eq!(pauses, [500, 1000, 2000, 4000, 8000, 8000]);
        assert_eq!(pause(&mut limiter, 0.0), 4000, "jitter takes off up to half");
        limiter.succeeded();
        assert_eq!(pause(&mut limiter, 1.0), 4000);
    }

    #[test]
    fn no_burst_follows_a_pause() {
        let mut limiter = Limiter::new(4);
        let mut now = Duration::ZERO;
        limiter.throttled(now, 1.0);
        let times: Vec<u128> = (0..3).map(|_| read(&mut limiter, &mut now).as_millis()).collect();
        assert_eq!(times, [500, 750, 1000]);
    }
}
