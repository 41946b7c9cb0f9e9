//! Tracks which secrets are due, and which one is read next. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ports::{Fault, FaultKind, Secret, fault::Chain};
use tokio::time::Instant;

/// The prestart checks wait this long before they retry a missing value.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Concurrent reads of one service.
const CONCURRENCY: usize = 8;
/// Concurrent reads while no start is waiting. Services share one queue, so more would delay
/// another service's start.
const BACKGROUND_CONCURRENCY: usize = 2;

#[derive(Debug)]
pub(super) struct Schedule {
    /// One entry per secret, even if several variables use it.
    entries: BTreeMap<Secret, Entry>,
    /// The deadline until which a start waits for the refresh.
    prioritize_until: Instant,
}

#[derive(Debug, Default)]
struct Entry {
    /// One of the secret's variables has no cached value.
    missing: bool,
    due: bool,
    in_flight: bool,
    /// When the last read began. Failed reads count, so that they cannot starve the others.
    last_read: Option<Instant>,
    /// The last read's fault: its kind, what was attempted, and the cause.
    fault: Option<(FaultKind, String, String)>,
}

impl Entry {
    fn is_pending(&self) -> bool {
        self.due || self.in_flight
    }
}

impl Schedule {
    pub(super) fn new(secrets: impl Iterator<Item = Secret>) -> Self {
        Self {
            entries: secrets.map(|secret| (secret, Entry::default())).collect(),
            prioritize_until: Instant::now(),
        }
    }

    pub(super) fn prioritize_until(&mut self, deadline: Instant) {
        self.prioritize_until = deadline;
    }

    /// How many reads may be in flight.
    pub(super) fn concurrency(&self) -> usize {
        if Instant::now() < self.prioritize_until || self.is_reading_missing() {
            CONCURRENCY
        } else {
            BACKGROUND_CONCURRENCY
        }
    }

    pub(super) fn request(&mut self, missing: &BTreeSet<Secret>, max_age: Duration) {
        for (secret, entry) in &mut self.entries {
            entry.missing = missing.contains(secret);
            let max_age = match (entry.missing, entry.fault.is_some() || entry.in_flight) {
                (false, _) => max_age,
                (true, true) => max_age.min(RETRY_DELAY),
                // The secret was never read, or the cache was deleted.
                (true, false) => Duration::ZERO,
            };
            entry.due |= entry.last_read.is_none_or(|at| max_age <= at.elapsed());
        }
    }

    /// Begins the next due read: missing values first, then the least recently read.
    pub(super) fn begin_next(&mut self) -> Option<Secret> {
        let due = self.entries.iter_mut().filter(|(_, entry)| entry.due && !entry.in_flight);
        let (secret, entry) = due.min_by_key(|(_, entry)| (!entry.missing, entry.last_read))?;
        (entry.due, entry.in_flight, entry.last_read) = (false, true, Some(Instant::now()));
        Some(secret.clone())
    }

    /// Records a read's result. A throttled read is due again at once; other failures wait for the
    /// next request.
    pub(super) fn finish(&mut self, secret: &Secret, fault: Option<&Fault>, missing: bool) {
        let Some(entry) = self.entries.get_mut(secret) else { return };
        entry.in_flight = false;
        entry.missing = missing;
        entry.due |= fault.is_some_and(|fault| fault.kind == FaultKind::Throttled);
        entry.fault = fault
            .map(|fault| (fault.kind, fault.attempted.clone(), Chain(&*fault.source).to_string()));
    }

    pub(super) fn is_missing(&self, secret: &Secret) -> bool {
        self.entries.get(secret).is_some_and(|entry| entry.missing)
    }

    pub(super) fn missing(&self) -> usize {
        self.entries.values().filter(|entry| entry.missing).count()
    }

    pub(super) fn is_reading(&self) -> bool {
        self.entries.values().any(Entry::is_pending)
    }

    pub(super) fn is_reading_missing(&self) -> bool {
        self.entries.values().any(|entry| entry.missing && entry.is_pending())
    }

    /// Fails if a value is missing. Of several faults, reports a permanent one first, because an
    /// operator must fix it.
    pub(super) fn ensure_complete(&self) -> Result<(), Fault> {
        let faults = self
            .entries
            .values()
            .filter(|entry| entry.missing)
            .filter_map(|entry| entry.fault.as_ref());
        match faults
            .min_by_key(|(kind, ..)| (*kind != FaultKind::Permanent, *kind == FaultKind::Throttled))
        {
            Some((kind, attempted, cause)) => {
                Err(Fault::new(*kind, attempted.clone(), cause.clone()))
            }
            None if self.missing() == 0 => Ok(()),
            // Omit any progress count, because each change of this text is reported to the fleet.
            None => Err(Fault::new(
                FaultKind::Transient,
                "read the secrets",
                "still in progress, because reads are rate-limited",
            )),
        }
    }
}
