//! The store's directory layout:
//!
//! - `ID/`: a staged release
//! - `.acl/`: the template for the ACL of new releases
//! - `.order`: release ids, least recently staged first
//! - `.originals/`: data to verify and repair releases
//! - `.tmp-…`: entries being created or removed

mod staging;
mod starting;

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
};

use model::ReleaseId;
use ports::store::Target;

use crate::{
    capabilities,
    content::Entry,
    error::StoreError,
    limits::{Disk, Limits},
    listing::Listing,
    order::{Order, surplus},
    originals::Originals,
    read, repair,
    summary::Summary,
    uses::Uses,
    write,
};

const UNFINISHED: &str = ".tmp-";

#[derive(Debug)]
pub(crate) struct ReleaseDir {
    pub(crate) folder: PathBuf,
    keep: usize,
    pub(crate) limits: Limits,
    pub(crate) target: Target,
    order: Order,
    pub(crate) originals: Originals,
    /// Modified releases that cannot be repaired locally. They count as missing until they are staged again.
    corrupt: Mutex<BTreeSet<ReleaseId>>,
    /// Modified releases to repair before their next start.
    modified: Mutex<BTreeSet<ReleaseId>>,
    /// Serializes in-place changes to staged releases.
    repair_lock: Mutex<()>,
    has_reflinks: OnceLock<bool>,
}

impl ReleaseDir {
    pub(crate) fn open(
        folder: PathBuf,
        keep: usize,
        limits: Limits,
        target: Target,
    ) -> Result<Self, StoreError> {
        fs::create_dir_all(&folder).map_err(StoreError::io("create", &folder))?;
        if target == Target::System {
            let private = fs::Permissions::from_mode(0o700);
            fs::set_permissions(&folder, private).map_err(StoreError::io("restrict access to", &folder))?;
        }
        for found in fs::read_dir(&folder).map_err(StoreError::io("list", &folder))? {
            let found = found.map_err(StoreError::io("list", &folder))?;
            if found.file_name().as_encoded_bytes().starts_with(UNFINISHED.as_bytes())
                && let Err(trouble) = write::remove(&found.path())
            {
                tracing::warn!("failed to clean up after old releases: {}", ports::fault::Chain(&trouble));
            }
        }
        let originals = Originals::open(&folder)?;
        let (corrupt, modified, repair_lock, has_reflinks) = Default::default();
        let order = Order(folder.clone());
        Ok(Self {
            folder,
            keep,
            limits,
            target,
            order,
            originals,
            corrupt,
            modified,
            repair_lock,
            has_reflinks,
        })
    }

    /// Validates and hashes the release in `source`.
    pub(crate) fn resolve(&self, source: &Path) -> Result<(ReleaseId, Summary), StoreError> {
        let (entries, migrates) = self.scan_source(source)?;
        Ok((read::list(source, &entries)?.id(), Summary::read(source, migrates, self.target)))
    }

    fn scan_source(&self, source: &Path) -> Result<(Vec<Entry>, bool), StoreError> {
        let (entries, migrates) = read::release(source, &self.limits, self.target)?;
        capabilities::check(source, &entries)?;
        Ok((entries, migrates))
    }

    /// Returns the release's root if it is intact or repairable. Does not repair it, because it may be running.
    pub(crate) fn verify(&self, id: &ReleaseId) -> Result<PathBuf, StoreError> {
        let verified = self.check_contents(id);
        match &verified {
            Ok(_) => drop(self.corrupt().remove(id)),
            Err(StoreError::Tampered { .. }) => drop(self.corrupt().insert(id.clone())),
            Err(_) => (),
        }
        verified
    }

    /// Ignores poisoning, because a panic cannot leave the set inconsistent.
    fn corrupt(&self) -> MutexGuard<'_, BTreeSet<ReleaseId>> {
        self.corrupt.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn modified(&self) -> MutexGuard<'_, BTreeSet<ReleaseId>> {
        self.modified.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores poisoning, because each holder rereads the state from disk.
    fn repair_lock(&self) -> MutexGuard<'_, ()> {
        self.repair_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check_contents(&self, id: &ReleaseId) -> Result<PathBuf, StoreError> {
        let root = self.root_of(id);
        match fs::symlink_metadata(&root) {
            Ok(_) if self.is_folder(id) => (),
            Ok(_) => return Err(StoreError::Tampered { path: root, why: "it is not a directory".into() }),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(StoreError::NotStaged(root)),
            Err(error) => return Err(StoreError::io("inspect", root)(error)),
        }
        let Some(listing) = self.originals.listing(id)? else {
            return self.rebuild_listing(id).map(|_| root);
        };
        if repair::needs_repair(&root, &listing, &self.originals)? {
            self.modified().insert(id.clone());
        }
        Ok(root)
    }

    /// The listing of a staged release.
    pub(crate) fn listing(&self, id: &ReleaseId) -> Result<Listing, StoreError> {
        if !self.is_folder(id) {
            return Err(StoreError::NotStaged(self.root_of(id)));
        }
        self.originals.listing(id)?.map_or_else(|| self.rebuild_listing(id), Ok)
    }

