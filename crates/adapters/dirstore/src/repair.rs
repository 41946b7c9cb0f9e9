//! Compares a staged release with its listing, and restores modified entries.
//!
//! Added files are left alone, so a service keeps its caches, pid files and uploads. Modified files are moved aside
//! rather than deleted, because they may hold the only copy of user data.

use std::{
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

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
    /// A hard-linked file has another mode or owner. That may have been meant for another release.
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
    // Entries below a replaced directory count as modified, even if they look intact through a symlink.
    let mut gone: Vec<&Path> = Vec::new();
    let conditions = parallel::map(&listing.0, |listed| match listing.is_layer(listed) {
        true if originals.layers.of(&root.join(&listed.path))? == Some(listed.content) => {
            Ok(Condition::Intact)
        }
        true => Ok(Condition::Modified),
        false => inspect(root, listed),
    });
    for (listed, condition) in listing.0.iter().zip(conditions) {
        let is_within = gone.iter().any(|folder| listed.path.starts_with(folder));
        let condition = if is_within { Condition::Modified } else { condition? };
        modified |= condition != Condition::Intact;
        if condition != Condition::Modified {
            continue;
        }
        if !originals.has(listed)? {
            return Err(tampered(root, listed));
        }
        if !is_within && listed.mark == EntryTag::Directory {
            gone.push(&listed.path);
        }
    }
    Ok(modified)
}

fn tampered(root: &Path, listed: &ListingEntry) -> StoreError {
    let why = format!("{} was modified", listed.path.display());
    StoreError::Tampered { path: root.to_owned(), why }
}

fn inspect(root: &Path, listed: &ListingEntry) -> Result<Condition, StoreError> {
    let path = root.join(&listed.path);
    let found = match fs::symlink_metadata(&path) {
        Ok(found) => found,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Condition::Modified);
        }
        Err(error) => return Err(StoreError::io("inspect", path)(error)),
    };
    let is_intact = match listed.mark {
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
    };
    // The mode of a private file depends on its ACL, and no other release shares it.
    let is_shared = found.is_file() && 1 < found.nlink() && !listed.is_private();
    let has_access = || (found.mode() & 0o7777, found.uid()) == (listed.mode(), geteuid().as_raw());
    Ok(match is_intact {
        false => Condition::Modified,
        true if is_shared && !has_access() => Condition::WrongAccess,
        true => Condition::Intact,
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
        match inspect(root, listed)? {
            Condition::Intact => continue,
            Condition::WrongAccess => {
                restore_access(&root.join(&listed.path), listed)?;
                mended.push(listed.path.clone());
                continue;
            }
            Condition::Modified => (),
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

fn restore_access(path: &Path, listed: &ListingEntry) -> Result<(), StoreError> {
    let (file, found) = read::open(path)?;
    let owner = geteuid().as_raw();
    // Even a change to the same owner would clear the file's capabilities.
    let owned = if found.uid() == owner { Ok(()) } else { fchown(&file, Some(owner), None) };
    owned
        .and_then(|()| file.set_permissions(Permissions::from_mode(listed.mode())))
        .map_err(StoreError::io("restore the permissions of", path))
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
