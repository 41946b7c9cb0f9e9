//! Stages a release by copying a directory, or by adopting an unpacked archive.

use std::{fs, path::Path};

use model::{Release, ReleaseId, ServiceName, StageProgress};
use ports::store::Progress;

use super::ReleaseDir;
use crate::{
    capabilities,
    content::{self, Entry, Kind},
    error::StoreError,
    layers,
    limits::{Disk, Limits},
    listing::{Listing, ListingEntry},
    parallel, read,
    sharing::{self, BATCH_FILES, Donor, Method, Unchanged},
    tree::Tree,
    usage::ReleaseUsage,
    write,
};

impl ReleaseDir {
    /// Copies a release from its source, for `service`. Returns its listing, unless it was staged
    /// before.
    pub(crate) fn stage(
        &self,
        release: &Release,
        service: Option<&ServiceName>,
        progress: &Progress,
    ) -> Result<Option<Listing>, StoreError> {
        let id = &release.id;
        let source = Path::new(&release.source);
        if !self.needs_install(id, source)? {
            return Ok(None);
        }
        let temp_dir = self.temp_dir(id);
        write::remove(&temp_dir)?;
        let copied = self.copy(id, source, service, &temp_dir, progress);
        let installed =
            copied.and_then(|listing| self.install(id, &listing, &temp_dir).map(|()| listing));
        if installed.is_err() {
            // Report the original error. If cleanup fails, the next attempt repeats it.
            let _ = write::remove(&temp_dir);
        }
        installed.map(Some)
    }

