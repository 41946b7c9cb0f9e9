//! Compares a staged release with its listing, and restores modified entries.
//!
//! Added files are left alone, so a service keeps its caches, pid files and uploads. Modified files
//! are moved aside rather than deleted, because they may hold the only copy of user data.

use std::{
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use ports::format::hex;
use rustix::process::geteuid;

use crate::{
    error::StoreError,
    listing::{EntryTag, Listing, ListingEntry, hash_of},
    originals::Originals,
    parallel, read, write,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Intact,
    /// A hard-linked file has the wrong mode or owner. The change may have been made through
    /// another release that shares the file.
    WrongAccess,
    Modified,
}

/// Whether any entry was modified. Fails if a modified entry has no repair copy.
pub(crate) fn needs_repair(
    root: &Path,
    listing: &Listing,
    originals: &Originals,
) -> Result<bool, StoreError> {
    let mut modified = false;
    // Entries below a replaced directory count as modified, even if they look intact through a
    // symlink.
    let mut replaced_dirs: Vec<&Path> = Vec::new();
    let conditions = parallel::map(&listing.0, |entry| match listing.is_layer(entry) {
        true if originals.layers.get(&root.join(&entry.path))? == Some(entry.content) => {
            Ok(Condition::Intact)
        }
        true => Ok(Condition::Modified),
        false => inspect(root, entry),
    });
    for (entry, condition) in listing.0.iter().zip(conditions) {
        let is_within = replaced_dirs.iter().any(|folder| entry.path.starts_with(folder));
        let condition = if is_within { Condition::Modified } else { condition? };
        modified |= condition != Condition::Intact;
        if condition != Condition::Modified {
            continue;
        }
        if !originals.has(entry)? {
            return Err(tampered(root, entry));
        }
        if !is_within && entry.tag == EntryTag::Directory {
            replaced_dirs.push(&entry.path);
        }
    }
    Ok(modified)
}

fn tampered(root: &Path, entry: &ListingEntry) -> StoreError {
    let why = format!("{} was modified", entry.path.display());
    StoreError::Tampered { path: root.to_owned(), why }
}

fn inspect(root: &Path, entry: &ListingEntry) -> Result<Condition, StoreError> {
    let path = root.join(&entry.path);
    let metadata = match fs::symlink_metadata(&path) {
        Ok(metadata) => metadata,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Condition::Modified);
        }
        Err(error) => return Err(StoreError::io("inspect", path)(error)),
    };
    let is_intact = match entry.tag {
        EntryTag::Directory => metadata.is_dir(),
        EntryTag::Link if !metadata.is_symlink() => false,
        EntryTag::Link => {
            let target = fs::read_link(&path).map_err(StoreError::io("read the link", path))?;
            hash_of(&target) == entry.content
        }
        EntryTag::File | EntryTag::Program => {
            let executable = metadata.permissions().mode() & 0o100 != 0;
            metadata.is_file()
                && executable == (entry.tag == EntryTag::Program)
                && read::content(&path)? == Some(entry.content)
        }
    };
    // The mode of a private file depends on its ACL, and no other release shares it.
    let is_shared = metadata.is_file() && metadata.nlink() > 1 && !entry.is_private();
    let has_access =
        || (metadata.mode() & 0o7777, metadata.uid()) == (entry.mode(), geteuid().as_raw());
    Ok(match is_intact {
        false => Condition::Modified,
        true if is_shared && !has_access() => Condition::WrongAccess,
        true => Condition::Intact,
    })
}

/// Restores all modified entries of the release, and returns their paths. The modified versions are
/// moved to `modified_dir`. `temp_path` is an unused path on the same file system.
pub(crate) fn repair(
    root: &Path,
    listing: &Listing,
    originals: &Originals,
    modified_dir: &Path,
    temp_path: &Path,
) -> Result<Vec<PathBuf>, StoreError> {
    let mut repaired = Vec::new();
    // The listing order restores a directory before its contents.
    for entry in &listing.0 {
        match inspect(root, entry)? {
            Condition::Intact => continue,
            Condition::WrongAccess => {
                restore_access(&root.join(&entry.path), entry)?;
                repaired.push(entry.path.clone());
                continue;
            }
            Condition::Modified => (),
        }
        write::remove(temp_path)?;
        if !originals.has(entry)? {
            return Err(tampered(root, entry));
        }
        originals.restore(entry, temp_path)?;
        let target = root.join(&entry.path);
        let folder = target.parent().unwrap_or(root);
        while_writable(folder, || {
            move_aside(&target, modified_dir, entry)?;
            fs::rename(temp_path, &target).map_err(StoreError::io("restore", &target))
        })?;
        if entry.tag != EntryTag::Link {
            let mode = Permissions::from_mode(entry.mode());
            fs::set_permissions(&target, mode)
                .map_err(StoreError::io("make read-only", &target))?;
        }
        write::flush_folder(folder)?;
        repaired.push(entry.path.clone());
    }
    Ok(repaired)
}

fn restore_access(path: &Path, entry: &ListingEntry) -> Result<(), StoreError> {
    let (file, metadata) = read::open(path)?;
    let owner = geteuid().as_raw();
    // Even a change to the same owner would clear the file's capabilities.
    let chown_result =
        if metadata.uid() == owner { Ok(()) } else { fchown(&file, Some(owner), None) };
    chown_result
        .and_then(|()| file.set_permissions(Permissions::from_mode(entry.mode())))
        .map_err(StoreError::io("restore the permissions of", path))
}

/// Moves a modified entry into `modified_dir`. Keeps only the latest version of each path, so that
/// a file modified on every start does not fill the disk.
fn move_aside(target: &Path, modified_dir: &Path, entry: &ListingEntry) -> Result<(), StoreError> {
    match fs::symlink_metadata(target) {
        // Only root can move a read-only directory.
        Ok(metadata) if metadata.is_dir() => {
            fs::set_permissions(target, Permissions::from_mode(0o700))
                .map_err(StoreError::io("make writable", target))?;
        }
        Ok(_) => (),
        Err(_) => return Ok(()),
    }
    let folder = modified_dir.join(hex(&hash_of(&entry.path)[..8]));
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
    let result = work();
    fs::set_permissions(folder, before).map_err(StoreError::io("make read-only", folder))?;
    result
}
