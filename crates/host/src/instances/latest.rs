//! Keeps the latest observation of each keeper, so that responses that arrive out of order do not
//! mix two points in time.
//!
//! Several calls query all keepers concurrently, and each call sums the keepers' change counters.
//! Without this module, two calls could get the same sum for different states, or a smaller sum
//! after a larger one.
//!
//! The sum still decreases if a keeper has lost its record and restarted its counter. Such a
//! response is not out of order, so it is accepted. When the host machine sees the smaller sum, it
//! requests a fresh observation.

use std::sync::{Mutex, PoisonError};

use ports::supervisor::Observation;

/// A logical time that orders requests and responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogicalTime(u64);

/// The latest observation of each keeper.
#[derive(Debug)]
pub(super) struct LatestObservations {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    now: u64,
    /// Each keeper's latest observation, and when it arrived.
    latest: Vec<Option<(Observation, LogicalTime)>>,
}

impl LatestObservations {
    pub(super) fn new(keepers: usize) -> Self {
        Self { state: Mutex::new(State { now: 0, latest: vec![None; keepers] }) }
    }

    /// Returns the time of a request. Call it before querying a keeper.
    pub(super) fn begin_request(&self) -> LogicalTime {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.now += 1;
        LogicalTime(state.now)
    }

    /// Records the response to a request made at `requested_at`. Returns it, or a newer observation
    /// that overtook it.
    pub(super) fn record_response(
        &self,
        number: usize,
        requested_at: LogicalTime,
        response: Observation,
    ) -> Observation {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.now += 1;
        let now = LogicalTime(state.now);
        let Some(latest) = state.latest.get_mut(number) else { return response };
        if let Some((newer, received)) =
            latest.as_ref().filter(|(last, _)| response.change_count < last.change_count)
            && requested_at < *received
        {
            return newer.clone();
        }
        *latest = Some((response.clone(), now));
        response
    }
}

#[cfg(test)]
mod tests {
    use ports::supervisor::Process;

    use super::*;

    fn observation(change: u64) -> Observation {
        Observation {
            change_count: change,
            process: Process::Stopped,
            migration: None,
            fence: None,
            beside: None,
            instances: Vec::new(),
        }
    }

    #[test]
    fn an_overtaken_response_is_replaced_by_the_newer_one() {
        let newest = LatestObservations::new(2);
        let first = newest.begin_request();
        let second = newest.begin_request();
        assert_eq!(newest.record_response(0, second, observation(11)).change_count, 11);
        assert_eq!(
            newest.record_response(1, first, observation(3)).change_count,
            3,
            "keepers should be independent"
        );
        assert_eq!(
            newest.record_response(0, first, observation(10)).change_count,
            11,
            "the newer response overtook it"
        );
    }

    #[test]
    fn a_restarted_change_counter_is_accepted() {
        let newest = LatestObservations::new(1);
        let first = newest.begin_request();
        newest.record_response(0, first, observation(11));
        let second = newest.begin_request();
        assert_eq!(newest.record_response(0, second, observation(1)).change_count, 1);
    }
}
