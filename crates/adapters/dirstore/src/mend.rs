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
    listing::{Listed, Listing, Mark, hash_of},
    originals::Originals,
    read,
    trouble::Trouble,
    write,
};

/// Whether any entry was modified. Fails if a modified entry has no repair copy.
pub(crate) fn is_worn(place: &Path, listing: &Listing, originals: &Originals) -> Result<bool, Trouble> {
    let mut worn = false;
    // Entries below a replaced directory count as modified, even if they look intact through a symlink.
    let mut gone: Vec<&Path> = Vec::new();
    for listed in &listing.0 {
        let is_within = gone.iter().any(|folder| listed.path.starts_with(folder));
        if !is_within && is_whole(place, listed)? {
            continue;
        }
        if !originals.has(listed)? {
            return Err(lost(place, listed));
        }
        if !is_within && listed.mark == Mark::Directory {
            gone.push(&listed.path);
        }
        worn = true;
    }
    Ok(worn)
}

fn lost(place: &Path, listed: &Listed) -> Trouble {
    let why = format!("{} was modified", listed.path.display());
    Trouble::Tampered { path: place.to_owned(), why }
}

fn is_whole(place: &Path, listed: &Listed) -> Result<bool, Trouble> {
    let path = place.join(&listed.path);
    let found = match fs::symlink_metadata(&path) {
        Ok(found) => found,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(false);
        }
        Err(error) => return Err(Trouble::io("inspect", path)(error)),
    };
    Ok(match listed.mark {
        Mark::Directory => found.is_dir(),
        Mark::Link if !found.is_symlink() => false,
        Mark::Link => {
            let target = fs::read_link(&path).map_err(Trouble::io("read the link", path))?;
            hash_of(&target) == listed.content
        }
        Mark::File | Mark::Program => {
            let executable = found.permissions().mode() & 0o100 != 0;
            found.is_file()
                && executable == (listed.mark == Mark::Program)
                && read::content(&path)? == Some(listed.content)
        }
    })
}

/// Restores all modified entries of the release, and returns their paths. The modified versions are moved to `aside`.
/// `temp_path` is an unused path on the same file system.
pub(crate) fn mend(
    place: &Path,
    listing: &Listing,
    originals: &Originals,
    aside: &Path,
    beside: &Path,
) -> Result<Vec<PathBuf>, Trouble> {
    let mut mended = Vec::new();
    // The listing order restores a directory before its contents.
    for listed in &listing.0 {
        if is_whole(place, listed)? {
            continue;
        }
        write::remove(beside)?;
        if !originals.has(listed)? {
            return Err(lost(place, listed));
        }
        originals.put(listed, beside)?;
        let target = place.join(&listed.path);
        let folder = target.parent().unwrap_or(place);
        while_writable(folder, || {
            set_aside(&target, aside, listed)?;
            fs::rename(beside, &target).map_err(Trouble::io("restore", &target))
        })?;
        if listed.mark != Mark::Link {
            let mode = Permissions::from_mode(listed.mode());
            fs::set_permissions(&target, mode).map_err(Trouble::io("make read-only", &target))?;
        }
        write::flush_folder(folder)?;
        mended.push(listed.path.clone());
    }
    Ok(mended)
}

/// Keeps only the latest version of each path, so that a file modified on every start does not fill the disk.
fn set_aside(target: &Path, aside: &Path, listed: &Listed) -> Result<(), Trouble> {
    match fs::symlink_metadata(target) {
        // Only root can move a read-only directory.
        Ok(found) if found.is_dir() => fs::set_permissions(target, Permissions::from_mode(0o700))
            .map_err(Trouble::io("make writable", target))?,
        Ok(_) => (),
        Err(_) => return Ok(()),
    }
    let number: String = hash_of(&listed.path)[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    let folder = aside.join(number);
    write::remove(&folder)?;
    fs::create_dir_all(&folder).map_err(Trouble::io("create", &folder))?;
    let to = folder.join(target.file_name().unwrap_or_default());
    fs::rename(target, &to).map_err(Trouble::io("move aside", target))?;
    tracing::warn!(from = %target.display(), to = %to.display(), "moved a modified file out of a staged release");
    Ok(())
}

/// Makes `folder` writable during `work`, which a non-root agent needs.
fn while_writable(folder: &Path, work: impl FnOnce() -> Result<(), Trouble>) -> Result<(), Trouble> {
    let before = fs::metadata(folder).map_err(Trouble::io("inspect", folder))?.permissions();
    let writable = Permissions::from_mode(before.mode() | 0o700);
    fs::set_permissions(folder, writable).map_err(Trouble::io("make writable", folder))?;
    let done = work();
    fs::set_permissions(folder, before).map_err(Trouble::io("make read-only", folder))?;
    done
}
