//! Stages a release by copying a directory, or by adopting an unpacked archive.

use std::{fs, path::Path};

use model::{Release, ReleaseId};
use ports::store::Progress;

use super::Shelf;
use crate::{
    content,
    limits::{Disk, Limits},
    listing::Listing,
    read,
    trouble::Trouble,
    write,
};

impl Shelf {
    pub(crate) fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Trouble> {
        let (id, source) = (&release.id, Path::new(&release.source));
        if !self.lacks(id, source)? {
            return Ok(());
        }
        let unfinished = self.unfinished(id);
        write::remove(&unfinished)?;
        let made = self.copy(id, source, &unfinished, progress);
        let placed =
            made.and_then(|listing| self.place_finished(id, &listing, &unfinished).map(|()| listing));
        if placed.is_err() {
            // Report the original error. If cleanup fails, the next attempt repeats it.
            let _ = write::remove(&unfinished);
        }
        self.keep_originals(id, &placed?);
        Ok(())
    }

    /// Whether the release is staged and usable. If so, marks it as the most recently staged.
    pub(crate) fn stands(&self, id: &ReleaseId) -> Result<bool, Trouble> {
        match self.verify(id) {
            Ok(_) => self.order.note(id, &self.standing()?).map(|()| true),
            Err(Trouble::NotStaged(_) | Trouble::Tampered { .. }) => Ok(false),
            Err(trouble) => Err(trouble),
        }
    }

    /// Moves an unpacked archive into the store. Its files were hashed during unpacking and are not read again.
    pub(crate) fn adopt(&self, id: &ReleaseId, listing: &Listing, folder: &Path) -> Result<(), Trouble> {
        is_release(folder, listing, id)?;
        if self.lacks(id, folder)? { self.place_finished(id, listing, folder) } else { Ok(()) }
    }

    /// Whether the release still has to be installed. A corrupt staged release is repaired from `source` instead.
    fn lacks(&self, id: &ReleaseId, source: &Path) -> Result<bool, Trouble> {
        match self.verify(id) {
            Ok(_) => self.order.note(id, &self.standing()?).map(|()| false),
            Err(Trouble::NotStaged(_)) => Ok(true),
            Err(Trouble::Tampered { .. }) if !self.is_folder(id) => {
                write::remove(&self.place(id)).map(|()| true)
            }
            Err(changed @ Trouble::Tampered { .. }) => {
                tracing::warn!(release = %id, "repairing a staged release from its source: {changed}");
                let mended = self.mend_from_source(id, source).map(|()| false);
                mended.map_err(|source| Trouble::Unmended {
                    changed: Box::new(changed),
                    source: Box::new(source),
                })
            }
            Err(trouble) => Err(trouble),
        }
    }

    fn copy(
        &self,
        id: &ReleaseId,
        source: &Path,
        unfinished: &Path,
        progress: &Progress,
    ) -> Result<Listing, Trouble> {
        let (entries, _) = self.look_at_source(source)?;
        self.make_room(entries.len(), content::bytes(&entries))?;
        let listing = write::copy(source, &entries, unfinished, progress)?;
        is_release(source, &listing, id)?;
        let found = read::list(unfinished, &read::scan(unfinished, &self.limits)?)?.id();
        if found == *id { Ok(listing) } else { Err(Trouble::BadCopy { path: unfinished.to_owned(), found }) }
    }

    fn place_finished(&self, id: &ReleaseId, listing: &Listing, finished: &Path) -> Result<(), Trouble> {
        // Write the metadata first. Orphaned metadata is ignored, but a release without metadata would look old.
        self.order.note(id, &self.standing()?)?;
        self.originals.note(id, listing)?;
        let place = self.place(id);
        fs::rename(finished, &place).map_err(Trouble::io("move the finished copy to", place))?;
        write::flush_folder(&self.folder)?;
        self.changed().remove(id);
        Ok(())
    }

    /// Verifies `source` and takes repair copies from it. The staged files are not touched until the next start.
    fn mend_from_source(&self, id: &ReleaseId, source: &Path) -> Result<(), Trouble> {
        let listing = read::list(source, &self.look_at_source(source)?.0)?;
        is_release(source, &listing, id)?;
        let (bytes, files) = self.originals.missing(source, &listing);
        self.check_space(files, bytes)?;
        self.originals.note(id, &listing)?;
        self.originals.copy(source, &listing)?;
        self.verify(id)?;
        self.order.note(id, &self.standing()?)
    }

    /// Makes repair copies if there is enough space. A failure is only logged, because the release can run without them.
    pub(crate) fn keep_originals(&self, id: &ReleaseId, listing: &Listing) {
        let place = self.place(id);
        let (bytes, files) = self.originals.missing(&place, listing);
        let has_room = Disk::of(&self.folder)
            .and_then(|disk| self.has_space(&self.limits.beside_copies(disk.total), &disk, files, bytes));
        let kept = has_room.and_then(|()| self.originals.copy(&place, listing));
        if let Err(trouble) = kept {
            tracing::warn!(release = %id, "failed to keep a copy of the release for repairs: {trouble}");
        }
    }

    /// Ensures that a tree of this size fits on the disk, deleting the repair copies if necessary.
    pub(crate) fn make_room(&self, entries: usize, bytes: u64) -> Result<(), Trouble> {
        if self.check_space(entries, bytes).is_ok() {
            return Ok(());
        }
        self.originals.make_room()?;
        self.check_space(entries, bytes)
    }

    fn check_space(&self, entries: usize, bytes: u64) -> Result<(), Trouble> {
        self.has_space(&self.limits, &Disk::of(&self.folder)?, entries, bytes)
    }

    fn has_space(&self, limits: &Limits, disk: &Disk, entries: usize, bytes: u64) -> Result<(), Trouble> {
        match limits.shortage(entries, bytes, disk.free) {
            Some(problem) => Err(Trouble::NoSpace { path: self.folder.clone(), problem }),
            None => Ok(()),
        }
    }
}

/// Checks that the listing matches the pushed release id.
fn is_release(source: &Path, listing: &Listing, id: &ReleaseId) -> Result<(), Trouble> {
    let found = listing.id();
    if found == *id { Ok(()) } else { Err(Trouble::Other { path: source.to_owned(), found }) }
}
