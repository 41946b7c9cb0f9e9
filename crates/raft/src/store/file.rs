//! The store's file. On a full disk, it frees the reserved space (see `atomicfile::reserve`) and
//! retries the write. The retry happens here, below redb, because redb refuses all further work
//! after one failed write.

use std::{
    fs::File,
    io,
    ops::Bound,
    path::{Path, PathBuf},
};

use atomicfile::reserve;
use redb::{BackendError, DatabaseError, StorageBackend, backends::FileBackend};

#[derive(Debug)]
pub(super) struct StoreFile {
    file: FileBackend,
    path: PathBuf,
}

impl StoreFile {
    /// Opens an existing file. Refuses an empty one, in which redb would create a new database.
    pub(super) fn open(path: &Path) -> Result<Self, DatabaseError> {
        let file = File::options().read(true).write(true).open(path)?;
        if file.metadata()?.len() == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is empty").into());
        }
        Ok(Self { file: FileBackend::new(file)?, path: path.to_owned() })
    }
}

impl StorageBackend for StoreFile {
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        reserve::retry(&self.path, || self.file.write(offset, data))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        reserve::retry(&self.path, || self.file.set_len(len))
    }

    /// Never retried: the kernel drops the data of a failed flush, so a second one would report a
    /// false success.
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
