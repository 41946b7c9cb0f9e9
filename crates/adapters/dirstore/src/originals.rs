//! Repair data for staged releases: `lists/ID` holds a release's listing, and `files/HASH` a copy
//! of each file.
//!
//! A service that runs as root or as the agent's user can modify its release, and the source may be
//! gone by then. The listing distinguishes added files from staged ones, and the copies restore
//! modified files. Copies are deduplicated across releases, and take no extra space on file systems
//! with reflinks. If the disk is too full, a release is staged without copies and can only be
//! repaired from its source.

use std::{
    collections::{BTreeSet, HashSet},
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
use ports::format::hex;

use crate::{
    capabilities,
    error::StoreError,
    layers::LayerHashes,
    listing::{EntryTag, FileHash, Listing, ListingEntry},
    read, write,
};

const FOLDER: &str = ".originals";
const USES: &str = "uses.json";

#[derive(Debug)]
pub(crate) struct Originals {
    folder: PathBuf,
    pub(crate) layers: LayerHashes,
}

impl Originals {
    /// Opens or creates the repair data directory inside `releases`. Its name cannot be mistaken
    /// for a release id. Its mode is 0700, because it holds copies of private files.
    pub(crate) fn open(releases: &Path) -> Result<Self, StoreError> {
        let folder = releases.join(FOLDER);
        for subfolder in ["lists", "files", "changed"] {
            let subfolder = folder.join(subfolder);
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&subfolder)
                .map_err(StoreError::io("create", subfolder))?;
        }
        fs::set_permissions(&folder, Permissions::from_mode(0o700))
            .map_err(StoreError::io("close", &folder))?;
        Ok(Self { folder, layers: LayerHashes::default() })
    }

    fn listing_path(&self, release: &ReleaseId) -> PathBuf {
        self.folder.join("lists").join(release.as_str())
    }

    /// The path of the copy with this content, which may not exist.
    pub(crate) fn file(&self, content: &FileHash) -> PathBuf {
        self.folder.join("files").join(hex(content))
    }

    /// The path at which a file is prepared. Use it only while holding the store's write lock.
    pub(crate) fn temp_path(&self) -> PathBuf {
        self.folder.join("copy")
    }

    /// The stored listing. `None` if it is corrupt, or if an older agent staged the release.
    pub(crate) fn listing(&self, release: &ReleaseId) -> Result<Option<Listing>, StoreError> {
        let path = self.listing_path(release);
        match fs::read(&path) {
            Ok(bytes) => Ok(Listing::read(&bytes, release)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::io("read", path)(error)),
        }
    }

    /// Stores a release's listing.
    pub(crate) fn record(&self, release: &ReleaseId, listing: &Listing) -> Result<(), StoreError> {
        let path = self.listing_path(release);
        write::replace(&path, &listing.to_bytes())
    }

    /// The files and links that have no repair copy yet. Entries with identical content are
    /// returned only once.
    pub(crate) fn without_copy<'a>(
        &self,
        listing: &'a Listing,
    ) -> Result<Vec<&'a ListingEntry>, StoreError> {
        let mut known: HashSet<OsString> = names(&self.folder.join("files"))?.into_iter().collect();
        let is_missing = |entry: &&ListingEntry| {
            entry.tag != EntryTag::Directory && known.insert(hex(&entry.content).into())
        };
        Ok(listing.0.iter().filter(is_missing).collect())
    }

    /// Copies entries from below `root`. The copies are not flushed, because each is verified
    /// before use.
    pub(crate) fn copy(&self, root: &Path, entries: &[&ListingEntry]) -> Result<(), StoreError> {
        let temp_path = self.temp_path();
        for entry in entries {
            let from = root.join(&entry.path);
            let to = self.file(&entry.content);
            write::remove(&temp_path)?;
            if entry.tag == EntryTag::Link {
                let target = fs::read_link(&from).map_err(StoreError::io("read the link", from))?;
                fs::write(&temp_path, target.into_os_string().into_encoded_bytes())
                    .map_err(StoreError::io("write", &temp_path))?;
            } else {
                fs::copy(&from, &temp_path).map_err(StoreError::io("copy", &from))?;
                capabilities::copy(&from, &temp_path)?;
            }
            // Discard the copy if the service has already modified the file.
            if read::content(&temp_path)? == Some(entry.content) {
                fs::rename(&temp_path, &to).map_err(StoreError::io("keep", to))?;
            }
        }
        write::remove(&temp_path)
    }

    /// Deletes all copies.
    pub(crate) fn delete_copies(&self) -> Result<(), StoreError> {
        let files = self.folder.join("files");
        names(&files)?.into_iter().try_for_each(|name| write::remove(&files.join(name)))
    }

    /// Whether an intact copy of the entry exists.
    pub(crate) fn has(&self, entry: &ListingEntry) -> Result<bool, StoreError> {
        let copy = self.file(&entry.content);
        if entry.tag == EntryTag::Directory || read::content(&copy)? == Some(entry.content) {
            return Ok(true);
        }
        // Remove a corrupt copy, for example one truncated by a crash, so that it can be made
        // again.
        write::remove(&copy)?;
        self.layers.clear();
        Ok(false)
    }

    /// Deletes the damaged copies of a release's files, so that they are not read and can be made
    /// again.
    pub(crate) fn discard_damaged(&self, listing: &Listing) -> Result<(), StoreError> {
        listing.0.iter().try_for_each(|entry| self.has(entry).map(drop))
    }

    /// Recreates the entry at `to`, which must not exist.
    pub(crate) fn restore(&self, entry: &ListingEntry, to: &Path) -> Result<(), StoreError> {
        let copy = self.file(&entry.content);
        match entry.tag {
            EntryTag::Directory => fs::create_dir(to).map_err(StoreError::io("create", to)),
            EntryTag::Link => {
                let target = fs::read(&copy).map_err(StoreError::io("read", copy))?;
                symlink(OsString::from_vec(target), to)
                    .map_err(StoreError::io("create the link", to))
            }
            EntryTag::File | EntryTag::Program => write::put_file(&copy, entry, to),
        }
    }

    /// The directory for a release's modified files. It is removed with the release.
    pub(crate) fn modified_dir(&self, release: &ReleaseId) -> PathBuf {
        self.folder.join("changed").join(release.as_str())
    }

    /// The file that records which services use which releases.
    pub(crate) fn uses_path(&self) -> PathBuf {
        self.folder.join(USES)
    }

    pub(crate) fn uses_path_in(releases: &Path) -> PathBuf {
        releases.join(FOLDER).join(USES)
    }

    /// Removes data that only deleted releases needed.
    pub(crate) fn sweep(&self, on_disk: &BTreeSet<ReleaseId>) -> Result<(), StoreError> {
        let mut needed = HashSet::new();
        for name in names(&self.folder.join("lists"))? {
            let release = name.to_str().and_then(|name| name.parse::<ReleaseId>().ok());
            match release.filter(|release| on_disk.contains(release)) {
                Some(release) => {
                    let listing = self.listing(&release)?.unwrap_or_default();
                    needed
                        .extend(listing.0.iter().map(|entry| OsString::from(hex(&entry.content))));
                }
                None => write::remove(&self.folder.join("lists").join(name))?,
            }
        }
        for name in names(&self.folder.join("changed"))? {
            if !name
                .to_str()
                .is_some_and(|name| on_disk.iter().any(|release| release.as_str() == name))
            {
                write::remove(&self.folder.join("changed").join(name))?;
            }
        }
        for name in names(&self.folder.join("files"))? {
            if !needed.contains(&name) {
                write::remove(&self.folder.join("files").join(name))?;
            }
        }
        Ok(())
    }
}

fn names(folder: &Path) -> Result<Vec<OsString>, StoreError> {
    let entries = fs::read_dir(folder).map_err(StoreError::io("list", folder))?;
    let names = entries.map(|entry| entry.map(|entry| entry.file_name()));
    names.collect::<io::Result<_>>().map_err(StoreError::io("list", folder))
}
