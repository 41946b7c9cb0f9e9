//! Trims a log by punching a hole at its start. This frees disk space but preserves offsets, so a
//! reader can keep its position and tell how much it has missed.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::Path,
};

use rustix::{
    fs::{FallocateFlags, SeekFrom},
    io::Errno,
};

/// Holes are aligned to this size, the block size of most file systems. With larger blocks, only
/// whole ones are freed.
const BLOCK_BYTES: u64 = 4 << 10;
/// The maximum tail that [`copy_tail`] buffers in memory.
const COPIED_LIMIT_BYTES: u64 = 4 << 20;
/// A file of this length, including holes, restarts at offset 0. The limit of ext4 is 16 times
/// larger.
const LENGTH_LIMIT_BYTES: u64 = 1 << 40;

/// The offset of the first data at or after `from`, if any.
pub(super) fn next_data(file: &File, from: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(file, SeekFrom::Data(from)) {
        Ok(at) => Ok(Some(at)),
        Err(Errno::NXIO) => Ok(None),
        // The file system does not support holes.
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(Some(from)),
        Err(e) => Err(e.into()),
    }
}

/// The offset of the first hole at or after `from`, or the end of the file.
pub(super) fn next_hole(file: &File, from: u64, length: u64) -> io::Result<u64> {
    match rustix::fs::seek(file, SeekFrom::Hole(from)) {
        Ok(at) => Ok(at.min(length)),
        Err(Errno::NXIO | Errno::INVAL | Errno::OPNOTSUPP) => Ok(length),
        Err(e) => Err(e.into()),
    }
}

/// The offset of the file's first data, or `length` if it has none.
pub(crate) fn data_start(file: &File, length: u64) -> io::Result<u64> {
    Ok(next_data(file, 0)?.unwrap_or(length).min(length))
}

/// Trims a file that exceeds `limit_bytes` to half of the limit. Returns its size, excluding the
/// hole.
pub(crate) fn trim(path: &Path, limit_bytes: u64) -> io::Result<u64> {
    let length = match fs::metadata(path) {
        Ok(metadata) => metadata.len(),
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(e) => return Err(e),
    };
    if length <= limit_bytes {
        return Ok(length);
    }
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let start = data_start(&file, length)?;
    if length - start <= limit_bytes {
        return Ok(length - start);
    }
    let hole_end = (length - limit_bytes / 2) / BLOCK_BYTES * BLOCK_BYTES;
    // Punching a hole does not lose concurrent writes.
    let punched = length < LENGTH_LIMIT_BYTES
        && start < hole_end
        && rustix::fs::fallocate(
            &file,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            start,
            hole_end - start,
        )
        .is_ok();
    if punched {
        return Ok(length - hole_end);
    }
    copy_tail(path, &file, (limit_bytes / 2).min(COPIED_LIMIT_BYTES))?;
    Ok(file.metadata()?.len())
}

/// The fallback for file systems without holes: truncates the file, and appends its tail again.
/// Offsets restart at 0. Writes during the read are lost, and writes between the truncation and the
/// append end up before the tail.
pub(super) fn copy_tail(path: &Path, file: &File, keep_bytes: u64) -> io::Result<()> {
    let mut tail = super::read_tail(path, usize::try_from(keep_bytes).unwrap_or(usize::MAX))?;
    let line = tail.iter().position(|&byte| byte == b'\n').map_or(0, |at| at + 1);
    tail.drain(..line);
    file.set_len(0)?;
    OpenOptions::new().append(true).open(path)?.write_all(&tail)
}
