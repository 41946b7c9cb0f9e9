//! Detects crash loops. A crash-looping service can look healthy between exits.

use std::{collections::VecDeque, time::Duration};

use crate::Timestamp;

/// This many restarts within [`WINDOW`] count as a crash loop.
pub(super) const LOOP_RESTARTS: usize = 3;
const WINDOW: Duration = Duration::from_secs(5 * 60);
/// A crash loop ends after this long without a restart.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The times of the keeper's latest restarts of the service.
#[derive(Debug, Default)]
pub(crate) struct Restarts {
    /// The keeper's restart count. The first reading is only a baseline, because the times of
    /// earlier restarts are unknown.
    count: Option<u32>,
    times: VecDeque<Timestamp>,
}

impl Restarts {
    pub(crate) fn record(&mut self, count: u32, now: Timestamp) {
        match self.count.replace(count) {
            Some(before) if before < count => self.times.push_back(now),
            // A change has started another process.
            Some(before) if count < before => self.times.clear(),
            _ => (),
        }
        if self.times.len() > LOOP_RESTARTS {
            self.times.pop_front();
        }
    }

    pub(crate) fn is_loop(&self, now: Timestamp) -> bool {
        let (Some(first), Some(last)) = (self.times.front(), self.times.back()) else {
            return false;
        };
        self.times.len() == LOOP_RESTARTS
            && last.since(*first) < WINDOW
            && now.since(*last) < STABLE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Timestamp {
        Timestamp::default() + Duration::from_secs(secs)
    }

    fn restarted_at(times: &[u64]) -> Restarts {
        let mut restarts = Restarts::default();
        restarts.record(40, at(0));
        (41..).zip(times).for_each(|(count, secs)| restarts.record(count, at(*secs)));
        restarts
    }

    #[test]
    fn three_restarts_in_five_minutes_are_a_crash_loop() {
        assert!(!restarted_at(&[1, 2]).is_loop(at(3)));
        assert!(!restarted_at(&[1, 200, 400]).is_loop(at(401)));
        let mut restarts = restarted_at(&[1, 500, 510, 520]);
        assert_eq!([579, 580].map(|secs| restarts.is_loop(at(secs))), [true, false]);
        restarts.record(0, at(521));
        assert!(!restarts.is_loop(at(522)), "a new release runs");
    }
}
