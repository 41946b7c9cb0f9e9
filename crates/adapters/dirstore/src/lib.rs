//! A release store for directories and archives.
//!
//! A release is a directory with `bin/serve`, or with a manifest that defines services. Its id is a
//! hash of its content, independent of its location and packaging (see `archive`). Staging makes a
//! read-only copy in a temporary directory, hashes and flushes it, and renames it to `ID`, so a
//! staged release is always complete. The release is hashed again before every use, at a cost
//! proportional to its size.
//!
//! A service that runs as root can write to its release. Added files are left alone, and modified
//! files are restored before the next start (`repair`, `originals`). A file is never removed until
//! its replacement is available.
//!
//! A release shares its unchanged files with the previous release where that is safe (`sharing`). A
//! container image is also stored as a directory (see the crate `ociimage`), and images share
//! identical layers (`layers`).
//!
//! A release is limited to 100,000 entries and 8 GiB, and must leave 64 MiB of disk space free.
//! `bin/serve` must be a regular file. See `links` for the symlink rules, and `usage` for private
//! files and modification times.
//!
//! Out of scope:
//! - Owners, times, extended attributes and permissions other than the executable bit are not part
//!   of the id.
//! - Hashes are not cached, except those of layers, because a cache could miss a modified file.
//! - Files are not hard-linked to their source, because they would change with it.
//! - Immutable flags and read-only mounts would get in the way of older agents, and of deleting the
//!   state directory.

mod acl;
mod archive;
mod capabilities;
mod content;
mod error;
mod flush;
pub mod isolation;
mod layers;
mod limits;
mod links;
mod listing;
mod order;
mod originals;
mod parallel;
mod read;
mod release_dir;
mod repair;
mod sharing;
mod summary;
mod tree;
mod usage;
mod write;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use model::{Release, ReleaseId, ServiceName};
use ports::{
    Fault, FaultKind, ReleaseStore,
    store::{Progress, ResolveSourceError, Target},
};

pub use archive::{Archive, Archives, ImageOptions, LocalRelease, Packed, pack, plain_head};
pub use limits::Limits;
pub use listing::digest;
pub use read::Filter;

use crate::{error::StoreError, listing::Listing, release_dir::ReleaseDir};

/// A host's staged releases. Only one store may use a directory at a time.
#[derive(Debug, Clone)]
pub struct Store {
    release_dir: Arc<ReleaseDir>,
    /// Serializes staging and garbage collection.
    write_lock: Arc<Mutex<()>>,
    /// The service that uses this handle. A new release may share files with the release that this
    /// service last started.
    service: Option<ServiceName>,
    /// Whether `service` runs as an account that cannot modify releases. If so, staging does not
    /// wait for repair copies.
    is_read_only: bool,
}

impl Store {
    /// Opens or creates the store in `folder`, and removes leftovers of interrupted operations. The
    /// store retains `keep_releases` releases and uses the default [`Limits`]. Blocking.
    ///
    /// # Errors
    /// The directory cannot be created, read or cleaned.
    pub fn open(folder: PathBuf, keep_releases: usize) -> Result<Self, Fault> {
        Self::with_limits(folder, keep_releases, Limits::default())
    }

