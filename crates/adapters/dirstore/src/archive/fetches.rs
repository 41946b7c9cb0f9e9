//! Tracks running and recently finished downloads.
//!
//! A fetch continues after its callers stop waiting, so that a retried push and the later staging
//! can reuse it.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use model::{ReleaseId, StageProgress};
use tokio::sync::watch;

use super::{Archive, Digest};
use crate::{error::StoreError, listing::Listing, summary::Summary, write};

/// How long an unpacked archive is kept. If it is not staged by then, this host does not need it.
pub(super) const COPY_TTL: Duration = Duration::from_secs(600);
/// How long a failure is kept for a caller to collect.
const FAILURE_TTL: Duration = Duration::from_secs(10);

/// Maximum number of unpacked copies, finished or not, that pushes and dry runs may create.
const MAX_COPIES: usize = 4;
/// Maximum number of cached archive-to-release mappings.
const MAX_KNOWN_ARCHIVES: usize = 256;

/// A directory that is removed on drop, unless it has been renamed into the store.
#[derive(Debug)]
pub(super) struct TempFolder(pub(super) PathBuf);

impl Drop for TempFolder {
    fn drop(&mut self) {
        // Leftovers are removed when the agent next starts.
        let _ = write::remove(&self.0);
    }
}

/// An unpacked and verified archive.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) folder: TempFolder,
    pub(super) listing: Listing,
    pub(super) summary: Summary,
    /// Size of the archive.
    pub(super) bytes: u64,
}

/// The result of a fetch, shared by all waiters.
pub(super) type FetchResult = Result<Arc<Fetched>, Arc<StoreError>>;

#[derive(Debug, Clone)]
pub(super) enum State {
    Running(StageProgress),
    Finished(Instant, FetchResult),
}

impl State {
    fn ended_at(&self) -> Option<Instant> {
        if let Self::Finished(at, _) = self { Some(*at) } else { None }
    }

    fn fetched(&self) -> Option<Arc<Fetched>> {
        if let Self::Finished(_, Ok(fetched)) = self { Some(fetched.clone()) } else { None }
    }

    fn is_expired(&self) -> bool {
        match self {
            Self::Running(_) => false,
            Self::Finished(at, Ok(_)) => at.elapsed() > COPY_TTL,
            Self::Finished(at, Err(_)) => at.elapsed() > FAILURE_TTL,
        }
    }
}

/// Cached metadata of a previously fetched archive.
#[derive(Debug, Clone)]
pub(super) struct ArchiveInfo {
    pub(super) release: ReleaseId,
    pub(super) summary: Summary,
    /// Size of the archive.
    pub(super) bytes: u64,
}

/// Keyed by digest and address. Digests are public, so a digest alone must not give access to a
/// release.
type Releases = HashMap<(Digest, String), ArchiveInfo>;

#[derive(Debug, Default)]
pub(super) struct Fetches {
    by_source: Mutex<HashMap<String, watch::Receiver<State>>>,
    /// The results of earlier fetches.
    releases: Mutex<Releases>,
    next_number: AtomicU64,
}

impl Fetches {
    /// Allocates a unique fetch number.
    pub(super) fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Subscribes to the fetch of `source`, calling `begin` if there is none. Returns `None` if
    /// `enforce_limit` is set and too many fetches are running.
    pub(super) fn join(
        &self,
        source: &str,
        enforce_limit: bool,
        begin: impl FnOnce() -> watch::Receiver<State>,
    ) -> Option<watch::Receiver<State>> {
        self.sweep();
        let mut by_source = self.by_source();
        while !by_source.contains_key(source) && by_source.len() >= MAX_COPIES {
            let finished = by_source
                .iter()
                .filter_map(|(source, fetch)| Some((fetch.borrow().ended_at()?, source)));
            match finished.min().map(|(_, oldest)| oldest.clone()) {
                Some(oldest) => discard(by_source.remove(&oldest).into_iter().collect()),
                None if enforce_limit => return None,
                None => break,
            }
        }
        Some(by_source.entry(source.to_owned()).or_insert_with(begin).clone())
    }

