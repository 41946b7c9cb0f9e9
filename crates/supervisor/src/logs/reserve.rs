//! Preallocates disk space for logs. Many programs exit if they cannot write their output, and a
//! disk that another process has filled should not take a service down.

use std::{
    fs::{File, OpenOptions},
    io,
    ops::RangeInclusive,
    path::Path,
};

use atomicfile::reserve;
use rustix::{fs::FallocateFlags, io::Errno};

use super::trim;

/// The reserved space is the log size limit divided by this, clamped to [`RESERVE_BYTES`].
const RESERVE_DIVISOR: u64 = 16;
const RESERVE_BYTES: RangeInclusive<u64> = (64 << 10)..=(1 << 20);
/// On a full disk, a log is not trimmed below this size.
const MIN_LOG_BYTES: u64 = 64 << 10;
const FIRST_LINES_BYTES: u64 = 16 << 10;

/// Reserves space past the end of a log. If the disk is full, first drops the older half of the
/// log.
pub(super) fn ensure(path: &Path, limit_bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let length = file.metadata()?.len();
    let reserve_bytes =
        (limit_bytes / RESERVE_DIVISOR).clamp(*RESERVE_BYTES.start(), *RESERVE_BYTES.end());
    if preallocate(&file, length, reserve_bytes)? {
        return Ok(());
    }
    if length == 0 {
        return preallocate_from_reserve(&file, path);
    }
    let size_before = length - trim::data_start(&file, length)?;
    let size_after = trim::trim(path, size_before.max(2 * MIN_LOG_BYTES) - 1)?;
    // Reserve only as much as was just freed.
    preallocate(&file, length, size_before.saturating_sub(size_after).min(reserve_bytes))?;
    Ok(())
}

/// Gives a program that starts on a full disk room for its first lines. The room comes from the
/// agent's emergency disk reserve, if more than half of that is left.
fn preallocate_from_reserve(file: &File, path: &Path) -> io::Result<()> {
    // A crash loop must not use up the space for the ledger and the Raft log.
    if !path.ancestors().any(|dir| reserve::bytes_left(dir) > reserve::BYTES / 2) {
        return Ok(());
    }
    reserve::retry(path, || {
        Ok(rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, 0, FIRST_LINES_BYTES)?)
    })
}

/// Releases the reserved space of a finished log.
pub(super) fn release(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let before = file.metadata()?;
    file.set_len(before.len())?;
    // Restore the mtime, which readers use for output that has no recorded timestamp. If this
    // fails, the later mtime is still a valid upper bound.
    let _ = file.set_modified(before.modified()?);
    Ok(())
}

/// Preallocates `bytes` past the end of the file. Returns false if the disk or the quota is full.
pub(super) fn preallocate(file: &File, length: u64, bytes: u64) -> io::Result<bool> {
    if bytes == 0 {
        return Ok(true);
    }
    match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, length, bytes) {
        // Lack of `fallocate` support is not an error.
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(true),
        Err(Errno::NOSPC | Errno::DQUOT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::MetadataExt as _};

    use super::*;

    #[test]
    fn space_is_preallocated_and_released() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(&path, "one\n").unwrap();
        ensure(&path, 16 << 20).unwrap();
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.len(), metadata.blocks() * 512 >= 1 << 20), (4, true));
        release(&path).unwrap();
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.len(), metadata.blocks() * 512 < 64 << 10), (4, true));
        assert_eq!(fs::read_to_string(&path).unwrap(), "one\n");
    }
}
