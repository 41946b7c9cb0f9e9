//! Creates, flushes and removes files and directories.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

use crate::{capabilities, error::StoreError, listing::ListingEntry};

/// The mode of a release's root directory.
pub(crate) const READ_ONLY: u32 = 0o555;

/// Sets a directory's final, read-only mode.
pub(crate) fn make_read_only(folder: &Path, mode: u32) -> Result<(), StoreError> {
    fs::set_permissions(folder, Permissions::from_mode(mode))
        .map_err(StoreError::io("make read-only", folder))
}

/// Copies a file with its staged mode and capabilities, and flushes it.
pub(crate) fn put_file(from: &Path, entry: &ListingEntry, to: &Path) -> Result<(), StoreError> {
    fs::copy(from, to)
        .and_then(|_| fs::set_permissions(to, Permissions::from_mode(entry.mode())))
        .map_err(StoreError::io("copy", from))?;
    capabilities::copy(from, to)?;
    File::open(to).and_then(|file| file.sync_all()).map_err(StoreError::io("flush", to))
}

pub(crate) fn create(path: &Path, mode: u32) -> Result<File, StoreError> {
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .map_err(StoreError::io("create", path))
}

/// Makes changes to the directory's entries durable.
pub(crate) fn flush_folder(folder: &Path) -> Result<(), StoreError> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(StoreError::io("flush", folder))
}

pub(crate) fn replace(path: &Path, text: &[u8]) -> Result<(), StoreError> {
    atomicfile::replace(path, text, atomicfile::PUBLIC).map_err(StoreError::io("write", path))
}

/// Removes `path` recursively, including read-only directories. Succeeds if it does not exist.
pub(crate) fn remove(path: &Path) -> Result<(), StoreError> {
    atomicfile::remove_tree(path).map_err(StoreError::io("remove", path))
}
