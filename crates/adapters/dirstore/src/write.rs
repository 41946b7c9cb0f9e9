//! Copies and removes directory trees.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{ErrorKind, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use model::StageProgress;
use ports::store::Progress;

use crate::{
    capabilities,
    content::{self, Entry, Kind},
    error::StoreError,
    listing::{EntryTag, Listing, ListingEntry},
    read,
};

/// The mode of a release's root directory.
pub(crate) const READ_ONLY: u32 = 0o555;

/// Copies the scanned `entries` to the new directory `to`, read-only and flushed. Returns the listing of the data
/// actually read, which the caller must check against the release id.
pub(crate) fn copy(
    from: &Path,
    entries: &[Entry],
    to: &Path,
    progress: &Progress,
) -> Result<Listing, StoreError> {
    fs::create_dir(to).map_err(StoreError::io("create", to))?;
    let mut listing = Listing::default();
    let mut so_far = StageProgress { bytes: content::bytes(entries), ..StageProgress::default() };
    for entry in entries {
        let target = to.join(&entry.path);
        let content = match &entry.kind {
            Kind::Directory => {
                fs::create_dir(&target).map_err(StoreError::io("create", target))?;
                [0; 32]
            }
            Kind::Link { target: leads_to } => {
                symlink(leads_to, &target).map_err(StoreError::io("create the link", target))?;
                [0; 32]
            }
            Kind::File { .. } => {
                let mut file = create(&target, 0o600)?;
                let content = read::file(from, entry, |bytes| {
                    file.write_all(bytes).map_err(StoreError::io("write", &target))?;
                    so_far.bytes_done += bytes.len() as u64;
                    progress.report(so_far);
                    Ok(())
                })?;
                let mode = ListingEntry::new(entry, content).mode();
                file.set_permissions(Permissions::from_mode(mode))
                    .map_err(StoreError::io("make read-only", &target))?;
                capabilities::copy(&from.join(&entry.path), &target)?;
                file.sync_all().map_err(StoreError::io("flush", target))?;
                content
            }
        };
        listing.0.push(ListingEntry::new(entry, content));
    }
    let folders = listing.0.iter().filter(|listed| listed.mark == EntryTag::Directory);
    let folders = folders.map(|listed| (to.join(&listed.path), listed.mode()));
    // Process children before their parents, because a read-only directory cannot be modified.
    for (folder, mode) in
        std::iter::once((to.to_owned(), READ_ONLY)).chain(folders).collect::<Vec<_>>().iter().rev()
    {
        flush_folder(folder)?;
        make_read_only(folder, *mode)?;
    }
    Ok(listing)
}

/// Sets a directory's final, read-only mode.
pub(crate) fn make_read_only(folder: &Path, mode: u32) -> Result<(), StoreError> {
    fs::set_permissions(folder, Permissions::from_mode(mode))
        .map_err(StoreError::io("make read-only", folder))
}

/// Copies a file with its staged mode and capabilities, and flushes it.
pub(crate) fn put_file(from: &Path, listed: &ListingEntry, to: &Path) -> Result<(), StoreError> {
    fs::copy(from, to)
        .and_then(|_| fs::set_permissions(to, Permissions::from_mode(listed.mode())))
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
    let removing = || StoreError::io("remove", path);
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(removing()(error)),
        Ok(found) if found.is_dir() => {
            make_writable(path.to_owned())?;
            fs::remove_dir_all(path).map_err(removing())
        }
        Ok(_) => fs::remove_file(path).map_err(removing()),
    }
}

fn make_writable(root: PathBuf) -> Result<(), StoreError> {
    let mut folders = vec![root];
    while let Some(folder) = folders.pop() {
        fs::set_permissions(&folder, Permissions::from_mode(0o700))
            .map_err(StoreError::io("make writable", &folder))?;
        for found in fs::read_dir(&folder).map_err(StoreError::io("list", &folder))? {
            let found = found.map_err(StoreError::io("list", &folder))?;
            if found.file_type().map_err(StoreError::io("inspect", &folder))?.is_dir() {
                folders.push(found.path());
            }
        }
    }
    Ok(())
}