    /// Keeps an imported release like a finished fetch, until it is staged or expires.
    pub(super) fn keep(self: &Arc<Self>, source: &str, fetched: Fetched) {
        self.discard_source(source);
        let finished = State::Finished(Instant::now(), Ok(Arc::new(fetched)));
        self.join(source, false, || watch::channel(finished).1);
        tokio::spawn(self.clone().sweep_later());
    }

    /// Waits until a copy that was unpacked just now has expired, then removes expired results.
    /// Otherwise only the next fetch would remove the copy, and there may never be one.
    pub(super) async fn sweep_later(self: Arc<Self>) {
        tokio::time::sleep(COPY_TTL + Duration::from_secs(1)).await;
        self.sweep();
    }

    /// The unpacked copy from this source.
    pub(super) fn finished(&self, source: &str) -> Option<Arc<Fetched>> {
        self.by_source().get(source)?.borrow().fetched()
    }

    /// All unpacked copies.
    pub(super) fn all_finished(&self) -> Vec<Arc<Fetched>> {
        self.by_source().values().filter_map(|fetch| fetch.borrow().fetched()).collect()
    }

    pub(super) fn discard_source(&self, source: &str) {
        self.discard_if(|other, _| other == source);
    }

    /// Removes expired results.
    pub(super) fn sweep(&self) {
        self.discard_if(|_, state| state.is_expired());
    }

    /// Removes unpacked copies of this archive, so that a copy from another address can replace
    /// them.
    pub(super) fn discard_copies(&self, digest: &Digest) {
        self.discard_if(|source, state| {
            state.ended_at().is_some()
                && Archive::read(source).is_ok_and(|other| other.sha256 == *digest)
        });
    }

    fn discard_if(&self, predicate: impl Fn(&str, &State) -> bool) {
        discard(
            self.by_source()
                .extract_if(|source, fetch| predicate(source, &fetch.borrow()))
                .map(|(_, fetch)| fetch)
                .collect(),
        );
    }

    /// The progress of a running fetch.
    pub(super) fn progress(&self, source: &str) -> Option<StageProgress> {
        match &*self.by_source().get(source)?.borrow() {
            State::Running(progress) => Some(*progress),
            State::Finished(..) => None,
        }
    }

    /// Drops a finished result, so that the next request fetches again. A running fetch is
    /// unaffected.
    pub(super) fn forget(&self, source: &str) {
        let mut by_source = self.by_source();
        let is_finished =
            |fetch: &watch::Receiver<State>| matches!(&*fetch.borrow(), State::Finished(..));
        if by_source.get(source).is_some_and(is_finished) {
            by_source.remove(source);
        }
    }

    pub(super) fn cache_info(&self, archive: &Archive, info: ArchiveInfo) {
        let mut releases = self.releases();
        if releases.len() >= MAX_KNOWN_ARCHIVES {
            releases.clear();
        }
        releases.insert((archive.sha256, archive.address.to_string()), info);
    }

    pub(super) fn cached_info(&self, archive: &Archive) -> Option<ArchiveInfo> {
        self.releases().get(&(archive.sha256, archive.address.to_string())).cloned()
    }

    /// Ignores poisoning, because a panic cannot leave the map inconsistent.
    fn by_source(&self) -> MutexGuard<'_, HashMap<String, watch::Receiver<State>>> {
        self.by_source.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn releases(&self) -> MutexGuard<'_, Releases> {
        self.releases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Drops the fetches on a blocking thread, because removing a large directory is slow.
fn discard(fetches: Vec<watch::Receiver<State>>) {
    if !fetches.is_empty() {
        tokio::task::spawn_blocking(move || drop(fetches));
    }
}
