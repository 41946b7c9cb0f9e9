//! Lets a new release share the disk space of unchanged files with an older one, its *donor*.
//!
//! Damage must not spread, so every shared file is hashed first. A reflink is then as safe as a
//! copy. A hard link is the same file in both releases, so it is made only if:
//!
//! - no service that uses either release can write to it. If such a service comes later, it gets
//!   [copies](unshare);
//! - its path and mode are the same, and it has neither an ACL nor capabilities, which belong to
//!   one release.
//!
//! A repair copy is never linked to.

use std::{
    fs::{self, File, Metadata, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use crate::{
    capabilities,
    error::StoreError,
    flush::flush,
    listing::{EntryTag, Listing, ListingEntry},
    read, write,
};

/// How many files to share at once. They are read in parallel.
pub(crate) const BATCH_FILES: usize = 2048;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Method {
    Reflink,
    HardLink,
}

/// A staged release whose files a new one may share.
pub(crate) struct Donor {
    pub(crate) root: PathBuf,
    pub(crate) method: Method,
}

/// A file of a new release that has the content of the donor's `original`.
pub(crate) struct Unchanged<'a> {
    pub(crate) path: PathBuf,
    pub(crate) mode: u32,
    pub(crate) original: &'a ListingEntry,
}

impl Donor {
    /// Creates `new` below `root` from this release's `original`, and returns its size. Returns
    /// `None`, and creates nothing, if the file is damaged or cannot be shared.
    pub(crate) fn share(
        &self,
        original: &ListingEntry,
        root: &Path,
        new: &ListingEntry,
    ) -> Result<Option<u64>, StoreError> {
        let from = self.root.join(&original.path);
        let to = root.join(&new.path);
        let shared = match self.method {
            Method::Reflink => reflink(&from, &to, new),
            Method::HardLink if original == new && !new.is_private() => hard_link(&from, &to, new),
            Method::HardLink => return Ok(None),
        };
        // After an error the caller copies the file, which works or reports a persistent error.
        let intact = shared.ok().flatten().filter(|(file, metadata)| {
            read::hash(file, metadata.len()).is_ok_and(|hash| hash == new.content)
        });
        match intact {
            Some((_, metadata)) => Ok(Some(metadata.len())),
            None => write::remove(&to).map(|()| None),
        }
    }
}

/// Clones `from` to `to`. Returns the open source file for the caller to hash, because the source
/// may be in the page cache and the clone is not.
fn reflink(
    from: &Path,
    to: &Path,
    new: &ListingEntry,
) -> Result<Option<(File, Metadata)>, StoreError> {
    let Some((source, metadata)) = read::open_regular(from)? else { return Ok(None) };
    let target = write::create(to, 0o600)?;
    clone(&source, &target)
        .and_then(|()| target.set_permissions(Permissions::from_mode(new.mode())))
        .map_err(StoreError::io("clone", from))?;
    let cloned = target.metadata().map_err(StoreError::io("inspect", to))?;
    Ok((cloned.len() == metadata.len()).then_some((source, metadata)))
}

fn hard_link(
    from: &Path,
    to: &Path,
    new: &ListingEntry,
) -> Result<Option<(File, Metadata)>, StoreError> {
    fs::hard_link(from, to).map_err(StoreError::io("link", to))?;
    if new.tag == EntryTag::Program && capabilities::has(to)? {
        return Ok(None);
    }
    // Require root ownership: hard links are only used when services run under their own accounts,
    // which needs an agent that runs as root.
    Ok(read::open_regular(to)?
        .filter(|(_, metadata)| metadata.mode() & 0o7777 == new.mode() && metadata.uid() == 0))
}

#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
fn clone(source: &File, target: &File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::ioctl_ficlone(target, source)?);
    #[cfg(not(target_os = "linux"))]
    Err(io::ErrorKind::Unsupported.into())
}

/// Whether the file system supports reflinks. `temp_dir` is an unused path on it.
pub(crate) fn has_reflinks(temp_dir: &Path) -> bool {
    let attempt = || {
        fs::create_dir(temp_dir)?;
        clone(
            &File::create_new(temp_dir.join("source"))?,
            &File::create_new(temp_dir.join("target"))?,
        )
    };
    let works = attempt().is_ok();
    // Leftovers are removed when the agent next starts.
    let _ = write::remove(temp_dir);
    works
}

/// The files of the release in `root` that have further hard links.
pub(crate) fn linked_files(root: &Path, listing: &Listing) -> Vec<(PathBuf, Metadata)> {
    let files = listing.files().map(|entry| root.join(&entry.path));
    let metadata =
        files.filter_map(|path| path.symlink_metadata().ok().map(|metadata| (path, metadata)));
    metadata.filter(|(_, metadata)| metadata.is_file() && metadata.nlink() > 1).collect()
}

/// Replaces linked files by copies with the same mode and time. Prepares them in the new directory
/// `temp_dir`.
pub(crate) fn unshare(files: &[(PathBuf, Metadata)], temp_dir: &Path) -> Result<(), StoreError> {
    fs::DirBuilder::new()
        .mode(0o700)
        .create(temp_dir)
        .map_err(StoreError::io("create", temp_dir))?;
    let copy = |number: usize| temp_dir.join(number.to_string());
    for (number, (path, metadata)) in files.iter().enumerate() {
        fs::copy(path, copy(number))
            .and_then(|_| File::open(copy(number))?.set_modified(metadata.modified()?))
            .map_err(StoreError::io("copy", path))?;
        capabilities::copy(path, &copy(number))?;
    }
    // Flush before renaming, so that a power loss cannot replace a file with a copy whose data is
    // not on disk.
    File::open(temp_dir)
        .and_then(|folder| flush(&folder))
        .map_err(StoreError::io("flush", temp_dir))?;
    files.iter().enumerate().try_for_each(|(number, (path, _))| {
        fs::rename(copy(number), path).map_err(StoreError::io("replace", path))
    })
}
