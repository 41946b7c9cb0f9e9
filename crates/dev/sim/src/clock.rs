//! A host's boot-time clock, with an offset and drift.

use model::Timestamp;

use crate::SimTime;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    /// The true time at which the clock read `offset`.
    started_at: SimTime,
    offset: u64,
    /// Clock milliseconds per true second.
    rate: u64,
}

impl Clock {
    #[must_use]
    pub(crate) const fn new(started_at: SimTime, offset: u64, rate: u64) -> Self {
        Self { started_at, offset, rate }
    }

    #[must_use]
    pub(crate) fn read(&self, at: SimTime) -> Timestamp {
        Timestamp(self.offset + at.saturating_sub(self.started_at) * self.rate / 1000)
    }

    /// The earliest true time at which the clock reaches `reading`.
    #[must_use]
    pub(crate) fn time_of(&self, reading: Timestamp) -> SimTime {
        self.started_at + (reading.0.saturating_sub(self.offset) * 1000).div_ceil(self.rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_returns_earliest_time_of_a_reading() {
        for rate in [950, 999, 1000, 1007, 1050] {
            let clock = Clock::new(77, 500_000, rate);
            for reading in (500_000..500_400).map(Timestamp) {
                let at = clock.time_of(reading);
                assert!(reading <= clock.read(at), "{rate}: {reading:?}");
                assert!(at == 77 || clock.read(at - 1) < reading, "{rate}: {reading:?}");
            }
        }
    }
}
