//! A copy of an archive on the host's disk, which lets the services start before it is sent.
//!
//! The file never has a name. So no other account can open it, and the kernel frees it when the
//! agent drops it or dies, or at the next mount after a power cut. It is on the disk of the data,
//! which may be the only large or encrypted one.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::FileExt as _,
};

use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, fstatvfs, open};

use super::{Folder, distinct, measure};
use crate::writable::with_path;

/// The copy leaves a tenth of the disk free, within these limits, because the services write again
/// while it exists.
const MIN_RESERVE_BYTES: u64 = 64 << 20;
const MAX_RESERVE_BYTES: u64 = 1 << 30;
/// The space of the part that was sent is freed in steps of this size.
pub(super) const FREE_STEP_BYTES: u64 = 16 << 20;

/// A write fails if it would use the disk's reserve.
pub struct LocalCopy {
    pub(super) file: File,
    /// The archive's approximate size.
    pub expected_bytes: u64,
    pub written_bytes: u64,
}

impl LocalCopy {
    /// Creates an empty copy on the disk of the largest folder, if an archive of all fits there.
    pub fn create(folders: &[Folder]) -> io::Result<Self> {
        let mut sizes = Vec::new();
        for folder in distinct(folders).into_iter().filter(|folder| folder.exists()) {
            sizes.push((measure(folder)?, &folder.path));
        }
        let (_, path) = sizes.iter().max().ok_or(io::ErrorKind::NotFound)?;

        // With `EXCL`, the file cannot be given a name later.
        let flags = OFlags::TMPFILE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
        let file = open(*path, flags, Mode::RUSR | Mode::WUSR)
            .map_err(|error| with_path(path)(error.into()))?;
        let expected_bytes = sizes.iter().map(|(bytes, _)| bytes).sum();
        let copy = Self { file: file.into(), expected_bytes, written_bytes: 0 };
        copy.check_room(expected_bytes)?;
        Ok(copy)
    }

    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let disk = fstatvfs(&self.file)?;
        let total = disk.f_blocks.saturating_mul(disk.f_frsize);
        let reserve = (total / 10).clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES);
        let free = atomicfile::free_bytes(&disk);
        if free >= bytes.saturating_add(reserve) {
            return Ok(());
        }
        let rest = self.expected_bytes.saturating_sub(self.written_bytes).max(bytes);
        let text = format!(
            "the disk needs {} MB more free space",
            (rest.saturating_add(reserve) - free).div_ceil(1_000_000)
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Writes the archive to `output` in pieces of `chunk_bytes`, and frees its space on the way.
    pub fn send(self, chunk_bytes: usize, output: &mut dyn Write) -> io::Result<()> {
        let mut buffer = vec![0; chunk_bytes];
        let mut sent = 0;
        let mut freed = 0;
        while sent < self.written_bytes {
            let length = (self.written_bytes - sent).min(chunk_bytes as u64);
            let chunk = &mut buffer[..length as usize];
            self.file.read_exact_at(chunk, sent)?;
            output.write_all(chunk)?;
            sent += length;

            if sent - freed >= FREE_STEP_BYTES {
                // A file system without holes frees everything at the end.
                let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                let _ = fallocate(&self.file, hole, freed, sent - freed);
                freed = sent;
            }
        }
        Ok(())
    }
}

impl Write for LocalCopy {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Other programs write to the disk too.
        self.check_room(bytes.len() as u64)?;
        let count = self.file.write(bytes)?;
        self.written_bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
