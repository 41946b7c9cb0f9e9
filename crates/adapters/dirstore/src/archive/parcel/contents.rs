//! Finds the contents of a release's entries on disk.

use std::{
    ffi::OsString,
    fs::{self, File},
    os::unix::ffi::OsStringExt as _,
    path::PathBuf,
};

use model::ReleaseId;

use crate::{
    listing::{FileHash, Listed, Listing},
    originals::Originals,
    read,
    shelf::Shelf,
    trouble::Trouble,
};

/// A release on this machine.
pub(super) struct Contents<'a> {
    pub(super) root: PathBuf,
    pub(super) listing: Listing,
    /// The repair copies of a staged release. They come first, because its service may have changed files below `root`.
    pub(super) originals: Option<&'a Originals>,
}

impl<'a> Contents<'a> {
    pub(super) fn staged(shelf: &'a Shelf, id: &ReleaseId) -> Result<Self, Trouble> {
        Ok(Self { root: shelf.place(id), listing: shelf.listing(id)?, originals: Some(&shelf.originals) })
    }

    fn original(&self, listed: &Listed) -> Option<PathBuf> {
        Some(self.originals?.file(&listed.content)).filter(|copy| copy.exists())
    }

    /// Opens a file, and returns its length too.
    pub(super) fn open(&self, listed: &Listed) -> Result<(File, u64), Trouble> {
        let path = self.original(listed).unwrap_or_else(|| self.root.join(&listed.path));
        let (file, found) = read::open(&path)?;
        if found.is_file() { Ok((file, found.len())) } else { Err(Trouble::Changing(path)) }
    }

    pub(super) fn link_target(&self, listed: &Listed) -> Result<PathBuf, Trouble> {
        let link = self.root.join(&listed.path);
        let target = match self.original(listed) {
            Some(copy) => fs::read(copy).map(|bytes| OsString::from_vec(bytes).into()),
            None => fs::read_link(&link),
        };
        target.map_err(Trouble::io("read the link", link))
    }

    /// Checks the hash of the content that was read for an entry.
    pub(super) fn check(&self, listed: &Listed, found: FileHash) -> Result<(), Trouble> {
        if found == listed.content {
            return Ok(());
        }
        if let Some(originals) = self.originals {
            // This removes a damaged copy, so the next attempt reads the staged file.
            originals.has(listed)?;
        }
        Err(Trouble::Changing(self.root.join(&listed.path)))
    }
}
