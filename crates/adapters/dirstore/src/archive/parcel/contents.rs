//! Finds the contents of a release's entries on disk.

use std::{
    ffi::OsString,
    fs::{self, File},
    os::unix::ffi::OsStringExt as _,
    path::PathBuf,
};

use model::ReleaseId;

use crate::{
    error::StoreError,
    listing::{FileHash, Listing, ListingEntry},
    originals::Originals,
    read,
    release_dir::ReleaseDir,
};

/// A release on this machine.
pub(super) struct Contents<'a> {
    pub(super) root: PathBuf,
    pub(super) listing: Listing,
    /// The repair copies of a staged release. Preferred over the files below `root`, which the
    /// service may have modified.
    pub(super) originals: Option<&'a Originals>,
}

impl<'a> Contents<'a> {
    pub(super) fn staged(release_dir: &'a ReleaseDir, id: &ReleaseId) -> Result<Self, StoreError> {
        Ok(Self {
            root: release_dir.root_of(id),
            listing: release_dir.listing(id)?,
            originals: Some(&release_dir.originals),
        })
    }

    fn original(&self, entry: &ListingEntry) -> Option<PathBuf> {
        Some(self.originals?.file(&entry.content)).filter(|copy| copy.exists())
    }

    pub(super) fn path(&self, entry: &ListingEntry) -> PathBuf {
        self.original(entry).unwrap_or_else(|| self.root.join(&entry.path))
    }

    pub(super) fn size(&self, entry: &ListingEntry) -> Result<u64, StoreError> {
        match self.path(entry).symlink_metadata() {
            Ok(metadata) if metadata.is_file() => Ok(metadata.len()),
            // Opening the file gives the right error.
            _ => self.open(entry).map(|(_, bytes)| bytes),
        }
    }

    /// Opens a file, and returns its length too.
    pub(super) fn open(&self, entry: &ListingEntry) -> Result<(File, u64), StoreError> {
        let path = self.path(entry);
        let (file, metadata) = read::open(&path)?;
        if metadata.is_file() {
            Ok((file, metadata.len()))
        } else {
            Err(StoreError::ChangedDuringRead(path))
        }
    }

    pub(super) fn link_target(&self, entry: &ListingEntry) -> Result<PathBuf, StoreError> {
        let link = self.root.join(&entry.path);
        let target = match self.original(entry) {
            Some(copy) => fs::read(copy).map(|bytes| OsString::from_vec(bytes).into()),
            None => fs::read_link(&link),
        };
        target.map_err(StoreError::io("read the link", link))
    }

    /// Checks the hash of the content that was read for an entry.
    pub(super) fn check(&self, entry: &ListingEntry, hash: FileHash) -> Result<(), StoreError> {
        if hash == entry.content {
            return Ok(());
        }
        if let Some(originals) = self.originals {
            // `has` deletes a damaged repair copy, so that the next attempt reads the staged file.
            originals.has(entry)?;
        }
        Err(StoreError::ChangedDuringRead(self.root.join(&entry.path)))
    }
}