    /// Whether the release is staged and usable. If so, marks it as the most recently staged.
    pub(crate) fn touch_if_staged(&self, id: &ReleaseId) -> Result<bool, StoreError> {
        match self.verify(id) {
            Ok(_) => self.order.record(id, &self.on_disk()?).map(|()| true),
            Err(StoreError::NotStaged(_) | StoreError::Tampered { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Moves an unpacked archive into the store. Its files were hashed during unpacking and are not
    /// read again.
    pub(crate) fn adopt(
        &self,
        id: &ReleaseId,
        listing: &Listing,
        folder: &Path,
    ) -> Result<(), StoreError> {
        check_id(folder, listing, id)?;
        if self.needs_install(id, folder)? { self.install(id, listing, folder) } else { Ok(()) }
    }

    /// Whether the release still has to be installed. A corrupt staged release is repaired from
    /// `source` instead.
    fn needs_install(&self, id: &ReleaseId, source: &Path) -> Result<bool, StoreError> {
        match self.verify(id) {
            Ok(_) => self.order.record(id, &self.on_disk()?).map(|()| false),
            Err(StoreError::NotStaged(_)) => Ok(true),
            Err(StoreError::Tampered { .. }) if !self.is_folder(id) => {
                write::remove(&self.root_of(id)).map(|()| true)
            }
            Err(changed @ StoreError::Tampered { .. }) => {
                tracing::warn!(release = %id, "repairing a staged release from its source: {changed}");
                let repaired = self.repair_from_source(id, source).map(|()| false);
                repaired.map_err(|source| StoreError::Unrepairable {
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
        service: Option<&ServiceName>,
        temp_dir: &Path,
        progress: &Progress,
    ) -> Result<Listing, StoreError> {
        let (entries, _) = self.scan_source(source)?;
        let uses = ReleaseUsage::read(&self.originals.uses_path())?;
        let base = service.and_then(|service| uses.last_started(service));
        let base = base.and_then(|base| Some((self.donor(base, id)?, self.listing(base).ok()?)));
        let mut totals =
            StageProgress { bytes: content::bytes(&entries), ..StageProgress::default() };
        self.make_room(entries.len(), totals.bytes)?;
        let mut count = |bytes| {
            totals.bytes_done += bytes;
            progress.report(totals);
        };
        let mut tree = Tree::new(temp_dir, self)?;
        let mut files = Vec::new();
        for entry in &entries {
            match &entry.kind {
                Kind::Directory => tree.folder(&entry.path, staged_mode(entry))?,
                Kind::Link { target } => tree.link(&entry.path, target)?,
                Kind::File { bytes, .. } => files.push((entry, *bytes)),
            }
        }
        for batch in files.chunks(BATCH_FILES) {
            if let Some((donor, listing)) = &base {
                let unchanged = parallel::map(batch, |(entry, _)| {
                    find_unchanged(source, entry, listing).transpose()
                });
                tree.share(
                    donor,
                    &unchanged.into_iter().flatten().collect::<Result<Vec<_>, _>>()?,
                )?;
            }
            for (entry, bytes) in batch {
                if tree.has(&entry.path) {
                    count(*bytes);
                } else {
                    tree.copy(source, entry, &mut count)?;
                }
            }
        }
        let (listing, _) = tree.end()?;
        check_id(source, &listing, id).map(|()| listing)
    }

    /// Chooses how the release `new` can share unchanged files with the staged release `base`: by
    /// reflink or by hard link. Returns `None` if the files must be copied.
    pub(crate) fn donor(&self, base: &ReleaseId, new: &ReleaseId) -> Option<Donor> {
        let may_link = |uses: ReleaseUsage| uses.is_read_only(base) && !uses.has_writer(new);
        let method = match *self
            .has_reflinks
            .get_or_init(|| sharing::has_reflinks(&self.temp_path("probe")))
        {
            true => Method::Reflink,
            false if ReleaseUsage::read(&self.originals.uses_path()).is_ok_and(may_link) => {
                Method::HardLink
            }
            false => return None,
        };
        Some(Donor { root: self.root_of(base), method })
    }

    fn install(
        &self,
        id: &ReleaseId,
        listing: &Listing,
        finished: &Path,
    ) -> Result<(), StoreError> {
        layers::check(finished, listing)?;
        self.originals.layers.record(finished, listing);
        layers::share(&self.originals, finished, listing)?;
        // Write the metadata first. Orphaned metadata is ignored, but a release without metadata
        // would look old.
        self.order.record(id, &self.on_disk()?)?;
        self.originals.record(id, listing)?;
        let root = self.root_of(id);
        fs::rename(finished, &root).map_err(StoreError::io("move the finished copy to", root))?;
        write::flush_folder(&self.folder)?;
        self.corrupt().remove(id);
        Ok(())
    }

    /// Verifies `source` and takes repair copies from it. The staged files are not touched until
    /// the next start.
    fn repair_from_source(&self, id: &ReleaseId, source: &Path) -> Result<(), StoreError> {
        let listing = read::list(source, &self.scan_source(source)?.0)?;
        check_id(source, &listing, id)?;
        self.originals.discard_damaged(&listing)?;
        let missing = self.originals.without_copy(&listing)?;
        self.check_space(missing.len(), bytes_of(source, &missing))?;
        self.originals.record(id, &listing)?;
        self.originals.copy(source, &missing)?;
        self.verify(id)?;
        self.order.record(id, &self.on_disk()?)
    }

    /// Makes repair copies if there is enough space. A failure is only logged, because the release
    /// can run without them.
    pub(crate) fn make_repair_copies(&self, id: &ReleaseId, listing: &Listing) {
        let root = self.root_of(id);
        let copy = || {
            layers::share(&self.originals, &root, listing)?;
            let missing = self.originals.without_copy(listing)?;
            let disk = Disk::of(&self.folder)?;
            let limits = self.limits.for_repair_copies(disk.total);
            self.has_space(&limits, &disk, missing.len(), bytes_of(&root, &missing))?;
            self.originals.copy(&root, &missing)
        };
        if let Err(error) = copy() {
            tracing::warn!(release = %id, "failed to keep a copy of the release for repairs: {error}");
        }
    }

    /// Ensures that a tree of this size fits on the disk, deleting the repair copies if necessary.
    pub(crate) fn make_room(&self, entries: usize, bytes: u64) -> Result<(), StoreError> {
        if self.check_space(entries, bytes).is_ok() {
            return Ok(());
        }
        self.originals.delete_copies()?;
        self.check_space(entries, bytes)
    }

    pub(super) fn check_space(&self, entries: usize, bytes: u64) -> Result<(), StoreError> {
        self.has_space(&self.limits, &Disk::of(&self.folder)?, entries, bytes)
    }

    fn has_space(
        &self,
        limits: &Limits,
        disk: &Disk,
        entries: usize,
        bytes: u64,
    ) -> Result<(), StoreError> {
        match limits.shortage(entries, bytes, disk.free) {
            Some(problem) => Err(StoreError::NoSpace { path: self.folder.clone(), problem }),
            None => Ok(()),
        }
    }
}

fn bytes_of(root: &Path, entries: &[&ListingEntry]) -> u64 {
    entries
        .iter()
        .filter_map(|entry| root.join(&entry.path).symlink_metadata().ok())
        .map(|metadata| metadata.len())
        .sum()
}

fn staged_mode(entry: &Entry) -> u32 {
    ListingEntry::new(entry, [0; 32]).mode()
}

/// Finds the entry of `base` with the same path and content as the scanned file. Returns `None` if
/// there is none, or if the file has capabilities, which only copying preserves.
fn find_unchanged<'a>(
    source: &Path,
    entry: &Entry,
    base: &'a Listing,
) -> Result<Option<Unchanged<'a>>, StoreError> {
    let Some(original) = base.find(&entry.path) else { return Ok(None) };
    let is_same = read::file(source, entry, |_| Ok(()))? == original.content
        && !capabilities::has(&source.join(&entry.path))?;
    Ok(is_same.then(|| Unchanged { path: entry.path.clone(), mode: staged_mode(entry), original }))
}

/// Checks that the listing matches the pushed release id.
fn check_id(source: &Path, listing: &Listing, id: &ReleaseId) -> Result<(), StoreError> {
    let found = listing.id();
    if found == *id {
        Ok(())
    } else {
        Err(StoreError::SourceMismatch { path: source.to_owned(), found })
    }
}
