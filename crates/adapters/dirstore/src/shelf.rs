//! The store's directory layout:
//!
//! - `ID/`: a staged release
//! - `.order`: release ids, least recently staged first
//! - `.originals/`: data to verify and repair releases
//! - `.tmp-…`: entries being created or removed

mod staging;

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

use model::{ReleaseId, ServiceName};
use ports::store::Target;

use crate::{
    capabilities,
    content::Entry,
    limits::{Disk, Limits},
    listing::{Listed, Listing},
    mend,
    order::{Order, surplus},
    originals::Originals,
    read,
    summary::Summary,
    trouble::Trouble,
    uses::{self, Uses},
    write,
};

const UNFINISHED: &str = ".tmp-";

#[derive(Debug)]
pub(crate) struct Shelf {
    folder: PathBuf,
    keep: usize,
    pub(crate) limits: Limits,
    pub(crate) target: Target,
    order: Order,
    pub(crate) originals: Originals,
    /// Modified releases that cannot be repaired locally. They count as missing until they are staged again.
    changed: Mutex<BTreeSet<ReleaseId>>,
    /// Modified releases to repair before their next start.
    worn: Mutex<BTreeSet<ReleaseId>>,
    /// Serializes in-place changes to staged releases.
    mending: Mutex<()>,
}

impl Shelf {
    pub(crate) fn open(
        folder: PathBuf,
        keep: usize,
        limits: Limits,
        target: Target,
    ) -> Result<Self, Trouble> {
        fs::create_dir_all(&folder).map_err(Trouble::io("create", &folder))?;
        if target == Target::System {
            let private = fs::Permissions::from_mode(0o700);
            fs::set_permissions(&folder, private).map_err(Trouble::io("restrict access to", &folder))?;
        }
        for found in fs::read_dir(&folder).map_err(Trouble::io("list", &folder))? {
            let found = found.map_err(Trouble::io("list", &folder))?;
            if found.file_name().as_encoded_bytes().starts_with(UNFINISHED.as_bytes()) {
                write::remove(&found.path())?;
            }
        }
        let originals = Originals::open(&folder)?;
        let (changed, worn, mending) = Default::default();
        let order = Order(folder.clone());
        Ok(Self { folder, keep, limits, target, order, originals, changed, worn, mending })
    }

    /// Validates and hashes the release in `source`.
    pub(crate) fn resolve(&self, source: &Path) -> Result<(ReleaseId, Summary), Trouble> {
        let (entries, migrates) = self.look_at_source(source)?;
        Ok((read::list(source, &entries)?.id(), Summary::read(source, migrates, self.target)))
    }

    fn look_at_source(&self, source: &Path) -> Result<(Vec<Entry>, bool), Trouble> {
        let (entries, migrates) = read::release(source, &self.limits, self.target)?;
        capabilities::check(source, &entries)?;
        Ok((entries, migrates))
    }

    /// Returns the release's root if it is intact or repairable. Does not repair it, because it may be running.
    pub(crate) fn verify(&self, id: &ReleaseId) -> Result<PathBuf, Trouble> {
        let verified = self.look_through(id);
        match &verified {
            Ok(_) => drop(self.changed().remove(id)),
            Err(Trouble::Tampered { .. }) => drop(self.changed().insert(id.clone())),
            Err(_) => (),
        }
        verified
    }

