//! A caller's position in each host's logs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use api::{
    LogPositions,
    v1::{LogPlace, logs_response::Item},
};
use model::HostId;

/// A caller's position in each log of one host. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostCursor(Arc<Mutex<LogPositions>>);

impl HostCursor {
    fn lock(&self) -> MutexGuard<'_, LogPositions> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn all(&self) -> Vec<LogPlace> {
        self.lock().all()
    }

    pub(super) fn advance(&self, item: &Item) {
        let mut positions = self.lock();
        match item {
            Item::Host(host) => host.places.iter().for_each(|position| positions.seek(position)),
            Item::Lines(_) | Item::Gap(_) => positions.advance(item),
        }
    }
}

/// A caller's positions, by host. A host that leaves and returns resumes from its last position.
#[derive(Debug, Default)]
pub(crate) struct Cursors(BTreeMap<String, HostCursor>);

impl Cursors {
    /// Starts from the positions in a caller's request.
    pub(crate) fn new(after: &[LogPlace]) -> Self {
        let mut all = Self::default();
        for position in after {
            all.0.entry(position.host.clone()).or_default().lock().seek(position);
        }
        all
    }

    /// The positions for one host.
    pub(crate) fn of(&mut self, host: &HostId) -> HostCursor {
        self.0.entry(host.to_string()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use api::{
        LogKey,
        v1::{LogHost, LogStream},
    };

    use super::*;

    fn position(host: &str, offset: u64) -> LogPlace {
        LogPlace::at(
            &LogKey { host: host.into(), instance: 0, stream: LogStream::Serve.into() },
            1,
            offset,
        )
    }

    #[test]
    fn host_that_leaves_and_returns_resumes_from_its_position() {
        let h1 = "h1".parse().unwrap();
        let h2 = "h2".parse().unwrap();
        let mut all = Cursors::new(&[position("h1", 10)]);
        assert_eq!(all.of(&h1).all(), [position("h1", 10)]);
        let positions = vec![position("h1", 70)];
        all.of(&h1).advance(&Item::Host(LogHost {
            reached: true,
            places: positions,
            ..LogHost::default()
        }));
        // The handle that recorded the position has been dropped.
        assert_eq!(all.of(&h1).all(), [position("h1", 70)]);
        assert!(all.of(&h2).all().is_empty(), "a new host starts with its last lines");
    }
}