    /// Reconstructs the listing of a release that an older agent staged without one. Staged entries are read-only, so
    /// writable ones count as additions if the rest match the id.
    fn rebuild_listing(&self, id: &ReleaseId) -> Result<Listing, StoreError> {
        let root = self.root_of(id);
        let list =
            |entries: Result<Vec<Entry>, StoreError>| entries.and_then(|entries| read::list(&root, &entries));
        let all = list(read::scan(&root, &self.limits));
        if let Ok(listing) = all
            && listing.id() == *id
        {
            return Ok(listing);
        }
        let staged = |_: &Path, found: &fs::Metadata| found.is_symlink() || found.permissions().readonly();
        let found = match list(read::scan_filtered(&root, &self.limits, &staged)) {
            Ok(listing) if listing.id() == *id => return Ok(listing),
            Ok(listing) => format!("its content hash is {}", listing.id()),
            Err(StoreError::InvalidRelease(why)) => why,
            Err(error) => return Err(error),
        };
        Err(StoreError::Tampered { path: root, why: found })
    }

    /// The releases on disk, except those known to be corrupt.
    pub(crate) fn staged(&self) -> Result<BTreeSet<ReleaseId>, StoreError> {
        let mut staged = self.on_disk()?;
        let corrupt = self.corrupt();
        staged.retain(|id| !corrupt.contains(id));
        Ok(staged)
    }

    /// All release directories, including corrupt ones.
    fn on_disk(&self) -> Result<BTreeSet<ReleaseId>, StoreError> {
        let listing = || StoreError::io("list", &self.folder);
        let mut staged = BTreeSet::new();
        for found in fs::read_dir(&self.folder).map_err(listing())? {
            let found = found.map_err(listing())?;
            let is_folder = found.file_type().map_err(listing())?.is_dir();
            let id = found.file_name().to_str().and_then(|name| name.parse().ok());
            staged.extend(id.filter(|_| is_folder));
        }
        Ok(staged)
    }

    pub(crate) fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, StoreError> {
        let mut on_disk = self.on_disk()?;
        let removed = surplus(&self.order.read()?, &on_disk, keep, self.keep);
        for id in &removed {
            self.remove(id)?;
            on_disk.remove(id);
        }
        if let Err(trouble) = self.maintain_originals(&on_disk) {
            tracing::warn!("failed to clean up after old releases: {trouble}");
        }
        Ok(removed)
    }

    pub(crate) fn discard(&self, releases: &BTreeSet<ReleaseId>) -> Result<(), StoreError> {
        let on_disk = self.on_disk()?;
        on_disk.intersection(releases).try_for_each(|id| self.remove(id))?;
        self.maintain_originals(&(&on_disk - releases))
    }

    /// Deletes the repair data of removed releases, and creates missing listings and repair copies.
    fn maintain_originals(&self, on_disk: &BTreeSet<ReleaseId>) -> Result<(), StoreError> {
        let disk = Disk::of(&self.folder)?;
        // Use half the reserve as hysteresis, so that copies are not repeatedly created and deleted.
        if disk.free < self.limits.for_repair_copies(disk.total).reserve_bytes / 2 {
            self.originals.make_room()?;
        }
        for id in on_disk {
            let listing = match self.originals.listing(id)? {
                Some(listing) => listing,
                None => {
                    let Ok(listing) = self.rebuild_listing(id) else { continue };
                    self.originals.record(id, &listing)?;
                    listing
                }
            };
            self.keep_originals(id, &listing);
        }
        self.originals.sweep(on_disk)?;
        let _guard = self.repair_lock();
        let path = self.originals.uses();
        let mut uses = Uses::read(&path)?;
        if uses.forget(on_disk) { uses.write(&path) } else { Ok(()) }
    }

    /// Renames the directory before deleting it, so that a partly deleted release is never visible.
    fn remove(&self, id: &ReleaseId) -> Result<(), StoreError> {
        let (root, temp_dir) = (self.root_of(id), self.temp_dir(id));
        write::remove(&temp_dir)?;
        fs::rename(&root, &temp_dir).map_err(StoreError::io("move aside", root))?;
        write::flush_folder(&self.folder)?;
        write::remove(&temp_dir)
    }

    fn is_folder(&self, id: &ReleaseId) -> bool {
        fs::symlink_metadata(self.root_of(id)).is_ok_and(|found| found.is_dir())
    }

    pub(crate) fn root_of(&self, id: &ReleaseId) -> PathBuf {
        self.folder.join(id.as_str())
    }

    fn temp_dir(&self, id: &ReleaseId) -> PathBuf {
        self.temp_path(id.as_str())
    }

    fn temp_path(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{UNFINISHED}{name}"))
    }

    /// The temporary directory for an archive whose release id is not yet known. `number` must be unique.
    pub(crate) fn unpack_dir(&self, number: u64) -> PathBuf {
        self.temp_path(&format!("archive-{number}"))
    }
}
