//! Repair data for staged releases: `lists/ID` holds a release's listing, and `files/HASH` a copy of each file.
//!
//! A service that runs as root or as the agent's user can modify its release, and the source may be gone by then. The
//! listing distinguishes added files from staged ones, and the copies restore modified files. Copies are deduplicated
//! across releases, and take no extra space on file systems with reflinks. If the disk is too full, a release is staged
//! without copies and can only be repaired from its source.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, DirBuilder, Permissions},
    io::{self, ErrorKind},
    os::unix::{
        ffi::OsStringExt as _,
        fs::{DirBuilderExt as _, PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
};

use model::ReleaseId;

use crate::{
    capabilities,
    listing::{FileHash, Listed, Listing, Mark},
    read,
    trouble::Trouble,
    write,
};

#[derive(Debug)]
pub(crate) struct Originals {
    folder: PathBuf,
}

impl Originals {
    /// The directory's name is not a valid release id. Its mode is 0700, because it holds copies of private files.
    pub(crate) fn open(releases: &Path) -> Result<Self, Trouble> {
        let folder = releases.join(".originals");
        for below in ["lists", "files", "changed"] {
            let below = folder.join(below);
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&below)
                .map_err(Trouble::io("create", below))?;
        }
        fs::set_permissions(&folder, Permissions::from_mode(0o700)).map_err(Trouble::io("close", &folder))?;
        Ok(Self { folder })
    }

    fn list(&self, release: &ReleaseId) -> PathBuf {
        self.folder.join("lists").join(release.as_str())
    }

    /// The path of the copy with this content, which may not exist.
    pub(crate) fn file(&self, content: &FileHash) -> PathBuf {
        let name: String = content.iter().map(|byte| format!("{byte:02x}")).collect();
        self.folder.join("files").join(name)
    }

    /// The stored listing. `None` if it is corrupt, or if an older agent staged the release.
    pub(crate) fn listing(&self, release: &ReleaseId) -> Result<Option<Listing>, Trouble> {
        let path = self.list(release);
        match fs::read(&path) {
            Ok(bytes) => Ok(Listing::read(&bytes, release)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Trouble::io("read", path)(error)),
        }
    }

    /// Stores a release's listing.
    pub(crate) fn note(&self, release: &ReleaseId, listing: &Listing) -> Result<(), Trouble> {
        let path = self.list(release);
        write::replace(&path, &listing.to_bytes())
    }

    /// The total size and number of files in `root` that have no copy yet.
    pub(crate) fn missing(&self, root: &Path, listing: &Listing) -> (u64, usize) {
        let missing = self
            .without_copy(listing)
            .filter_map(|listed| fs::symlink_metadata(root.join(&listed.path)).ok());
        missing.fold((0, 0), |(bytes, count), found| (bytes + found.len(), count + 1))
    }

    fn without_copy<'a>(&'a self, listing: &'a Listing) -> impl Iterator<Item = &'a Listed> {
        listing
            .0
            .iter()
            .filter(|listed| listed.mark != Mark::Directory && !self.file(&listed.content).exists())
    }

    /// Makes the missing copies. They are not flushed, because each is verified before use.
    pub(crate) fn copy(&self, root: &Path, listing: &Listing) -> Result<(), Trouble> {
        let beside = self.folder.join("copy");
        for listed in self.without_copy(listing) {
            let (from, to) = (root.join(&listed.path), self.file(&listed.content));
            write::remove(&beside)?;
            if listed.mark == Mark::Link {
                let target = fs::read_link(&from).map_err(Trouble::io("read the link", from))?;
                fs::write(&beside, target.into_os_string().into_encoded_bytes())
                    .map_err(Trouble::io("write", &beside))?;
            } else {
                fs::copy(&from, &beside).map_err(Trouble::io("copy", &from))?;
                capabilities::carry(&from, &beside)?;
            }
            // Discard the copy if the service has already modified the file.
            if read::content(&beside)? == Some(listed.content) {
                fs::rename(&beside, &to).map_err(Trouble::io("keep", to))?;
            }
        }
        write::remove(&beside)
    }

    /// Deletes all copies.
    pub(crate) fn make_room(&self) -> Result<(), Trouble> {
        let files = self.folder.join("files");
        names(&files)?.into_iter().try_for_each(|name| write::remove(&files.join(name)))
    }

    /// Whether an intact copy of the entry exists.
    pub(crate) fn has(&self, listed: &Listed) -> Result<bool, Trouble> {
        let kept = self.file(&listed.content);
        if listed.mark == Mark::Directory || read::content(&kept)? == Some(listed.content) {
            return Ok(true);
        }
        // Remove a corrupt copy, for example one truncated by a crash, so that it can be made again.
        write::remove(&kept)?;
        Ok(false)
    }

    /// Recreates the entry at `to`, which must not exist.
    pub(crate) fn put(&self, listed: &Listed, to: &Path) -> Result<(), Trouble> {
        let kept = self.file(&listed.content);
        match listed.mark {
            Mark::Directory => fs::create_dir(to).map_err(Trouble::io("create", to)),
            Mark::Link => {
                let target = fs::read(&kept).map_err(Trouble::io("read", kept))?;
                symlink(OsString::from_vec(target), to).map_err(Trouble::io("create the link", to))
            }
            Mark::File | Mark::Program => write::put_file(&kept, listed, to),
        }
    }

    /// The directory for a release's modified files. It is removed with the release.
    pub(crate) fn aside(&self, release: &ReleaseId) -> PathBuf {
        self.folder.join("changed").join(release.as_str())
    }

    /// The file that records which services use which releases.
    pub(crate) fn uses(&self) -> PathBuf {
        self.folder.join("uses.json")
    }

    /// Removes data that only deleted releases needed.
    pub(crate) fn sweep(&self, standing: &BTreeSet<ReleaseId>) -> Result<(), Trouble> {
        let mut needed = BTreeSet::new();
        for name in names(&self.folder.join("lists"))? {
            let release = name.to_str().and_then(|name| name.parse::<ReleaseId>().ok());
            match release.filter(|release| standing.contains(release)) {
                Some(release) => {
                    let listing = self.listing(&release)?.unwrap_or_default();
                    needed.extend(listing.0.iter().map(|listed| self.file(&listed.content)));
                }
                None => write::remove(&self.folder.join("lists").join(name))?,
            }
        }
        for name in names(&self.folder.join("changed"))? {
            if !name.to_str().is_some_and(|name| standing.iter().any(|release| release.as_str() == name)) {
                write::remove(&self.folder.join("changed").join(name))?;
            }
        }
        for name in names(&self.folder.join("files"))? {
            let path = self.folder.join("files").join(name);
            if !needed.contains(&path) {
                write::remove(&path)?;
            }
        }
        Ok(())
    }
}

fn names(folder: &Path) -> Result<Vec<OsString>, Trouble> {
    let entries = fs::read_dir(folder).map_err(Trouble::io("list", folder))?;
    let names = entries.map(|entry| entry.map(|entry| entry.file_name()));
    names.collect::<io::Result<_>>().map_err(Trouble::io("list", folder))
}
