//! Keeps releases that come from directories, or as archives of directories.
//!
//! A release is a directory with `bin/serve`. Its id is a hash of its content, so the same content is the same release
//! wherever it lies, and however it came (`archive`). Staging copies it beside its place, flushes it, hashes the copy and moves it to `ID` in one step,
//! read-only. So whatever has its place is whole. Before every use all that was staged is hashed again, whose cost grows
//! with its size.
//!
//! What a host has, stays: a service may write in its release if it runs as root. What it adds is left alone, and what it
//! changes is put back before the next start (`mend`, `originals`). Nothing is removed before there is another.
//!
//! A release has at most 100,000 entries and 8 GiB, and 64 MiB must stay free beside it. `bin/serve` must be a file,
//! not a link; where other links may lead is in `links`, who may read private files and which times files have in `uses`.
//!
//! Absent on purpose: owners, times, extended
//! attributes and permissions other than "executable", which are not content; and a cache of hashes, which would miss a
//! file that was changed. Hard links instead of copies would change with their source. Flags and mounts that keep even
//! root from writing would surprise whoever removes a state directory, and older agents.

mod archive;
mod capabilities;
mod content;
mod limits;
mod links;
mod listing;
mod mend;
mod order;
mod originals;
mod read;
mod shelf;
mod summary;
mod trouble;
mod uses;
mod write;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use model::{Release, ReleaseId, ServiceName};
use ports::{
    Fault, FaultKind, ReleaseStore,
    store::{NotARelease, Progress, Target},
};

pub use archive::{Archive, Archives, LocalRelease, Packed, pack};
pub use limits::Limits;
pub use listing::digest;

use crate::{shelf::Shelf, trouble::Trouble};

/// The releases of one host, in one folder. One store at a time may have it.
#[derive(Debug, Clone)]
pub struct Store {
    shelf: Arc<Shelf>,
    /// Held by whoever changes what is staged.
    changing: Arc<Mutex<()>>,
}

impl Store {
    /// Opens the store in `folder`, making it when there is none, and removes what an interrupted attempt left
    /// there. It keeps `keep_releases` releases, within the usual [`Limits`]. Blocks for as long as that takes.
    ///
    /// # Errors
    /// When the folder cannot be made, read or cleaned.
    pub fn open(folder: PathBuf, keep_releases: usize) -> Result<Self, Fault> {
        Self::with_limits(folder, keep_releases, Limits::default())
    }

