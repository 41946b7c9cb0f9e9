//! Reassembles a snapshot that is sent in several parts.
//!
//! Guarantees: only a complete state with a valid checksum is returned. One snapshot is buffered at
//! a time, up to its announced size. A new transfer replaces the current one unless its vote is
//! older. Abandoned transfers expire.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tokio::time::{Instant, sleep_until};

use crate::Checksum;

/// Keeps a faulty peer from exhausting memory. Far larger than any valid state.
const STATE_LIMIT_BYTES: u64 = 1 << 30;

/// Identifies the transfer that a message belongs to.
#[derive(Debug, Clone)]
pub(crate) struct TransferInfo<V> {
    /// The sender's vote.
    pub(crate) vote: V,
    /// The sender and the snapshot's last log id.
    pub(crate) snapshot_id: String,
    /// The total size of the state.
    pub(crate) bytes: u64,
}

/// Why a snapshot message was rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PartError {
    #[error("a state of {0} bytes is larger than any that is taken ({STATE_LIMIT_BYTES})")]
    TooLarge(u64),
    #[error("more of this state came than the {0} bytes that were announced")]
    Overrun(u64),
    #[error("a newer leader sends another state")]
    Deposed,
    #[error("the parts of this state are not here")]
    Missing,
    #[error("this state is not as it was sent: {bytes} bytes with checksum {sum}")]
    Damaged { bytes: usize, sum: Checksum },
}

/// The buffer for an incoming snapshot.
pub(crate) struct SnapshotBuffer<V> {
    slot: Arc<Mutex<Slot<V>>>,
    /// A transfer expires after this long without progress.
    idle_timeout: Duration,
}

struct Slot<V> {
    /// Incremented for each new transfer.
    generation: u64,
    transfer: Option<Transfer<V>>,
}

struct Transfer<V> {
    info: TransferInfo<V>,
    state: Vec<u8>,
    sum: Checksum,
    last_progress: Instant,
}

impl<V> Transfer<V> {
    fn matches(&self, info: &TransferInfo<V>) -> bool {
        (&self.info.snapshot_id, self.info.bytes) == (&info.snapshot_id, info.bytes)
    }
}

impl<V: PartialOrd + Clone + Send + 'static> SnapshotBuffer<V> {
    pub(crate) fn new(idle_timeout: Duration) -> Self {
        Self { slot: Arc::new(Mutex::new(Slot { generation: 0, transfer: None })), idle_timeout }
    }

    fn slot(&self) -> MutexGuard<'_, Slot<V>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends a part if it is the next in order. Returns the number of bytes buffered for this
    /// transfer.
    pub(crate) fn append(
        &self,
        info: &TransferInfo<V>,
        offset: u64,
        part: &[u8],
    ) -> Result<u64, PartError> {
        let end = offset.saturating_add(part.len() as u64);
        let mut slot = self.slot();
        check(&slot, info, end)?;
        if offset == 0 {
            slot.generation += 1;
            let state = Vec::new();
            let sum = Checksum::default();
            let last_progress = Instant::now();
            slot.transfer = Some(Transfer { info: info.clone(), state, sum, last_progress });
            tokio::spawn(expire(Arc::downgrade(&self.slot), slot.generation, self.idle_timeout));
        }
        let Some(transfer) = slot.transfer.as_mut().filter(|transfer| transfer.matches(info))
        else {
            return Ok(0);
        };
        if transfer.state.len() as u64 == offset && !part.is_empty() {
            transfer.state.extend_from_slice(part);
            (transfer.sum, transfer.last_progress) = (transfer.sum.update(part), Instant::now());
        }
        Ok(transfer.state.len() as u64)
    }

    /// Appends `last_part` at `offset`, and returns the verified state. This consumes the buffer.
    pub(crate) fn finish(
        &self,
        info: &TransferInfo<V>,
        offset: u64,
        last_part: Vec<u8>,
        checksum: &str,
    ) -> Result<Vec<u8>, PartError> {
        let mut slot = self.slot();
        check(&slot, info, offset.saturating_add(last_part.len() as u64))?;
        let (state, sum) = if offset == 0 {
            let sum = Checksum::of(&last_part);
            (last_part, sum)
        } else {
            let matches = |transfer: &mut Transfer<V>| {
                transfer.matches(info) && transfer.state.len() as u64 == offset
            };
            let Transfer { mut state, sum, .. } =
                slot.transfer.take_if(matches).ok_or(PartError::Missing)?;
            state.extend_from_slice(&last_part);
            (state, sum.update(&last_part))
        };
        if (state.len() as u64, sum.to_string().as_str()) != (info.bytes, checksum) {
            return Err(PartError::Damaged { bytes: state.len(), sum });
        }
        Ok(state)
    }
}

fn check<V: PartialOrd>(slot: &Slot<V>, info: &TransferInfo<V>, end: u64) -> Result<(), PartError> {
    if info.bytes > STATE_LIMIT_BYTES {
        return Err(PartError::TooLarge(info.bytes));
    }
    if info.bytes < end {
        return Err(PartError::Overrun(info.bytes));
    }
    match &slot.transfer {
        Some(transfer) if info.vote < transfer.info.vote => Err(PartError::Deposed),
        _ => Ok(()),
    }
}

