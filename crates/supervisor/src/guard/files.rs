//! The files that the guard and the agent share: the trial record, the signal file and the lock.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use model::system::trial::{FORMAT, Signal, Trial};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Serialize, de::DeserializeOwned};

use super::cannot;

const RECORD: &str = "trial.json";
/// A file that reserves space for the next record, in case the disk fills up.
const RESERVE: &str = "trial.spare";
const SIGNAL: &str = "signal.json";
const LOCK: &str = "guard.lock";
/// Records are padded with spaces, so that each fits into the blocks of an earlier one.
const RECORD_BYTES: usize = 16 * 1024;

/// Reads the record of the current or last trial.
///
/// # Errors
/// The record is unreadable, damaged, or of a newer format.
pub fn read_trial(dir: &Path) -> io::Result<Option<Trial>> {
    let path = dir.join(RECORD);
    let read = || optional(fs::read(&path))?.map(|bytes| parse(&bytes)).transpose();
    // Retry once: on a full disk, the guard may reuse the file for a later record while it is being
    // read.
    read().or_else(|_| read()).map_err(cannot("read", &path))
}

fn parse(bytes: &[u8]) -> io::Result<Trial> {
    let trial: Trial = serde_json::from_slice(bytes)?;
    if trial.format > FORMAT {
        let reason = format!("its format {} needs a newer deployinatord", trial.format);
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    Ok(trial)
}

/// Writes the first record of a trial.
pub(super) fn create_record(dir: &Path, trial: &Trial) -> io::Result<()> {
    remove(&dir.join(SIGNAL))?;
    let content = padded(trial)?;
    replace(&dir.join(RESERVE), &content, atomicfile::PRIVATE)?;
    replace(&dir.join(RECORD), &content, atomicfile::PRIVATE)
}

/// Replaces the record. This works on a full disk too, unless the file system copies on write.
pub(super) fn write_trial(dir: &Path, trial: &Trial) -> io::Result<()> {
    let content = padded(trial)?;
    replace(&dir.join(RECORD), &content, atomicfile::PRIVATE)
        .or_else(|error| write_through_reserve(dir, &content).map_err(|_| error))
}

fn write_through_reserve(dir: &Path, content: &[u8]) -> io::Result<()> {
    let reserve = dir.join(RESERVE);
    overwrite(&reserve, content)?;
    renameat_with(CWD, &reserve, CWD, dir.join(RECORD), RenameFlags::EXCHANGE)?;
    atomicfile::sync_parent(&reserve)
}

fn padded(trial: &Trial) -> io::Result<Vec<u8>> {
    let mut content = serde_json::to_vec(trial)?;
    content.resize(content.len().max(RECORD_BYTES), b' ');
    Ok(content)
}

/// Reports the result of the step that the guard is waiting for.
///
/// # Errors
/// The file cannot be written.
pub fn write_signal(dir: &Path, signal: &Signal) -> io::Result<()> {
    let path = dir.join(SIGNAL);
    let content = serde_json::to_vec(signal)?;
    // On a full disk, the previous signal's block is reused.
    replace(&path, &content, atomicfile::PRIVATE)
        .or_else(|error| overwrite(&path, &content).map_err(|_| error))
}

/// Reads the agent's signal. An unreadable file is ignored, so the step times out.
pub(super) fn read_signal(dir: &Path) -> Option<Signal> {
    serde_json::from_slice(&fs::read(dir.join(SIGNAL)).ok()?).ok()
}

/// Opens the lock file. An existing file is opened read-only, because the disk may not be writable.
pub(super) fn open_lock(dir: &Path) -> io::Result<File> {
    let path = dir.join(LOCK);
    File::open(&path)
        .or_else(|_| {
            OpenOptions::new().append(true).create(true).mode(atomicfile::PRIVATE).open(&path)
        })
        .map_err(cannot("open", &path))
}

/// Whether a guard holds the lock. Probing the lock is safe, because a starting guard waits for it
/// instead of failing.
#[must_use]
pub fn is_running(dir: &Path) -> bool {
    File::open(dir.join(LOCK))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Reads the value that was saved at `path` for `key`.
pub(super) fn load_cached<K: DeserializeOwned + PartialEq, T: DeserializeOwned>(
    path: &Path,
    key: &K,
) -> Option<T> {
    let (saved_key, value): (K, T) = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    (saved_key == *key).then_some(value)
}

/// Loads the cached value, or observes and saves it, so a restarted guard still knows the state
/// before its action.
pub(super) fn load_or_save<
    K: Serialize + DeserializeOwned + PartialEq,
    T: Serialize + DeserializeOwned,
>(
    path: &Path,
    key: &K,
    observe: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    if let Some(value) = load_cached(path, key) {
        return Ok(value);
    }
    let value = observe()?;
    super::log_failure(replace(path, &serde_json::to_vec(&(key, &value))?, atomicfile::PRIVATE));
    Ok(value)
}

pub(super) fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    atomicfile::replace(path, content, mode).map_err(cannot("write", path))
}

/// Overwrites a file in place, reusing its blocks.
pub(super) fn overwrite(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    file.sync_all()
}

/// Removes a file if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    optional(fs::remove_file(path)).map(drop).map_err(cannot("remove", path))
}

/// Turns "not found" into `None`.
pub(super) fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
