//! Temporary files for transfers. They have no name, so the kernel frees them when the agent drops
//! them or dies.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
};

/// A release has at most 8 GiB, and packing may add a little.
pub(super) const MAX_BYTES: u64 = 9 << 30;
/// Disk space to keep free, because the Raft log and the ledgers are on the same disk.
const RESERVE_BYTES: u64 = 64 << 20;

/// Clones share the file.
#[derive(Clone)]
pub(super) struct Spool(Arc<File>);

impl Spool {
    /// Creates a file in `dir`, if `expected_bytes` fit there.
    pub(super) fn create(dir: &Path, expected_bytes: u64) -> io::Result<Self> {
        let spool = Self(Arc::new(tempfile::tempfile_in(dir)?));
        spool.check_room(0, expected_bytes).map(|()| spool)
    }

    fn check_room(&self, offset: u64, bytes: u64) -> io::Result<()> {
        if offset.saturating_add(bytes) > MAX_BYTES {
            let text = format!("the packed release is larger than {} GiB", MAX_BYTES >> 30);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        let disk = rustix::fs::fstatvfs(&*self.0)?;
        let needed = bytes + RESERVE_BYTES;
        let free = atomicfile::free_bytes(&disk);
        if free < needed {
            let needed = needed.div_ceil(1 << 20);
            let free = free >> 20;
            let text =
                format!("the state directory needs {needed} MiB of free space, {free} MiB is left");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(())
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    /// A blocking reader and writer with its own position.
    pub(super) fn at(&self, offset: u64) -> Cursor {
        Cursor { spool: self.clone(), offset }
    }

    pub(super) async fn write(&self, offset: u64, data: Vec<u8>) -> io::Result<()> {
        let mut cursor = self.at(offset);
        tokio::task::spawn_blocking(move || cursor.write_all(&data)).await?
    }
}

pub(super) struct Cursor {
    spool: Spool,
    offset: u64,
}

impl Read for Cursor {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.spool.0.read_at(into, self.offset).inspect(|count| self.offset += *count as u64)
    }
}

impl Write for Cursor {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.spool.check_room(self.offset, data.len() as u64)?;
        self.spool.0.write_at(data, self.offset).inspect(|count| self.offset += *count as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
