//! Adds archive sources to the directory store.

use std::{
    collections::BTreeSet,
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{Release, ReleaseId, ServiceName, StageProgress};
use ports::{
    Fault, Origin, ReleaseStore,
    fault::Chain,
    store::{Progress, ResolveSourceError},
};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    Archive, ImageOptions,
    download::Download,
    fetches::{ArchiveInfo, FetchResult, Fetched, Fetches, State, TempFolder},
    unpack::{Unpacked, unpack},
};
use crate::{Store, error::StoreError, release_dir::ReleaseDir, summary::Summary};

/// The number of chunks buffered between the download and the unpacker.
const QUEUE_CHUNKS: usize = 32;
/// Timeout for checking that an already staged archive still exists on its server.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(7);
/// The poll interval while too many fetches are running.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A release store for local directories and for archives downloaded from an [`Origin`].
#[derive(Clone)]
pub struct Archives {
    directories: Store,
    origin: Arc<dyn Origin>,
    pub(super) fetches: Arc<Fetches>,
}

impl Archives {
    pub fn new(directories: Store, origin: Arc<dyn Origin>) -> Self {
        Self { directories, origin, fetches: Arc::default() }
    }

    /// See [`Store::used_by`].
    #[must_use]
    pub fn used_by(&self, service: &ServiceName, is_read_only: bool) -> Self {
        Self { directories: self.directories.used_by(service, is_read_only), ..self.clone() }
    }

    /// The underlying store. Every staged release is a directory, regardless of its source.
    #[must_use]
    pub fn directories(&self) -> &Store {
        &self.directories
    }

    /// The files of a release that was uploaded or fetched to this host.
    #[must_use]
    pub fn unstaged_root(&self, release: &ReleaseId) -> Option<PathBuf> {
        let copies = self.fetches.all_finished();
        copies.iter().find(|it| it.listing.id() == *release).map(|it| it.folder.0.clone())
    }

    /// The configuration of an image that is staged, or was uploaded or fetched to this host.
    /// Performs blocking I/O.
    #[must_use]
    pub fn image_config(&self, release: &ReleaseId) -> Option<ociimage::Config> {
        let copies = self.fetches.all_finished();
        let unstaged =
            copies.iter().filter(|it| it.listing.id() == *release).map(|it| it.folder.0.clone());
        let staged = self.directories.release_dir.root_of(release);
        unstaged.chain([staged]).find_map(|root| ociimage::Config::read(&root).ok())
    }

    /// Fetches an archive, or joins a running fetch. Staging, which passes `progress`, bypasses the
    /// concurrency limit.
    async fn fetch(&self, source: &str, progress: Option<&Progress>) -> FetchResult {
        let archive =
            Archive::read(source).map_err(|why| Arc::new(StoreError::InvalidRelease(why)))?;
        let mut fetch = loop {
            match self.fetches.join(source, progress.is_none(), || self.begin(archive.clone())) {
                Some(fetch) => break fetch,
                None => sleep(CAPACITY_POLL_INTERVAL).await,
            }
        };
        let no_progress = Progress::ignored();
        let progress = progress.unwrap_or(&no_progress);
        let result = loop {
            let state = fetch.borrow_and_update().clone();
            match state {
                State::Running(current) => progress.report(current),
                State::Finished(_, result) => break result,
            }
            if fetch.changed().await.is_err() {
                let error = io::Error::other("the download task exited unexpectedly");
                break Err(Arc::new(StoreError::io("fetch", source)(error)));
            }
        };
        match &result {
            Ok(fetched) => progress.report(download_progress(fetched.bytes, Some(fetched.bytes))),
            Err(_) => self.fetches.forget(source),
        }
        result
    }

    fn begin(&self, archive: Archive) -> watch::Receiver<State> {
        let (state, fetch) = watch::channel(State::Running(StageProgress::default()));
        let release_dir = self.directories.release_dir.clone();
        let origin = self.origin.clone();
        let fetches = self.fetches.clone();
        let folder = TempFolder(release_dir.unpack_dir(fetches.number()));
        tokio::spawn(async move {
            let result = download_and_unpack(&*origin, release_dir, &archive, folder, &state).await;
            if let Ok(Fetched { listing, summary, bytes, .. }) = &result {
                let info =
                    ArchiveInfo { release: listing.id(), summary: summary.clone(), bytes: *bytes };
                fetches.cache_info(&archive, info);
                fetches.discard_copies(&archive.sha256);
            }
            if let Err(error) = &result {
                tracing::warn!(archive = %archive.address, "fetch: {}", Chain(error));
            }
            state.send_replace(State::Finished(
                Instant::now(),
                result.map(Arc::new).map_err(Arc::new),
            ));
            drop(state);
            fetches.sweep_later().await;
        });
        fetch
    }

    /// The cached metadata for `source`, if its release is already staged.
    async fn staged_info(&self, source: &str) -> Option<(Archive, ArchiveInfo)> {
        let archive = Archive::read(source).ok()?;
        let info = self.fetches.cached_info(&archive)?;
        self.directories.staged().await.ok()?.contains(&info.release).then_some((archive, info))
    }

    /// Checks that an already staged archive is still available to other hosts, including future
    /// ones.
    async fn check_available(
        &self,
        archive: &Archive,
        info: &ArchiveInfo,
    ) -> Result<(), StoreError> {
        // The push cannot wait for a slow server. Hosts that need the archive report their own
        // failures.
        let Ok(opened) = timeout(PRESENCE_TIMEOUT, self.origin.open(&archive.address, None)).await
        else {
            return Ok(());
        };
        match opened?.head.length {
            Some(length) if length != info.bytes => Err(StoreError::InvalidRelease(format!(
                "it has {length} bytes, expected {}: the upload is incomplete, or it is a different archive",
                info.bytes
            ))),
            _ => Ok(()),
        }
    }
}