    /// Ignores poisoning, because a panic cannot leave the set inconsistent.
    fn changed(&self) -> MutexGuard<'_, BTreeSet<ReleaseId>> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn worn(&self) -> MutexGuard<'_, BTreeSet<ReleaseId>> {
        self.worn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores poisoning, because each holder rereads the state from disk.
    fn mending(&self) -> MutexGuard<'_, ()> {
        self.mending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn look_through(&self, id: &ReleaseId) -> Result<PathBuf, Trouble> {
        let place = self.place(id);
        match fs::symlink_metadata(&place) {
            Ok(_) if self.is_folder(id) => (),
            Ok(_) => return Err(Trouble::Tampered { path: place, why: "it is not a directory".into() }),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(Trouble::NotStaged(place)),
            Err(error) => return Err(Trouble::io("inspect", place)(error)),
        }
        let Some(listing) = self.originals.listing(id)? else {
            return self.recognise(id).map(|_| place);
        };
        if mend::is_worn(&place, &listing, &self.originals)? {
            self.worn().insert(id.clone());
        }
        Ok(place)
    }

    /// The listing of a staged release.
    pub(crate) fn listing(&self, id: &ReleaseId) -> Result<Listing, Trouble> {
        if !self.is_folder(id) {
            return Err(Trouble::NotStaged(self.place(id)));
        }
        self.originals.listing(id)?.map_or_else(|| self.recognise(id), Ok)
    }

    /// Reconstructs the listing of a release that an older agent staged without one. Staged entries are read-only, so
    /// writable ones count as additions if the rest match the id.
    fn recognise(&self, id: &ReleaseId) -> Result<Listing, Trouble> {
        let place = self.place(id);
        let list =
            |entries: Result<Vec<Entry>, Trouble>| entries.and_then(|entries| read::list(&place, &entries));
        let all = list(read::scan(&place, &self.limits));
        if let Ok(listing) = all
            && listing.id() == *id
        {
            return Ok(listing);
        }
        let staged = |found: &fs::Metadata| found.is_symlink() || found.permissions().readonly();
        let found = match list(read::scan_those(&place, &self.limits, staged)) {
            Ok(listing) if listing.id() == *id => return Ok(listing),
            Ok(listing) => format!("its content hash is {}", listing.id()),
            Err(Trouble::Unfit(why)) => why,
            Err(trouble) => return Err(trouble),
        };
        Err(Trouble::Tampered { path: place, why: found })
    }

    /// Gives `user` read access to the release's private files. `None` means the agent's own user.
    pub(crate) fn lend(
        &self,
        id: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> Result<(), Trouble> {
        let Some(listing) = self.originals.listing(id)? else { return Ok(()) };
        if !listing.0.iter().any(Listed::is_private) {
            return Ok(());
        }
        let _guard = self.mending();
        let path = self.originals.uses();
        let before = Uses::read(&path)?;
        let mut uses = before.clone();
        let readers = uses.lend(id, service, user);
        if uses != before {
            uses.write(&path)?;
        }
        uses::grant(&self.place(id), &listing, &readers)
    }

    /// Prepares a verified release for `service`, which runs as `user`.
    pub(crate) fn begin(
        &self,
        id: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> Result<(), Trouble> {
        if self.worn().contains(id) {
            self.mend(id)?;
            self.worn().remove(id);
        }
        self.lend(id, service, user)?;
        if let Err(trouble) = self.date(id, service) {
            // HTTP caches may serve stale pages for longer, but that should not block the start.
            tracing::warn!(release = %id, "failed to update the release's modification times: {trouble}");
        }
        Ok(())
    }

    fn mend(&self, id: &ReleaseId) -> Result<(), Trouble> {
        let Some(listing) = self.originals.listing(id)? else { return Ok(()) };
        let _guard = self.mending();
        let beside = self.folder.join(format!("{UNFINISHED}mended"));
        let mended =
            mend::mend(&self.place(id), &listing, &self.originals, &self.originals.aside(id), &beside)?;
        tracing::warn!(release = %id, ?mended, "restored modified files in a staged release");
        Ok(())
    }

    fn date(&self, id: &ReleaseId, service: &ServiceName) -> Result<(), Trouble> {
        let _guard = self.mending();
        let path = self.originals.uses();
        let mut uses = Uses::read(&path)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_secs = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let Some(at_secs) = uses.begin(id, service, now_secs) else { return Ok(()) };
        let place = self.place(id);
        let listing = match self.originals.listing(id)? {
            Some(listing) => listing,
            None => {
                let entries = read::scan(&place, &self.limits)?;
                Listing(entries.iter().map(|entry| Listed::new(entry, [0; 32])).collect())
            }
        };
        uses::date(&place, &listing, at_secs)?;
        uses.write(&path)
    }

    /// The releases on disk, except those known to be corrupt.
    pub(crate) fn staged(&self) -> Result<BTreeSet<ReleaseId>, Trouble> {
        let mut staged = self.standing()?;
        let changed = self.changed();
        staged.retain(|id| !changed.contains(id));
        Ok(staged)
    }

    /// All release directories, including corrupt ones.
    fn standing(&self) -> Result<BTreeSet<ReleaseId>, Trouble> {
        let listing = || Trouble::io("list", &self.folder);
        let mut staged = BTreeSet::new();
        for found in fs::read_dir(&self.folder).map_err(listing())? {
            let found = found.map_err(listing())?;
            let is_folder = found.file_type().map_err(listing())?.is_dir();
            let id = found.file_name().to_str().and_then(|name| name.parse().ok());
            staged.extend(id.filter(|_| is_folder));
        }
        Ok(staged)
    }

    pub(crate) fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Trouble> {
        let mut standing = self.standing()?;
        let removed = surplus(&self.order.read()?, &standing, keep, self.keep);
        for id in &removed {
            self.remove(id)?;
            standing.remove(id);
        }
        if let Err(trouble) = self.tidy(&standing) {
            tracing::warn!("failed to clean up after old releases: {trouble}");
        }
        Ok(removed)
    }

    /// Deletes the repair data of removed releases, and creates missing listings and repair copies.
    fn tidy(&self, standing: &BTreeSet<ReleaseId>) -> Result<(), Trouble> {
        let disk = Disk::of(&self.folder)?;
        // Use half the reserve as hysteresis, so that copies are not repeatedly created and deleted.
        if disk.free < self.limits.beside_copies(disk.total).reserve_bytes / 2 {
            self.originals.make_room()?;
        }
        for id in standing {
            let listing = match self.originals.listing(id)? {
                Some(listing) => listing,
                None => {
                    let Ok(listing) = self.recognise(id) else { continue };
                    self.originals.note(id, &listing)?;
                    listing
                }
            };
            self.keep_originals(id, &listing);
        }
        self.originals.sweep(standing)?;
        let _guard = self.mending();
        let path = self.originals.uses();
        let mut uses = Uses::read(&path)?;
        if uses.forget(standing) { uses.write(&path) } else { Ok(()) }
    }

    /// Renames the directory before deleting it, so that a partly deleted release is never visible.
    fn remove(&self, id: &ReleaseId) -> Result<(), Trouble> {
        let (place, unfinished) = (self.place(id), self.unfinished(id));
        write::remove(&unfinished)?;
        fs::rename(&place, &unfinished).map_err(Trouble::io("move aside", place))?;
        write::flush_folder(&self.folder)?;
        write::remove(&unfinished)
    }

    fn is_folder(&self, id: &ReleaseId) -> bool {
        fs::symlink_metadata(self.place(id)).is_ok_and(|found| found.is_dir())
    }

    pub(crate) fn place(&self, id: &ReleaseId) -> PathBuf {
        self.folder.join(id.as_str())
    }

    fn unfinished(&self, id: &ReleaseId) -> PathBuf {
        self.folder.join(format!("{UNFINISHED}{id}"))
    }

    /// The temporary directory for an archive whose release id is not yet known. `number` must be unique.
    pub(crate) fn unnamed(&self, number: u64) -> PathBuf {
        self.folder.join(format!("{UNFINISHED}archive-{number}"))
    }
}
