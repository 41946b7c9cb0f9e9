//! Checks that there is disk space for the files that a start writes: the keeper's record, the ledger and a log.

use std::path::Path;

use rustix::{
    fs::{CWD, Mode, OFlags},
    io::Errno,
};

use super::{Findings, nearest_existing};

/// The threshold for reporting low disk space. A file system may reserve this much, so below it only a test write is
/// conclusive.
const LOW_BYTES: u64 = 64 << 20;
/// The threshold for reporting few free inodes.
const LOW_INODES: u64 = 64;
/// The smallest allocation of a file.
const BLOCK: [u8; 4096] = [0; 4096];

pub(crate) fn check_space(directory: &Path) -> Findings {
    let existing = nearest_existing(directory);
    let Ok(stats) = rustix::fs::statvfs(existing) else { return Findings::default() };
    let free = stats.f_bavail.saturating_mul(stats.f_frsize);
    let inodes = if stats.f_files == 0 { u64::MAX } else { stats.f_favail };
    if LOW_BYTES <= free && LOW_INODES <= inodes {
        return Findings::default();
    }
    full(directory).map_or_else(
        || {
            let (free, path) = (free >> 20, directory.display());
            Findings::warning(format!(
                "the disk that holds {path} is nearly full: {free} MiB and {inodes} inodes are left"
            ))
        },
        Findings::obstacle,
    )
}

/// Returns a message if the directory's disk is too full to write to. The test file is unnamed, so it leaves no trace.
pub fn full(directory: &Path) -> Option<String> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let written = rustix::fs::openat(CWD, nearest_existing(directory), flags, Mode::RUSR | Mode::WUSR)
        .and_then(|file| rustix::io::write(file, &BLOCK));
    let why = match written {
        Err(Errno::NOSPC) => "is full",
        Err(Errno::DQUOT) => "has reached this user's quota",
        Ok(_) | Err(_) => return None,
    };
    Some(format!("the disk that holds {} {why}; free some space", directory.display()))
}
