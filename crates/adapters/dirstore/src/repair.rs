//! Compares a staged release with its listing, and restores modified entries.
//!
//! Added files are left alone, so a service keeps its caches, pid files and uploads. Modified files are moved aside
//! rather than deleted, because they may hold the only copy of user data.

use std::{
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use crate::{
    error::StoreError,
    listing::{EntryTag, Listing, ListingEntry, hash_of},
    originals::Originals,
    parallel, read, write,
};

/// Whether any entry was modified. Fails if a modified entry has no repair copy.
pub(crate) fn needs_repair(
    root: &Path,
    listing: &Listing,
    originals: &Originals,
) -> Result<bool, StoreError> {
    let mut modified = false;
    // Entries below a replaced directory count as modified, even if they look intact through a symlink.
    let mut gone: Vec<&Path> = Vec::new();
    let intact = parallel::map(&listing.0, |listed| match listing.is_layer(listed) {
        true => Ok(originals.layers.of(&root.join(&listed.path))? == Some(listed.content)),
        false => is_intact(root, listed),
    });
    for (listed, is_intact) in listing.0.iter().zip(intact) {
        let is_within = gone.iter().any(|folder| listed.path.starts_with(folder));
        if !is_within && is_intact? {
            continue;
        }
        if !originals.has(listed)? {
            return Err(tampered(root, listed));
        }
        if !is_within && listed.mark == EntryTag::Directory {
            gone.push(&listed.path);
        }
        modified = true;
    }
    Ok(modified)
}

fn tampered(root: &Path, listed: &ListingEntry) -> StoreError {
    let why = format!("{} was modified", listed.path.display());
    StoreError::Tampered { path: root.to_owned(), why }
}

fn is_intact(root: &Path, listed: &ListingEntry) -> Result<bool, StoreError> {
    let path = root.join(&listed.path);
    let found = match fs::symlink_metadata(&path) {
        Ok(found) => found,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(false);
        }
        Err(error) => return Err(StoreError::io("inspect", path)(error)),
    };
    Ok(match listed.mark {
        EntryTag::Directory => found.is_dir(),
        EntryTag::Link if !found.is_symlink() => false,
        EntryTag::Link => {
            let target = fs::read_link(&path).map_err(StoreError::io("read the link", path))?;
            hash_of(&target) == listed.content
        }
        EntryTag::File | EntryTag::Program => {
            let executable = found.permissions().mode() & 0o100 != 0;
            found.is_file()
                && executable == (listed.mark == EntryTag::Program)
                && read::content(&path)? == Some(listed.content)
        }
    })
}

/// Restores all modified entries of the release, and returns their paths. The modified versions are moved to `aside`.
/// `temp_path` is an unused path on the same file system.
pub(crate) fn repair(
    root: &Path,
    listing: &Listing,
    originals: &Originals,
    aside: &Path,
    temp_path: &Path,
) -> Result<Vec<PathBuf>, StoreError> {
    let mut mended = Vec::new();
    // The listing order restores a directory before its contents.
    for listed in &listing.0 {
        if is_intact(root, listed)? {
            continue;
        }
        write::remove(temp_path)?;
        if !originals.has(listed)? {
            return Err(tampered(root, listed));
        }
        originals.put(listed, temp_path)?;
        let target = root.join(&listed.path);
        let folder = target.parent().unwrap_or(root);
        while_writable(folder, || {
            set_aside(&target, aside, listed)?;
            fs::rename(temp_path, &target).map_err(StoreError::io("restore", &target))
        })?;
        if listed.mark != EntryTag::Link {
            let mode = Permissions::from_mode(listed.mode());
            fs::set_permissions(&target, mode).map_err(StoreError::io("make read-only", &target))?;
        }
        write::flush_folder(folder)?;
        mended.push(listed.path.clone());
    }
    Ok(mended)
}

/// Keeps only the latest version of each path, so that a file modified on every start does not fill the disk.
fn set_aside(target: &Path, aside: &Path, listed: &ListingEntry) -> Result<(), StoreError> {
    match fs::symlink_metadata(target) {
        // Only root can move a read-only directory.
        Ok(found) if found.is_dir() => fs::set_permissions(target, Permissions::from_mode(0o700))
            .map_err(StoreError::io("make writable", target))?,
        Ok(_) => (),
        Err(_) => return Ok(()),
    }
    let number: String = hash_of(&listed.path)[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    let folder = aside.join(number);
    write::remove(&folder)?;
    fs::create_dir_all(&folder).map_err(StoreError::io("create", &folder))?;
    let to = folder.join(target.file_name().unwrap_or_default());
    fs::rename(target, &to).map_err(StoreError::io("move aside", target))?;
    tracing::warn!(from = %target.display(), to = %to.display(), "moved a modified file out of a staged release");
    Ok(())
}

/// Makes `folder` writable during `work`, which a non-root agent needs.
pub(crate) fn while_writable(
    folder: &Path,
    work: impl FnOnce() -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let before = fs::metadata(folder).map_err(StoreError::io("inspect", folder))?.permissions();
    let writable = Permissions::from_mode(before.mode() | 0o700);
    fs::set_permissions(folder, writable).map_err(StoreError::io("make writable", folder))?;
    let done = work();
    fs::set_permissions(folder, before).map_err(StoreError::io("make read-only", folder))?;
    done
}
