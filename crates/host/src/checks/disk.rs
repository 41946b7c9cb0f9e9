//! Whether there is room for what a start writes: the keeper's record, the ledger, a log.

use std::path::Path;

use rustix::{
    fs::{CWD, Mode, OFlags},
    io::Errno,
};

use super::{Found, nearest};

/// What is less is told. A file system may keep this much to itself, so below it only a try tells.
const LOW: u64 = 64 << 20;
/// Files that can still be made; what is less is told.
const LOW_FILES: u64 = 64;
/// The least that any file takes.
const BLOCK: [u8; 4096] = [0; 4096];

/// Looks whether there is room in this directory.
pub(crate) fn room(directory: &Path) -> Found {
    let there = nearest(directory);
    let Ok(about) = rustix::fs::statvfs(there) else { return Found::default() };
    let free = about.f_bavail.saturating_mul(about.f_frsize);
    let files = if about.f_files == 0 { u64::MAX } else { about.f_favail };
    if LOW <= free && LOW_FILES <= files {
        return Found::default();
    }
    full(directory).map_or_else(
        || {
            let (free, path) = (free >> 20, directory.display());
            Found::doubt(format!(
                "the disk that holds {path} is nearly full: {free} MiB and {files} files are left"
            ))
        },
        Found::obstacle,
    )
}

/// Says so if nothing can be written in this directory for lack of room. The file that is tried has no name, and is gone at once.
pub fn full(directory: &Path) -> Option<String> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let written = rustix::fs::openat(CWD, nearest(directory), flags, Mode::RUSR | Mode::WUSR)
        .and_then(|file| rustix::io::write(file, &BLOCK));
    let why = match written {
        Err(Errno::NOSPC) => "is full",
        Err(Errno::DQUOT) => "has no room left for this user (quota)",
        Ok(_) | Err(_) => return None,
    };
    Some(format!("the disk that holds {} {why}; make room on it", directory.display()))
}
