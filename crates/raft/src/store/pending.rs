//! Buffers appended entries until they are flushed, so that they can already be replicated and
//! applied.

use std::{collections::VecDeque, ops::RangeBounds};

use bytes::Bytes;
use redb::WriteTransaction;

use super::{KEY_COMMITTED, LOG, META};

/// Unflushed data. Every transaction includes it, so writes reach the file in order.
#[derive(Clone, Default)]
pub(super) struct Pending {
    /// The tail of the log, with indexes.
    pub(super) entries: VecDeque<(u64, Bytes)>,
    /// The commit mark, if it is newer than the file's.
    pub(super) committed: Option<Bytes>,
}

impl Pending {
    pub(super) fn within(&self, range: &impl RangeBounds<u64>) -> Vec<(u64, Bytes)> {
        self.entries.iter().filter(|(index, _)| range.contains(index)).cloned().collect()
    }

    pub(super) fn write(&self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        let mut log = transaction.open_table(LOG)?;
        for (index, bytes) in &self.entries {
            log.insert(index, bytes.as_ref())?;
        }
        if let Some(mark) = &self.committed {
            transaction.open_table(META)?.insert(KEY_COMMITTED, mark.as_ref())?;
        }
        Ok(())
    }

    /// Removes the data in `written`, an earlier clone that is now on disk. Newer data stays.
    pub(super) fn forget(&mut self, written: &Self) {
        self.entries.drain(..written.entries.len());
        self.committed.take_if(|mark| Some(&*mark) == written.committed.as_ref());
    }
}