/// Drops the given generation's transfer once it has been idle too long. Returns early if it
/// completed or was replaced.
async fn expire<V>(slot: Weak<Mutex<Slot<V>>>, expected_generation: u64, idle_timeout: Duration) {
    let mut until = Instant::now() + idle_timeout;
    loop {
        sleep_until(until).await;
        let Some(slot) = slot.upgrade() else { return };
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
        let generation = slot.generation;
        let Some(transfer) = slot.transfer.as_ref().filter(|_| generation == expected_generation)
        else {
            return;
        };
        until = transfer.last_progress + idle_timeout;
        if until <= Instant::now() {
            tracing::info!(of = %transfer.info.snapshot_id, "an incoming snapshot transfer was interrupted");
            slot.transfer = None;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    fn transfer_info(vote: u64, name: &str, bytes: u64) -> TransferInfo<u64> {
        TransferInfo { vote, snapshot_id: name.to_owned(), bytes }
    }

    fn sum(whole: &str) -> String {
        Checksum::of(whole.as_bytes()).to_string()
    }

    #[tokio::test]
    async fn finish_requires_all_parts_and_valid_checksum() {
        let parts = SnapshotBuffer::new(LONG);
        let small = parts.finish(&transfer_info(1, "a", 3), 0, b"all".to_vec(), &sum("all"));
        assert_eq!(small, Ok(b"all".to_vec()), "small snapshot should need no parts");
        let a = transfer_info(1, "a", 7);
        let whole = sum("onetwo!");
        assert_eq!(parts.append(&a, 0, b"one"), Ok(3));
        assert_eq!(parts.append(&a, 3, b"two"), Ok(6));
        assert_eq!(parts.append(&a, 3, b"two"), Ok(6), "a repeated part is ignored");
        assert_eq!(
            parts.finish(&transfer_info(1, "a", 10), 9, b"!".to_vec(), &whole),
            Err(PartError::Missing)
        );
        assert_eq!(
            parts.finish(&transfer_info(1, "b", 7), 6, b"!".to_vec(), &whole),
            Err(PartError::Missing)
        );
        assert_eq!(parts.finish(&a, 6, b"!".to_vec(), &whole), Ok(b"onetwo!".to_vec()));
        assert_eq!(
            parts.finish(&a, 6, b"!".to_vec(), &whole),
            Err(PartError::Missing),
            "snapshot should be returned only once"
        );

        for (end, size) in [("?", 7), ("", 7)] {
            let a = transfer_info(1, "a", size);
            parts.append(&a, 0, b"onetwo").unwrap();
            let refused = parts.finish(&a, 6, end.as_bytes().to_vec(), &whole);
            assert!(matches!(refused, Err(PartError::Damaged { .. })), "{end}: {refused:?}");
        }
        let refused = parts.finish(&transfer_info(1, "a", 3), 0, b"alk".to_vec(), &sum("all"));
        assert!(matches!(refused, Err(PartError::Damaged { .. })), "{refused:?}");
        assert!(parts.slot().transfer.is_none(), "no transfer should remain");
    }

    #[tokio::test]
    async fn announced_size_and_limit_are_enforced() {
        let parts = SnapshotBuffer::new(LONG);
        let huge = STATE_LIMIT_BYTES + 1;
        assert_eq!(
            parts.append(&transfer_info(1, "a", huge), 0, b"one"),
            Err(PartError::TooLarge(huge))
        );
        assert_eq!(parts.append(&transfer_info(1, "a", 5), 0, b"one"), Ok(3));
        assert_eq!(parts.append(&transfer_info(1, "a", 5), 3, b"two"), Err(PartError::Overrun(5)));
        assert_eq!(
            parts.finish(&transfer_info(1, "a", 5), 3, b"two".to_vec(), ""),
            Err(PartError::Overrun(5))
        );
        assert_eq!(
            parts.append(&transfer_info(1, "a", 6), 3, b"two"),
            Ok(0),
            "part with a different size should be ignored"
        );
        assert_eq!(parts.slot().transfer.as_ref().map(|transfer| transfer.state.len()), Some(3));
    }

    #[tokio::test]
    async fn new_transfer_replaces_old_unless_deposed() {
        let parts = SnapshotBuffer::new(LONG);
        parts.append(&transfer_info(1, "a", 6), 0, b"one").unwrap();
        assert_eq!(
            parts.append(&transfer_info(2, "b", 6), 3, b"two"),
            Ok(0),
            "its beginning is missing"
        );
        assert_eq!(parts.append(&transfer_info(2, "b", 6), 0, b"one"), Ok(3));
        assert_eq!(parts.append(&transfer_info(1, "a", 6), 0, b"one"), Err(PartError::Deposed));
        assert_eq!(
            parts.append(&transfer_info(2, "b", 6), 0, b"1"),
            Ok(1),
            "from the beginning again"
        );
    }

    #[tokio::test]
    async fn abandoned_transfer_expires() {
        let parts = SnapshotBuffer::new(Duration::from_millis(200));
        parts.append(&transfer_info(1, "a", 9), 0, b"one").unwrap();
        let deadline = Instant::now() + LONG / 60;
        while parts.slot().transfer.is_some() {
            assert!(Instant::now() < deadline, "deadline has elapsed: transfer did not expire");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(
            parts.append(&transfer_info(1, "a", 9), 3, b"two"),
            Ok(0),
            "the sender must start over"
        );
        // A new transfer gets a fresh timeout.
        parts.append(&transfer_info(1, "a", 9), 0, b"one").unwrap();
        let slot = parts.slot();
        assert_eq!((slot.generation, slot.transfer.is_some()), (2, true));
    }
}
