//! How a release gets its place: from a directory that is copied, or from an archive that was unpacked beside it.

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
            // The first trouble is the one to tell; what cannot be removed now is removed at the next attempt.
            let _ = write::remove(&unfinished);
        }
        self.keep_originals(id, &placed?);
        Ok(())
    }

    /// Whether the release stands here whole. It is the one that was staged last, then.
    pub(crate) fn stands(&self, id: &ReleaseId) -> Result<bool, Trouble> {
        match self.verify(id) {
            Ok(_) => self.order.note(id, &self.standing()?).map(|()| true),
            Err(Trouble::NotStaged(_) | Trouble::Tampered { .. }) => Ok(false),
            Err(trouble) => Err(trouble),
        }
    }

    /// Gives what was unpacked in `folder` its place. What came out of an archive was hashed on its way to the disk, and is not read again.
    pub(crate) fn adopt(&self, id: &ReleaseId, listing: &Listing, folder: &Path) -> Result<(), Trouble> {
        is_release(folder, listing, id)?;
        if self.lacks(id, folder)? { self.place_finished(id, listing, folder) } else { Ok(()) }
    }

    /// Whether the release has no place here yet. If it has one and was changed there, it is mended from `source`.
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
        // Noted first: a name or a list without a release is passed over, a release without them would look old.
        self.order.note(id, &self.standing()?)?;
        self.originals.note(id, listing)?;
        let place = self.place(id);
        fs::rename(finished, &place).map_err(Trouble::io("move the finished copy to", place))?;
        write::flush_folder(&self.folder)?;
        self.changed().remove(id);
        Ok(())
    }

    /// Puts back what was changed, from what was pushed. Nothing is removed before that is known to be whole.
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

    /// Keeps a copy of what a staged release consists of where there is room: that it is lacking is no reason not to run the release.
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

    /// Makes sure that so much more fits on the disk. Copies only take the room that nothing else needs.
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

/// Whether the source holds what was pushed.
fn is_release(source: &Path, listing: &Listing, id: &ReleaseId) -> Result<(), Trouble> {
    let found = listing.id();
    if found == *id { Ok(()) } else { Err(Trouble::Other { path: source.to_owned(), found }) }
}
