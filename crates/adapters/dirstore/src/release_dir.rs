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
    usage::ReleaseUsage,
    write,
};

const TEMP_PREFIX: &str = ".tmp-";

#[derive(Debug)]
pub(crate) struct ReleaseDir {
    pub(crate) folder: PathBuf,
    keep_releases: usize,
    pub(crate) limits: Limits,
    pub(crate) target: Target,
    order: Order,
    pub(crate) originals: Originals,
    /// Modified releases that cannot be repaired locally. They count as missing until they are
    /// staged again.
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
        keep_releases: usize,
        limits: Limits,
        target: Target,
    ) -> Result<Self, StoreError> {
        fs::create_dir_all(&folder).map_err(StoreError::io("create", &folder))?;
        if target == Target::System {
            let private = fs::Permissions::from_mode(0o700);
            fs::set_permissions(&folder, private)
                .map_err(StoreError::io("restrict access to", &folder))?;
        }
        for entry in fs::read_dir(&folder).map_err(StoreError::io("list", &folder))? {
            let entry = entry.map_err(StoreError::io("list", &folder))?;
            if entry.file_name().as_encoded_bytes().starts_with(TEMP_PREFIX.as_bytes())
                && let Err(error) = write::remove(&entry.path())
            {
                tracing::warn!(
                    "failed to clean up after old releases: {}",
                    ports::fault::Chain(&error)
                );
            }
        }
        let originals = Originals::open(&folder)?;
        let (corrupt, modified, repair_lock, has_reflinks) = Default::default();
        let order = Order(folder.clone());
        Ok(Self {
            folder,
            keep_releases,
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

    /// Returns the release's root if it is intact or repairable. Does not repair it, because it may
    /// be running.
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
            Ok(_) => {
                return Err(StoreError::Tampered {
                    path: root,
                    why: "it is not a directory".into(),
                });
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(StoreError::NotStaged(root));
            }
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

    /// Reconstructs the listing of a release that an older agent staged without one. If the whole
    /// directory does not match the release id, tries again without the writable entries:
    /// staged entries are read-only, so writable ones may have been added by the service.
    fn rebuild_listing(&self, id: &ReleaseId) -> Result<Listing, StoreError> {
        let root = self.root_of(id);
        let list = |entries: Result<Vec<Entry>, StoreError>| {
            entries.and_then(|entries| read::list(&root, &entries))
        };
        let all = list(read::scan(&root, &self.limits));
        if let Ok(listing) = all
            && listing.id() == *id
        {
            return Ok(listing);
        }
        let staged = |_: &Path, metadata: &fs::Metadata| {
            metadata.is_symlink() || metadata.permissions().readonly()
        };
        let reason = match list(read::scan_filtered(&root, &self.limits, &staged)) {
            Ok(listing) if listing.id() == *id => return Ok(listing),
            Ok(listing) => format!("its content hash is {}", listing.id()),
            Err(StoreError::InvalidRelease(why)) => why,
            Err(error) => return Err(error),
        };
        Err(StoreError::Tampered { path: root, why: reason })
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
        let list_error = || StoreError::io("list", &self.folder);
        let mut staged = BTreeSet::new();
        for entry in fs::read_dir(&self.folder).map_err(list_error())? {
            let entry = entry.map_err(list_error())?;
            let is_folder = entry.file_type().map_err(list_error())?.is_dir();
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
            staged.extend(id.filter(|_| is_folder));
        }
        Ok(staged)
    }

    pub(crate) fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, StoreError> {
        let mut on_disk = self.on_disk()?;
        let removed = surplus(&self.order.read()?, &on_disk, keep, self.keep_releases);
        for id in &removed {
            self.remove(id)?;
            on_disk.remove(id);
        }
        if let Err(error) = self.maintain_originals(&on_disk) {
            tracing::warn!("failed to clean up after old releases: {error}");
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
        // Use half the reserve as hysteresis, so that copies are not repeatedly created and
        // deleted.
        if disk.free < self.limits.for_repair_copies(disk.total).reserve_bytes / 2 {
            self.originals.delete_copies()?;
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
            self.make_repair_copies(id, &listing);
        }
        self.originals.sweep(on_disk)?;
        let _guard = self.repair_lock();
        let path = self.originals.uses_path();
        let mut uses = ReleaseUsage::read(&path)?;
        if uses.forget(on_disk) { uses.write(&path) } else { Ok(()) }
    }

    /// Renames the directory before deleting it, so that a partly deleted release is never visible.
    fn remove(&self, id: &ReleaseId) -> Result<(), StoreError> {
        let root = self.root_of(id);
        let temp_dir = self.temp_dir(id);
        write::remove(&temp_dir)?;
        fs::rename(&root, &temp_dir).map_err(StoreError::io("move aside", root))?;
        write::flush_folder(&self.folder)?;
        write::remove(&temp_dir)
    }

    fn is_folder(&self, id: &ReleaseId) -> bool {
        fs::symlink_metadata(self.root_of(id)).is_ok_and(|metadata| metadata.is_dir())
    }

    pub(crate) fn root_of(&self, id: &ReleaseId) -> PathBuf {
        self.folder.join(id.as_str())
    }

    fn temp_dir(&self, id: &ReleaseId) -> PathBuf {
        self.temp_path(id.as_str())
    }

    fn temp_path(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{TEMP_PREFIX}{name}"))
    }

    /// The temporary directory for an archive whose release id is not yet known. `number` must be
    /// unique.
    pub(crate) fn unpack_dir(&self, number: u64) -> PathBuf {
        self.temp_path(&format!("archive-{number}"))
    }
}