    /// Opens the store with custom limits.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn with_limits(
        folder: PathBuf,
        keep_releases: usize,
        limits: Limits,
    ) -> Result<Self, Fault> {
        Self::open_for_target(folder, keep_releases, limits, Target::Service)
    }

    /// Opens a store of system releases, which have `bin/apply`. Only the agent can read these
    /// releases, because they may contain the agent's configuration.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn for_system(folder: PathBuf, keep_releases: usize) -> Result<Self, Fault> {
        Self::open_for_target(folder, keep_releases, Limits::default(), Target::System)
    }

    fn open_for_target(
        folder: PathBuf,
        keep_releases: usize,
        limits: Limits,
        target: Target,
    ) -> Result<Self, Fault> {
        let attempted = format!("open the releases in {}", folder.display());
        let release_dir = ReleaseDir::open(folder, keep_releases, limits, target)
            .map_err(|error| error.into_fault(&attempted))?;
        Ok(Self {
            release_dir: Arc::new(release_dir),
            write_lock: Arc::default(),
            service: None,
            is_read_only: false,
        })
    }

    /// Returns a handle to the same store for `service`. Set `is_read_only` if the service's
    /// account cannot write to releases.
    #[must_use]
    pub fn used_by(&self, service: &ServiceName, is_read_only: bool) -> Self {
        Self { service: Some(service.clone()), is_read_only, ..self.clone() }
    }

    /// Gives the uid `user` read access to the release's private files, replacing the previous
    /// grant for `service`. `None` means the agent's own user. If that user can write to the
    /// release, files that are hard-linked to other releases are replaced with copies.
    ///
    /// # Errors
    /// The ACLs cannot be set, or there is no room for copies of the shared files.
    pub async fn grant_access(
        &self,
        release: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> Result<(), Fault> {
        let release_dir = Arc::clone(&self.release_dir);
        let id = release.clone();
        let service = service.clone();
        let attempted = format!("let the service read the staged {release}");
        blocking(&attempted, move || release_dir.grant_access(&id, &service, user, Err)).await
    }

    /// Prepares a verified release for `service`: restores modified files, grants `user` access,
    /// and updates modification times if the service last ran a different release (see
    /// `usage`).
    ///
    /// # Errors
    /// A file cannot be restored, or access cannot be granted.
    pub async fn prepare_start(
        &self,
        release: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> Result<(), Fault> {
        let release_dir = Arc::clone(&self.release_dir);
        let id = release.clone();
        let service = service.clone();
        let attempted = format!("prepare the staged {release}");
        blocking(&attempted, move || release_dir.prepare_start(&id, &service, user)).await
    }

    /// Like [`ReleaseStore::collect`], but calls `keep` only once no release can be staged.
    pub async fn collect_except(
        &self,
        keep: impl FnOnce() -> BTreeSet<ReleaseId> + Send + 'static,
    ) -> Result<Vec<ReleaseId>, Fault> {
        self.with_write_lock("collect old releases".into(), move |release_dir| {
            release_dir.collect(&keep())
        })
        .await
    }

    /// Deletes these releases and their repair copies, regardless of `keep_releases`.
    pub async fn discard(&self, releases: BTreeSet<ReleaseId>) -> Result<(), Fault> {
        self.with_write_lock("delete releases".into(), move |release_dir| {
            release_dir.discard(&releases)
        })
        .await
    }

    /// Verifies `release.migrates` against the staged files, so that a wrong value in a push cannot
    /// skip a migration.
    ///
    /// # Errors
    /// The staged release has an undeclared `bin/migrate`.
    pub fn check_migrates(&self, release: &Release) -> Result<(), Fault> {
        if release.migrates
            || self.release_dir.target == Target::System
            || !self.release_dir.root_of(&release.id).join("bin/migrate").exists()
        {
            return Ok(());
        }
        let why = "it has a bin/migrate, but was pushed as a release without one";
        Err(Fault::new(FaultKind::Permanent, format!("stage {}", release.id), why))
    }

    /// Ensures that a tree of this size fits on the store's disk. Blocking.
    ///
    /// # Errors
    /// It does not fit.
    pub fn make_room(&self, entries: usize, bytes: u64) -> Result<(), Fault> {
        self.release_dir
            .make_room(entries, bytes)
            .map_err(|error| error.into_fault("make room on the disk"))
    }

    async fn make_repair_copies(self, id: ReleaseId, listing: Listing) -> Result<(), Fault> {
        let copy = move |release_dir: &ReleaseDir| {
            release_dir.make_repair_copies(&id, &listing);
            Ok(())
        };
        self.with_write_lock("keep a copy".to_owned(), copy).await
    }

    /// Runs `work` on a blocking thread while holding the write lock.
    async fn with_write_lock<T: Send + 'static>(
        &self,
        attempted: String,
        work: impl FnOnce(&ReleaseDir) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Fault> {
        let release_dir = Arc::clone(&self.release_dir);
        let write_lock = Arc::clone(&self.write_lock);
        let exclusive = move || {
            // Poisoning is harmless, because all state is read from disk.
            let _guard = write_lock.lock().unwrap_or_else(PoisonError::into_inner);
            work(&release_dir)
        };
        blocking(&attempted, exclusive).await
    }
}

/// Runs `work` on a blocking thread. It runs to completion even if the caller is cancelled.
async fn blocking<T: Send + 'static>(
    attempted: &str,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Fault> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| error.into_fault(attempted)),
        Err(join_error) => Err(Fault::new(FaultKind::Transient, attempted, join_error)),
    }
}

#[ports::async_trait]
impl ReleaseStore for Store {
    async fn resolve(&self, source: &str) -> Result<Release, ResolveSourceError> {
        let program = content::entry_point(self.release_dir.target);
        let invalid = |problem: String| ResolveSourceError::Invalid {
            source_name: source.to_owned(),
            next: match problem.starts_with(manifest::FILE) {
                true => "correct it, and push again".to_owned(),
                false => format!(
                    "push a directory that every host can read, with an executable {program}"
                ),
            },
            problem,
        };
        if !Path::new(source).is_absolute() {
            return Err(invalid("must be the absolute path of a directory".into()));
        }

        let release_dir = Arc::clone(&self.release_dir);
        let path = PathBuf::from(source);
        let resolved = tokio::task::spawn_blocking(move || release_dir.resolve(&path)).await;
        let attempted = || format!("resolve {source}");
        match resolved {
            Ok(Ok((id, summary))) => summary.release(id, source),
            Ok(Err(StoreError::InvalidRelease(problem))) => Err(invalid(problem)),
            Ok(Err(error)) => Err(error.into_fault(&attempted()).into()),
            Err(join_error) => {
                Err(Fault::new(FaultKind::Transient, attempted(), join_error).into())
            }
        }
    }

    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault> {
        let attempted = format!("stage {} from {}", release.id, release.source);
        let id = release.id.clone();
        let release = release.clone();
        let progress = progress.clone();
        let service = self.service.clone();
        let stage = move |release_dir: &ReleaseDir| {
            release_dir.stage(&release, service.as_ref(), &progress)
        };
        let Some(listing) = self.with_write_lock(attempted, stage).await? else { return Ok(()) };
        let copying = self.clone().make_repair_copies(id, listing);
        if self.is_read_only {
            tokio::spawn(copying);
            return Ok(());
        }
        copying.await
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        let release_dir = Arc::clone(&self.release_dir);
        let release = release.clone();
        blocking(&format!("verify the staged {release}"), move || release_dir.verify(&release))
            .await
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        let release_dir = Arc::clone(&self.release_dir);
        blocking("list the staged releases", move || release_dir.staged()).await
    }

    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        let keep = keep.clone();
        self.collect_except(move || keep).await
    }
}

#[cfg(test)]
mod tests;
