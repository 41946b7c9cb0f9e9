//! Implements openraft's log storage: entries, the vote, and the commit and purge marks.

use std::{fmt::Debug, io, ops::RangeBounds};

use bytes::Bytes;
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    entry::RaftEntry as _,
    storage::{IOFlushed, RaftLogStorage},
};
use redb::{ReadableDatabase as _, ReadableTable as _};

use super::{KEY_COMMITTED, KEY_PURGED, KEY_VOTE, LOG, META, Store, decode, encode};
use crate::{
    Machine,
    types::{Entry, LogId, Types, Vote},
};

/// The size limit of the entries in one message. A single entry may exceed it.
const BATCH_LIMIT_BYTES: usize = 4 << 20;
/// Appends block once this many entries are unflushed, so that a leader with a hung disk gets
/// replaced.
pub(super) const PENDING_LIMIT: usize = 256;

impl Store {
    /// The id of the last log entry, or the purge mark if the log is empty.
    pub(crate) fn last<M: Machine>(&self) -> io::Result<Option<LogId<M>>> {
        let last = self.with(|database| {
            if let Some((_, bytes)) = self.pending().entries.back() {
                return Ok(Some(bytes.to_vec()));
            }
            let table = database.begin_read()?.open_table(LOG)?;
            Ok(table.last()?.map(|(_, bytes)| bytes.value().to_vec()))
        })?;
        match last {
            Some(bytes) => Ok(Some(decode::<Entry<M>>(&bytes)?.log_id())),
            None => self.get(KEY_PURGED),
        }
    }

    pub(crate) fn entries<M: Machine>(
        &self,
        range: impl RangeBounds<u64>,
        limit_bytes: usize,
    ) -> io::Result<Vec<Entry<M>>> {
        let raw = self.with(|database| {
            // Begin the read and copy the pending entries under one lock, so that a concurrent
            // flush cannot hide an entry. An entry may then be both stored and pending.
            let (transaction, tail) = {
                let pending = self.pending();
                (database.begin_read()?, pending.within(&range))
            };
            let first_pending = tail.first().map_or(u64::MAX, |(index, _)| *index);
            let table = transaction.open_table(LOG)?;
            let stored = table
                .range::<u64>(range)?
                .take_while(
                    |item| !matches!(item, Ok((index, _)) if first_pending <= index.value()),
                )
                .map(|item| item.map(|(_, entry)| Bytes::copy_from_slice(entry.value())));
            let mut entries = Vec::new();
            let mut bytes = 0;
            for entry in stored.chain(tail.into_iter().map(|(_, entry)| Ok(entry))) {
                let entry = entry?;
                if bytes > 0 && bytes + entry.len() > limit_bytes {
                    break;
                }
                bytes += entry.len();
                entries.push(entry);
            }
            Ok(entries)
        })?;
        raw.iter().map(|bytes| decode(bytes)).collect()
    }
}

impl<M: Machine> RaftLogReader<Types<M>> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry<M>>> {
        self.entries::<M>(range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry<M>>> {
        self.entries::<M>(start..end, BATCH_LIMIT_BYTES)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote<M>>> {
        self.get(KEY_VOTE)
    }
}

impl<M: Machine> RaftLogStorage<Types<M>> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types<M>>> {
        let last_purged_log_id: Option<LogId<M>> = self.get(KEY_PURGED)?;
        let last_log_id = self.last::<M>()?;
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<M>) -> io::Result<()> {
        self.put(KEY_VOTE, vote.clone())
    }

    /// Not flushed: a commit mark that is behind only means that entries are applied again after a
    /// restart.
    async fn save_committed(&mut self, committed: Option<LogId<M>>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.pending().committed = Some(encode(committed)?.into());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId<M>>> {
        let pending = self.pending().committed.clone();
        pending.map_or_else(|| self.get(KEY_COMMITTED), |mark| decode(&mark).map(Some))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types<M>>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry<M>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encoded: Vec<(u64, Bytes)> = entries
            .into_iter()
            .map(|entry| Ok((entry.index(), encode(entry)?.into())))
            .collect::<io::Result<_>>()?;
        if self.pending().entries.len() >= PENDING_LIMIT {
            self.sync()?;
        }
        // Entries are readable immediately, so replication overlaps the flush. They are durable
        // once `flushed` is called.
        self.with(|_| {
            self.pending().entries.extend(encoded);
            Ok(())
        })?;
        self.flush(Box::new(move |result| flushed.io_completed(result)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId<M>>) -> io::Result<()> {
        let first_gone = last.map_or(0, |last| last.index() + 1);
        // Flush first, so that readers cannot find truncated entries in the pending buffer.
        self.sync()?;
        self.write(|transaction| {
            transaction.open_table(LOG)?.retain_in(first_gone.., |_, _| false)?;
            Ok(())
        })
    }

    async fn purge(&mut self, upto: LogId<M>) -> io::Result<()> {
        let mark = encode(upto.clone())?;
        self.sync()?;
        self.write(|transaction| {
            transaction.open_table(META)?.insert(KEY_PURGED, mark.as_slice())?;
            transaction.open_table(LOG)?.retain_in(..=upto.index(), |_, _| false)?;
            Ok(())
        })
    }
}
