//! Stores the latest snapshot.

use std::io;

use bytes::Bytes;
use redb::ReadableTable as _;

use super::{
    FORMAT, KEY_COMMITTED, KEY_FORMAT, KEY_PURGED, KEY_SNAPSHOT_META, KEY_SNAPSHOT_STATE, KEY_VOTE,
    META, SNAPSHOT, Store, decode, encode,
};
use crate::{
    Machine,
    types::{LogId, SnapshotMeta, Vote},
};

/// The file has one writer at a time, so the log waits while a snapshot is written. A large state is
/// mostly repeated lists of hosts, which compress well.
const COMPRESS_ABOVE_BYTES: usize = 2 << 20;

/// A snapshot's metadata, and the machine's state as JSON.
pub(crate) struct StoredSnapshot<M: Machine> {
    pub(crate) meta: SnapshotMeta<M>,
    pub(crate) state: Bytes,
}

impl Store {
    pub(crate) fn snapshot<M: Machine>(&self) -> io::Result<Option<StoredSnapshot<M>>> {
        let raw = self.read(|transaction| {
            let table = transaction.open_table(SNAPSHOT)?;
            let meta = table.get(KEY_SNAPSHOT_META)?.map(|value| value.value().to_vec());
            let state =
                table.get(KEY_SNAPSHOT_STATE)?.map(|value| Bytes::copy_from_slice(value.value()));
            Ok(meta.zip(state))
        })?;
        let Some((meta, mut state)) = raw else { return Ok(None) };
        if state.starts_with(&zstd::zstd_safe::MAGICNUMBER.to_le_bytes()) {
            state = atomicfile::blocking(|| zstd::decode_all(state.as_ref()))?.into();
        }
        Ok(Some(StoredSnapshot { meta: decode(&meta)?, state }))
    }

    /// Initializes an empty store with a snapshot, as if the log had been compacted up to `last`.
    pub(crate) fn init_from_snapshot<M: Machine>(
        &self,
        snapshot: &StoredSnapshot<M>,
        vote: &Vote<M>,
        last: &LogId<M>,
    ) -> io::Result<()> {
        let meta = encode(snapshot.meta.clone())?;
        let vote = encode(vote.clone())?;
        let last = encode(last.clone())?;
        self.write(|transaction| {
            let mut table = transaction.open_table(SNAPSHOT)?;
            table.insert(KEY_SNAPSHOT_META, meta.as_slice())?;
            table.insert(KEY_SNAPSHOT_STATE, snapshot.state.as_ref())?;
            let mut table = transaction.open_table(META)?;
            table.insert(KEY_VOTE, vote.as_slice())?;
            table.insert(KEY_PURGED, last.as_slice())?;
            table.insert(KEY_COMMITTED, last.as_slice())?;
            Ok(())
        })
    }

    /// Saves `snapshot` unless the stored one is newer. A slow build must not overwrite a snapshot
    /// installed in the meantime, because the log may have been purged up to that one.
    pub(crate) fn save_snapshot<M: Machine>(
        &self,
        snapshot: &StoredSnapshot<M>,
        may_compress: bool,
    ) -> io::Result<()> {
        let meta = encode(snapshot.meta.clone())?;
        let mut state = snapshot.state.clone();
        let compresses = may_compress && state.len() > COMPRESS_ABOVE_BYTES;
        if compresses {
            let level = zstd::DEFAULT_COMPRESSION_LEVEL;
            state = atomicfile::blocking(|| zstd::encode_all(state.as_ref(), level))?.into();
        }

        self.write(|transaction| {
            let mut table = transaction.open_table(SNAPSHOT)?;
            let stored = table.get(KEY_SNAPSHOT_META)?.map(|value| value.value().to_vec());
            let stored: Option<SnapshotMeta<M>> =
                stored.map(|bytes| decode(&bytes)).transpose().map_err(redb::Error::Io)?;
            if stored.is_some_and(|stored| stored.last_log_id > snapshot.meta.last_log_id) {
                return Ok(());
            }
            table.insert(KEY_SNAPSHOT_META, meta.as_slice())?;
            table.insert(KEY_SNAPSHOT_STATE, state.as_ref())?;
            if compresses {
                transaction.open_table(META)?.insert(KEY_FORMAT, FORMAT.to_string().as_bytes())?;
            }
            Ok(())
        })
    }
}
