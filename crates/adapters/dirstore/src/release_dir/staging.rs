//! Stages a release by copying a directory, or by adopting an unpacked archive.

use std::{fs, path::Path};

use model::{Release, ReleaseId};
use ports::store::Progress;

use super::ReleaseDir;
use crate::{
    content,
    error::StoreError,
    layers,
    limits::{Disk, Limits},
    listing::Listing,
    read, write,
};

impl ReleaseDir {
    pub(crate) fn stage(&self, release: &Release, progress: &Progress) -> Result<(), StoreError> {
        let (id, source) = (&release.id, Path::new(&release.source));
        if !self.needs_install(id, source)? {
            return Ok(());
        }
        let temp_dir = self.temp_dir(id);
        write::remove(&temp_dir)?;
        let made = self.copy(id, source, &temp_dir, progress);
        let placed = made.and_then(|listing| self.install(id, &listing, &temp_dir).map(|()| listing));
        if placed.is_err() {
            // Report the original error. If cleanup fails, the next attempt repeats it.
            let _ = write::remove(&temp_dir);
        }
        self.keep_originals(id, &placed?);
        Ok(())
    }

    /// Whether the release is staged and usable. If so, marks it as the most recently staged.
    pub(crate) fn touch_if_staged(&self, id: &ReleaseId) -> Result<bool, StoreError> {
        match self.verify(id) {
            Ok(_) => self.order.record(id, &self.on_disk()?).map(|()| true),
            Err(StoreError::NotStaged(_) | StoreError::Tampered { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Moves an unpacked archive into the store. Its files were hashed during unpacking and are not read again.
    pub(crate) fn adopt(&self, id: &ReleaseId, listing: &Listing, folder: &Path) -> Result<(), StoreError> {
        check_id(folder, listing, id)?;
        if self.needs_install(id, folder)? { self.install(id, listing, folder) } else { Ok(()) }
    }

    /// Whether the release still has to be installed. A corrupt staged release is repaired from `source` instead.
    fn needs_install(&self, id: &ReleaseId, source: &Path) -> Result<bool, StoreError> {
        match self.verify(id) {
            Ok(_) => self.order.record(id, &self.on_disk()?).map(|()| false),
            Err(StoreError::NotStaged(_)) => Ok(true),
            Err(StoreError::Tampered { .. }) if !self.is_folder(id) => {
                write::remove(&self.root_of(id)).map(|()| true)
            }
            Err(changed @ StoreError::Tampered { .. }) => {
                tracing::warn!(release = %id, "repairing a staged release from its source: {changed}");
                let mended = self.repair_from_source(id, source).map(|()| false);
                mended.map_err(|source| StoreError::Unrepairable {
                    changed: Box::new(changed),
                    source: Box::new(source),
                })
            }
            Err(error) => Err(error),
        }
    }

    fn copy(
        &self,
        id: &ReleaseId,
        source: &Path,
        temp_dir: &Path,
        progress: &Progress,
    ) -> Result<Listing, StoreError> {
        let (entries, _) = self.scan_source(source)?;
        self.make_room(entries.len(), content::bytes(&entries))?;
        let listing = write::copy(source, &entries, temp_dir, progress)?;
        check_id(source, &listing, id)?;
        let found = read::list(temp_dir, &read::scan(temp_dir, &self.limits)?)?.id();
        if found == *id { Ok(listing) } else { Err(StoreError::BadCopy { path: temp_dir.to_owned(), found }) }
    }

    fn install(&self, id: &ReleaseId, listing: &Listing, finished: &Path) -> Result<(), StoreError> {
        layers::check(finished, listing)?;
        self.originals.layers.record(finished, listing);
        layers::share(&self.originals, finished, listing)?;
        // Write the metadata first. Orphaned metadata is ignored, but a release without metadata would look old.
        self.order.record(id, &self.on_disk()?)?;
        self.originals.record(id, listing)?;
        let root = self.root_of(id);
        fs::rename(finished, &root).map_err(StoreError::io("move the finished copy to", root))?;
        write::flush_folder(&self.folder)?;
        self.corrupt().remove(id);
        Ok(())
    }

    /// Verifies `source` and takes repair copies from it. The staged files are not touched until the next start.
    fn repair_from_source(&self, id: &ReleaseId, source: &Path) -> Result<(), StoreError> {
        let listing = read::list(source, &self.scan_source(source)?.0)?;
        check_id(source, &listing, id)?;
        self.originals.discard_damaged(&listing)?;
        let (bytes, files) = self.originals.missing(source, &listing);
        self.check_space(files, bytes)?;
        self.originals.record(id, &listing)?;
        self.originals.copy(source, &listing)?;
        self.verify(id)?;
        self.order.record(id, &self.on_disk()?)
    }

    /// Makes repair copies if there is enough space. A failure is only logged, because the release can run without them.
    pub(crate) fn keep_originals(&self, id: &ReleaseId, listing: &Listing) {
        let root = self.root_of(id);
        let shared = layers::share(&self.originals, &root, listing);
        let (bytes, files) = self.originals.missing(&root, listing);
        let has_room = shared
            .and_then(|()| Disk::of(&self.folder))
            .and_then(|disk| self.has_space(&self.limits.for_repair_copies(disk.total), &disk, files, bytes));
        let kept = has_room.and_then(|()| self.originals.copy(&root, listing));
        if let Err(trouble) = kept {
            tracing::warn!(release = %id, "failed to keep a copy of the release for repairs: {trouble}");
        }
    }

    /// Ensures that a tree of this size fits on the disk, deleting the repair copies if necessary.
    pub(crate) fn make_room(&self, entries: usize, bytes: u64) -> Result<(), StoreError> {
        if self.check_space(entries, bytes).is_ok() {
            return Ok(());
        }
        self.originals.make_room()?;
        self.check_space(entries, bytes)
    }

    fn check_space(&self, entries: usize, bytes: u64) -> Result<(), StoreError> {
        self.has_space(&self.limits, &Disk::of(&self.folder)?, entries, bytes)
    }

    fn has_space(&self, limits: &Limits, disk: &Disk, entries: usize, bytes: u64) -> Result<(), StoreError> {
        match limits.shortage(entries, bytes, disk.free) {
            Some(problem) => Err(StoreError::NoSpace { path: self.folder.clone(), problem }),
            None => Ok(()),
        }
    }
}

/// Checks that the listing matches the pushed release id.
fn check_id(source: &Path, listing: &Listing, id: &ReleaseId) -> Result<(), StoreError> {
    let found = listing.id();
    if found == *id { Ok(()) } else { Err(StoreError::SourceMismatch { path: source.to_owned(), found }) }
}
