//! Exponential backoff.

use std::time::Duration;

/// Pauses between retries, which double up to a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The pause before the first retry.
    pub first: Duration,
    /// The longest pause.
    pub max: Duration,
}

impl Backoff {
    /// The pause after `retries` earlier retries.
    #[must_use]
    pub fn pause(self, retries: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(retries)).min(self.max)
    }

    /// Returns the next pause and increments `retries`, which the caller resets after a success.
    #[must_use]
    pub fn next(self, retries: &mut u32) -> Duration {
        self.pause(std::mem::replace(retries, retries.saturating_add(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit() {
        let backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(5) };
        let mut retries = 0;
        assert_eq!([(); 5].map(|()| backoff.next(&mut retries).as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.pause(u32::MAX), backoff.max);
    }
}
