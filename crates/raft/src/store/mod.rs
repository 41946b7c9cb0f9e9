//! A node's persistent storage: one redb file with the log, the vote and the snapshot.
//!
//! Guarantees: acknowledged writes are on disk, and a corrupt file is rejected when it is opened.
//!
//! Out of scope: repair. Lost data is recovered from the other replicas.

mod check;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod disk;
mod file;
mod flush;
mod log;
mod open;
mod pending;
mod restarts;
mod snapshot;
#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak},
};

use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase as _, TableDefinition, WriteTransaction,
};

use self::pending::Pending;
use crate::format::Stored;
#[cfg(test)]
pub(crate) use disk::Disk;
pub use open::OpenError;
pub(crate) use restarts::Restart;
pub(crate) use snapshot::StoredSnapshot;

/// The newest storage format, which allows a compressed snapshot. Older releases reject it.
const FORMAT: u32 = 2;
/// The format of a file that has never had a compressed snapshot.
const PLAIN_FORMAT: u32 = 1;
/// Name of the file in the node's directory.
const FILE_NAME: &str = "raft.redb";

/// Log entries by index, each as JSON.
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
/// JSON values, stored under the keys below.
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// The latest snapshot's metadata and state, as JSON. The state may be compressed.
const SNAPSHOT: TableDefinition<&str, &[u8]> = TableDefinition::new("snapshot");

const KEY_FORMAT: &str = "format";
const KEY_NODE: &str = "node";
const KEY_CLUSTER: &str = "cluster";
const KEY_VOTE: &str = "vote";
const KEY_COMMITTED: &str = "committed";
const KEY_PURGED: &str = "purged";
const KEY_RESTARTS: &str = "restarts";
const KEY_SNAPSHOT_META: &str = "meta";
const KEY_SNAPSHOT_STATE: &str = "state";

/// A shared handle to the file.
#[derive(Clone)]
pub(crate) struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    path: PathBuf,
    /// `None` once closed, which releases the file lock even while openraft's tasks hold handles.
    database: RwLock<Option<Database>>,
    pending: Mutex<Pending>,
    /// Serializes writers, from copying `pending` until the written entries are removed from it.
    writer: Mutex<()>,
    flusher: flush::Flusher,
}

impl Store {
    fn new(path: PathBuf, database: Database) -> io::Result<Self> {
        Self::with_flusher(path, database, flush::start)
    }

    /// Creates a store with a custom flusher.
    fn with_flusher(
        path: PathBuf,
        database: Database,
        start: impl FnOnce(Weak<Inner>) -> io::Result<flush::Flusher>,
    ) -> io::Result<Self> {
        let mut started = Ok(());
        let inner = Arc::new_cyclic(|inner| {
            let flusher = start(inner.clone()).unwrap_or_else(|error| {
                started = Err(error);
                Box::new(drop)
            });
            let (pending, writer) = Default::default();
            Inner { path, database: RwLock::new(Some(database)), pending, writer, flusher }
        });
        started.map(|()| Self { inner })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Closes the file and releases its lock. Later operations fail.
    pub(crate) fn close(&self) {
        let has_mark = self.pending().committed.is_some();
        // Errors can be ignored, because pending writes have not been acknowledged.
        let _ = if has_mark { self.write(|_| Ok(())) } else { self.sync() };
        drop(self.inner.database.write().unwrap_or_else(|poisoned| poisoned.into_inner()).take());
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.inner.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(
        &self,
        operation: impl FnOnce(&Database) -> Result<T, redb::Error>,
    ) -> io::Result<T> {
        let database = self.inner.database.read().unwrap_or_else(|poisoned| poisoned.into_inner());
        match database.as_ref() {
            Some(database) => operation(database).map_err(|error| self.with_path(&error)),
            None => Err(io::Error::new(io::ErrorKind::NotConnected, "the store is closed")),
        }
    }

    /// Calls `done` once all entries appended so far are durable.
    fn flush(&self, done: flush::FlushCallback) {
        (self.inner.flusher)(done);
    }

    /// Flushes all pending entries synchronously.
    fn sync(&self) -> io::Result<()> {
        let is_durable = self.with(|_| Ok(self.pending().entries.is_empty()))?;
        if is_durable { Ok(()) } else { self.write(|_| Ok(())) }
    }

    /// Adds the file's path, which redb's errors lack.
    fn with_path(&self, error: &redb::Error) -> io::Error {
        let path = self.path().display();
        match error {
            redb::Error::Io(error) => io::Error::new(error.kind(), format!("use {path}: {error}")),
            error => io::Error::other(format!("use {path}: {error}")),
        }
    }

    fn read<T>(
        &self,
        operation: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
    ) -> io::Result<T> {
        self.with(|database| operation(&database.begin_read()?))
    }

    /// Writes the pending data and runs `operation`, in one durable transaction.
    fn write<T>(
        &self,
        operation: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error>,
    ) -> io::Result<T> {
        let steps = |database: &Database| {
            let _guard = self.inner.writer.lock().unwrap_or_else(PoisonError::into_inner);
            let mut transaction = database.begin_write()?;
            transaction.set_durability(Durability::Immediate)?;
            // Without this, redb mistakes corruption of the last commit for a torn write and rolls
            // it back after a crash, which could lose a granted vote.
            transaction.set_two_phase_commit(true);
            let pending = self.pending().clone();
            pending.write(&transaction)?;
            let answer = operation(&transaction)?;
            transaction.commit()?;
            self.pending().forget(&pending);
            Ok(answer)
        };
        atomicfile::blocking(|| self.with(steps))
    }

    fn get<T: Stored>(&self, key: &str) -> io::Result<Option<T>> {
        let bytes = self.read(|transaction| {
            let table = transaction.open_table(META)?;
            Ok(table.get(key)?.map(|value| value.value().to_vec()))
        })?;
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    fn put<T: Stored>(&self, key: &str, value: T) -> io::Result<()> {
        let bytes = encode(value)?;
        self.write(|transaction| {
            transaction.open_table(META)?.insert(key, bytes.as_slice())?;
            Ok(())
        })
    }
}

fn encode<T: Stored>(value: T) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&T::Format::from(value))?)
}

fn decode<T: Stored>(bytes: &[u8]) -> io::Result<T> {
    Ok(serde_json::from_slice::<T::Format>(bytes)?.into())
}
