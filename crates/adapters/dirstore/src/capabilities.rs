//! File capabilities (`setcap`), which for example let a program bind port 80 without root.
//!
//! They are preserved if the agent runs as root. They are not part of the release id, whose
//! definition must stay stable, so releases that differ only in capabilities have the same id.

use std::path::Path;

use rustix::{fs::XattrFlags, io::Errno};

use crate::{
    content::{Entry, Kind},
    error::StoreError,
};

const NAME: &str = "security.capability";
/// Longer than any version of the format.
const MAX_VALUE_BYTES: usize = 64;

fn read(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    // Only Linux has file capabilities. macOS would also report a missing attribute with another
    // error, ENOATTR.
    if !cfg!(target_os = "linux") {
        return Ok(None);
    }
    let mut value = [0; MAX_VALUE_BYTES];
    match rustix::fs::lgetxattr(path, NAME, &mut value) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(StoreError::io("read the capabilities of", path)(error.into())),
    }
}

pub(crate) fn has(path: &Path) -> Result<bool, StoreError> {
    Ok(read(path)?.is_some())
}

/// Copies capabilities between files. A later write or chown clears them.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), StoreError> {
    let Some(value) = read(from)? else { return Ok(()) };
    rustix::fs::lsetxattr(to, NAME, &value, XattrFlags::empty())
        .map_err(|error| StoreError::io("copy file capabilities to", to)(error.into()))
}

/// Rejects a release with capabilities unless the agent is root, because only root can copy them.
pub(crate) fn check(root: &Path, entries: &[Entry]) -> Result<(), StoreError> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let advice = "which only an agent that runs as root can keep; remove them (setcap -r), or run the agent as root";
    reject_any(root, entries, advice)
}

/// Fails if any executable has capabilities. `advice` is appended to the error message.
pub(crate) fn reject_any(root: &Path, entries: &[Entry], advice: &str) -> Result<(), StoreError> {
    for entry in
        entries.iter().filter(|entry| matches!(entry.kind, Kind::File { executable: true, .. }))
    {
        reject_if_set(&root.join(&entry.path), &entry.path, advice)?;
    }
    Ok(())
}

/// Fails if `file` has capabilities. `name` is its path in the release.
pub(crate) fn reject_if_set(file: &Path, name: &Path, advice: &str) -> Result<(), StoreError> {
    match read(file)? {
        Some(_) => Err(StoreError::InvalidRelease(format!(
            "{} has file capabilities, {advice}",
            name.display()
        ))),
        None => Ok(()),
    }
}
