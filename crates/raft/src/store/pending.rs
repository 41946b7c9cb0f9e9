//! What was appended and is not in the file yet. Peers and the machine read it from here while the disk works.

use std::{collections::VecDeque, ops::RangeBounds};

use bytes::Bytes;
use redb::WriteTransaction;

use super::{KEY_COMMITTED, LOG, META};

/// Goes into the file with the next transaction, whatever that is for: the file never has a later write without an earlier one.
#[derive(Clone, Default)]
pub(super) struct Pending {
    /// The end of the log, by index.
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

    /// Forgets what an earlier copy has written. What came since stays.
    pub(super) fn forget(&mut self, written: &Self) {
        self.entries.drain(..written.entries.len());
        self.committed.take_if(|mark| Some(&*mark) == written.committed.as_ref());
    }
}
