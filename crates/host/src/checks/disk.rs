//! Checks that there is disk space for the files that a start writes: the keeper's record, the
//! ledger and a log.

use std::path::Path;

use atomicfile::reserve;
use rustix::{
    fs::{CWD, Mode, OFlags},
    io::Errno,
};

use super::{Findings, nearest_existing};

/// The threshold for reporting low disk space. A file system may reserve this much, so below it
/// only a test write is conclusive.
const LOW_BYTES: u64 = 64 << 20;
/// The threshold for reporting few free inodes.
const LOW_INODES: u64 = 64;
/// An upper bound for what one change of a service writes.
const CHANGE_BYTES: u64 = 4 << 20;
const CHANGE_INODES: u64 = 8;
/// The smallest allocation of a file.
const BLOCK: [u8; 4096] = [0; 4096];

pub(crate) fn check_space(directory: &Path) -> Findings {
    let existing = nearest_existing(directory);
    let Ok(stats) = rustix::fs::statvfs(existing) else { return Findings::default() };
    let free = atomicfile::free_bytes(&stats);
    let inodes = if stats.f_files == 0 { u64::MAX } else { stats.f_favail };
    if free >= LOW_BYTES && inodes >= LOW_INODES {
        return Findings::default();
    }
    let has_reserve = reserve::bytes_left(directory) >= CHANGE_BYTES
        && reserve::inodes_left(directory) >= CHANGE_INODES;
    needs_reserve(directory).filter(|_| !has_reserve).map_or_else(
        || {
            let free = free >> 20;
            let path = directory.display();
            Findings::warning(format!(
                "the disk that holds {path} is nearly full: {free} MiB and {inodes} inodes are left"
            ))
        },
        Findings::obstacle,
    )
}

/// Returns a message if a change could not finish without the disk reserve, the space that the
/// agent sets aside for when the disk is full. A test write alone may succeed by chance, in space
/// that the reserve has just released.
pub(crate) fn needs_reserve(directory: &Path) -> Option<String> {
    let stats = rustix::fs::statvfs(nearest_existing(directory)).ok()?;
    let is_short =
        stats.f_blocks > 0 && stats.f_bfree.saturating_mul(stats.f_frsize) < CHANGE_BYTES;
    if is_short { Some(message(directory, "is full")) } else { disk_full_message(directory) }
}

/// Whether the disk has room for this many complete reserves. Space that only root may use does not
/// count, because services cannot write to it.
#[must_use]
pub fn has_room(directory: &Path, reserves: u64) -> bool {
    let Ok(stats) = rustix::fs::statvfs(directory) else { return true };
    (stats.f_blocks == 0 || atomicfile::free_bytes(&stats) >= reserves * reserve::BYTES)
        && (stats.f_files == 0 || stats.f_favail >= reserves * reserve::INODES)
}

/// Returns a message if the directory's disk is too full to write to. The test file is unnamed, so
/// it leaves no trace.
pub fn disk_full_message(directory: &Path) -> Option<String> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let written =
        rustix::fs::openat(CWD, nearest_existing(directory), flags, Mode::RUSR | Mode::WUSR)
            .and_then(|file| rustix::io::write(file, &BLOCK));
    let why = match written {
        Err(Errno::NOSPC) => "is full",
        Err(Errno::DQUOT) => "has reached this user's quota",
        Ok(_) | Err(_) => return None,
    };
    Some(message(directory, why))
}

fn message(directory: &Path, why: &str) -> String {
    format!("the disk that holds {} {why}; free some space", directory.display())
}