fn download_progress(bytes_done: u64, bytes: Option<u64>) -> StageProgress {
    StageProgress { bytes_done, bytes: bytes.unwrap_or_default(), ..StageProgress::default() }
}

/// Downloads and unpacks concurrently. Leaves no files behind on failure.
async fn download_and_unpack(
    origin: &dyn Origin,
    release_dir: Arc<ReleaseDir>,
    archive: &Archive,
    folder: TempFolder,
    state: &watch::Sender<State>,
) -> Result<Fetched, StoreError> {
    let mut download = Download::begin(origin, archive).await?;
    let length = download.length();
    let (sender, chunks) = mpsc::channel(QUEUE_CHUNKS);
    let unpacking = spawn_blocking(move || {
        let Unpacked { listing, migrates, .. } = unpack(
            Some(&release_dir),
            release_dir.target,
            chunks,
            length,
            &folder.0,
            &ImageOptions::default(),
        )?;
        Ok::<_, StoreError>(Fetched {
            summary: Summary::read(&folder.0, migrates, release_dir.target),
            folder,
            listing,
            bytes: 0,
        })
    });
    let on_progress =
        |read| drop(state.send_replace(State::Running(download_progress(read, length))));
    let feed_result = download.feed(sender, on_progress).await;
    let unpacked = unpacking.await.unwrap_or_else(|join_error| {
        Err(StoreError::io("unpack", archive.address.to_string())(io::Error::other(join_error)))
    });
    let fetched = match feed_result {
        Ok(()) => unpacked.map(|unpacked| Fetched { bytes: download.bytes_read(), ..unpacked }),
        Err(error) => {
            // Dropping removes the unpacked files, which can be slow.
            let _ = spawn_blocking(move || drop(unpacked)).await;
            Err(error)
        }
    };
    fetched.map_err(|error| download.explain(error))
}

/// Distinguishes an invalid archive or address from an infrastructure fault.
fn classify_error(source: &str, error: Arc<StoreError>) -> ResolveSourceError {
    let is_invalid = match &*error {
        StoreError::InvalidRelease(_) => true,
        StoreError::Origin(fault) => fault.kind == ports::FaultKind::Permanent,
        _ => false,
    };
    if !is_invalid {
        return Fault::new(error.kind(), format!("fetch {source}"), error).into();
    }
    let next = "create the archive with `deployinator pack DIR`, upload it unchanged, and push its address";
    ResolveSourceError::Invalid {
        source_name: source.to_owned(),
        problem: error.to_string(),
        next: next.to_owned(),
    }
}

#[ports::async_trait]
impl ReleaseStore for Archives {
    async fn resolve(&self, source: &str) -> Result<Release, ResolveSourceError> {
        if !Archive::is_url(source) {
            return self.directories.resolve(source).await;
        }
        if let Some((archive, info)) = self.staged_info(source).await {
            let available = self.check_available(&archive, &info).await;
            available.map_err(|error| classify_error(source, Arc::new(error)))?;
            return info.summary.release(info.release, source);
        }
        let fetched = self.fetch(source, None).await;
        let fetched = fetched.map_err(|error| classify_error(source, error))?;
        fetched.summary.release(fetched.listing.id(), source)
    }

    async fn prepare(
        &self,
        source: &str,
        max_wait: Duration,
    ) -> Result<Option<StageProgress>, ResolveSourceError> {
        if !Archive::is_url(source) || self.staged_info(source).await.is_some() {
            return Ok(None);
        }
        match timeout(max_wait, self.fetch(source, None)).await {
            Ok(Ok(_)) => Ok(None),
            Ok(Err(error)) => Err(classify_error(source, error)),
            Err(_) => Ok(Some(self.fetches.progress(source).unwrap_or_default())),
        }
    }

    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault> {
        let upload = release.id.upload_source();
        let imported = self.fetches.finished(&upload);
        if imported.is_none() && !release.is_uploaded() && !Archive::is_url(&release.source) {
            return self.directories.stage(release, progress).await;
        }
        let attempted = format!("stage {} from {}", release.id, release.source);
        let id = release.id.clone();
        if self
            .directories
            .with_write_lock(attempted.clone(), move |release_dir| release_dir.touch_if_staged(&id))
            .await?
        {
            drop(imported);
            self.fetches.discard_source(&upload);
            return Ok(());
        }
        let fetched = match imported {
            Some(imported) => Ok(imported),
            None if release.is_uploaded() => {
                Err(StoreError::NotStaged(self.directories.release_dir.root_of(&release.id)).into())
            }
            None => self.fetch(&release.source, Some(progress)).await,
        };
        let fetched = fetched.map_err(|error| Fault::new(error.kind(), &attempted, error))?;
        let id = release.id.clone();
        let unpacked = fetched.clone();
        let adopt = move |release_dir: &ReleaseDir| {
            release_dir.adopt(&id, &unpacked.listing, &unpacked.folder.0)
        };
        self.directories.with_write_lock(attempted, adopt).await?;
        self.fetches.forget(&release.source);
        self.fetches.forget(&upload);
        // Make the repair copies in the background, so that they do not delay the service's start.
        tokio::spawn(
            self.directories
                .clone()
                .make_repair_copies(release.id.clone(), fetched.listing.clone()),
        );
        Ok(())
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        self.directories.verify(release).await
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        self.directories.staged().await
    }

    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        self.directories.collect(keep).await
    }
}