    /// Opens the store with limits of its own.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn with_limits(folder: PathBuf, keep_releases: usize, limits: Limits) -> Result<Self, Fault> {
        Self::open_shelf(folder, keep_releases, limits, Target::Service)
    }

    /// Opens a store of system releases, which have `bin/apply`. Only the agent can read them, because they may hold its configuration.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn for_system(folder: PathBuf, keep_releases: usize) -> Result<Self, Fault> {
        Self::open_shelf(folder, keep_releases, Limits::default(), Target::System)
    }

    fn open_shelf(
        folder: PathBuf,
        keep_releases: usize,
        limits: Limits,
        target: Target,
    ) -> Result<Self, Fault> {
        let attempted = format!("open the releases in {}", folder.display());
        let shelf = Shelf::open(folder, keep_releases, limits, target)
            .map_err(|trouble| trouble.into_fault(&attempted))?;
        Ok(Self { shelf: Arc::new(shelf), changing: Arc::default() })
    }

    /// Lets the account that `service` runs as, by the number of its user, read what is private in a staged release, and no longer the one
    /// that the service had before. None is the agent's own account.
    ///
    /// # Errors
    /// When the file system does not let it.
    pub async fn lend(
        &self,
        release: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> Result<(), Fault> {
        let (shelf, id, service) = (Arc::clone(&self.shelf), release.clone(), service.clone());
        let attempted = format!("let the service read the staged {release}");
        blocking(&attempted, move || shelf.lend(&id, &service, user)).await
    }

    /// Makes a release that was just verified ready for `service`, which runs as `user`: puts back what was changed in it, lends it, and dates
    /// its files, unless the service ran it last (see `uses`).
    ///
    /// # Errors
    /// When something cannot be put back, or as [`Self::lend`].
    pub async fn begin(
        &self,
        release: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> Result<(), Fault> {
        let (shelf, id, service) = (Arc::clone(&self.shelf), release.clone(), service.clone());
        let attempted = format!("prepare the staged {release}");
        blocking(&attempted, move || shelf.begin(&id, &service, user)).await
    }

    /// Refuses a staged release whose migration would be skipped: that it has none is only the word of the agent that took the push.
    ///
    /// # Errors
    /// It has one.
    pub fn check_migrates(&self, release: &Release) -> Result<(), Fault> {
        if release.migrates
            || self.shelf.target == Target::System
            || !self.shelf.place(&release.id).join("bin/migrate").exists()
        {
            return Ok(());
        }
        let why = "it has a bin/migrate, but was pushed as a release without one";
        Err(Fault::new(FaultKind::Permanent, format!("stage {}", release.id), why))
    }

    /// Runs `work` where it may block; one at a time.
    async fn change<T: Send + 'static>(
        &self,
        attempted: String,
        work: impl FnOnce(&Shelf) -> Result<T, Trouble> + Send + 'static,
    ) -> Result<T, Fault> {
        let (shelf, changing) = (Arc::clone(&self.shelf), Arc::clone(&self.changing));
        let exclusive = move || {
            // What is staged is read from the disk every time, so a panic under the lock has broken nothing.
            let _guard = changing.lock().unwrap_or_else(PoisonError::into_inner);
            work(&shelf)
        };
        blocking(&attempted, exclusive).await
    }
}

/// Runs `work` where it may block. It is not cut short when the caller gives up.
async fn blocking<T: Send + 'static>(
    attempted: &str,
    work: impl FnOnce() -> Result<T, Trouble> + Send + 'static,
) -> Result<T, Fault> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done.map_err(|trouble| trouble.into_fault(attempted)),
        Err(ended) => Err(Fault::new(FaultKind::Transient, attempted, ended)),
    }
}

#[ports::async_trait]
impl ReleaseStore for Store {
    async fn resolve(&self, source: &str) -> Result<Release, NotARelease> {
        let program = content::entry_point(self.shelf.target);
        let invalid = |problem: String| NotARelease::Invalid {
            source_name: source.to_owned(),
            problem,
            next: format!("push a directory that every host can read, with an executable {program}"),
        };
        if !Path::new(source).is_absolute() {
            return Err(invalid("must be the absolute path of a directory".into()));
        }
        let (shelf, path) = (Arc::clone(&self.shelf), PathBuf::from(source));
        let resolved = tokio::task::spawn_blocking(move || shelf.resolve(&path)).await;
        let attempted = || format!("resolve {source}");
        match resolved {
            Ok(Ok((id, summary))) => summary.release(id, source),
            Ok(Err(Trouble::Unfit(problem))) => Err(invalid(problem)),
            Ok(Err(trouble)) => Err(trouble.into_fault(&attempted()).into()),
            Err(ended) => Err(Fault::new(FaultKind::Transient, attempted(), ended).into()),
        }
    }

    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault> {
        let attempted = format!("stage {} from {}", release.id, release.source);
        let (release, progress) = (release.clone(), progress.clone());
        self.change(attempted, move |shelf| shelf.stage(&release, &progress)).await
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        let (shelf, release) = (Arc::clone(&self.shelf), release.clone());
        blocking(&format!("verify the staged {release}"), move || shelf.verify(&release)).await
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        let shelf = Arc::clone(&self.shelf);
        blocking("list the staged releases", move || shelf.staged()).await
    }

    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        let keep = keep.clone();
        self.change("collect old releases".into(), move |shelf| shelf.collect(&keep)).await
    }
}

#[cfg(test)]
mod tests;
