//! Tells a busy process from one whose time-outs count against its release.

use std::time::Duration;

use crate::{Timestamp, host::ProbeError};

/// Long enough for a slow request to free the only worker. A hung canary gets requests for this
/// long.
const BUSY_LIMIT: Duration = Duration::from_secs(15);

/// The times of the first and the last of consecutive probes that timed out.
#[derive(Debug, Default)]
pub(crate) struct Timeouts(Option<(Timestamp, Timestamp)>);

impl Timeouts {
    pub(crate) fn record(&mut self, result: &Result<(), ProbeError>, now: Timestamp) {
        match result {
            Err(ProbeError::TimedOut(_) | ProbeError::PartlyTimedOut(_)) => {
                let first = self.0.map_or(now, |(first, _)| first);
                self.0 = Some((first, now));
            }
            Err(ProbeError::NotRun(_)) => (),
            _ => self.0 = None,
        }
    }

    pub(crate) fn length(&self) -> Duration {
        self.0.map_or(Duration::ZERO, |(first, last)| last.since(first))
    }

    pub(crate) fn may_be_busy(&self) -> bool {
        self.0.is_some_and(|(first, last)| last.since(first) < BUSY_LIMIT)
    }
}
