//! The archives that are being fetched, and those that were lately.
//!
//! A fetch goes on when nobody waits for it any more, so that a push that is sent again, and the staging that follows it, find what has come.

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
use crate::{listing::Listing, summary::Summary, trouble::Trouble, write};

/// What was unpacked and is not staged by then has been pushed to other hosts only, or not at all.
pub(super) const KEPT: Duration = Duration::from_secs(600);
/// A failure that nobody has heard of by then is not the answer to a new question.
const FAILURE_KEPT: Duration = Duration::from_secs(10);

/// Most unpacked copies that pushes and dry runs may cause, finished or not.
const COPIES: usize = 4;
/// Most archives whose release is remembered.
const KNOWN: usize = 256;

/// A folder that is removed when nobody needs it; nothing is left there once it was given its place.
#[derive(Debug)]
pub(super) struct Folder(pub(super) PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        // What cannot be removed now is removed when the agent starts.
        let _ = write::remove(&self.0);
    }
}

/// An archive that was unpacked and has its digest.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) folder: Folder,
    pub(super) listing: Listing,
    pub(super) summary: Summary,
    /// Size of the archive.
    pub(super) bytes: u64,
}

/// How a fetch ended. All who wait for it are told the same.
pub(super) type Ended = Result<Arc<Fetched>, Arc<Trouble>>;

/// How far a fetch is.
#[derive(Debug, Clone)]
pub(super) enum State {
    Begun(StageProgress),
    Ended(Instant, Ended),
}

impl State {
    fn ended_at(&self) -> Option<Instant> {
        if let Self::Ended(at, _) = self { Some(*at) } else { None }
    }

    fn fetched(&self) -> Option<Arc<Fetched>> {
        if let Self::Ended(_, Ok(fetched)) = self { Some(fetched.clone()) } else { None }
    }

    fn is_old(&self) -> bool {
        match self {
            Self::Begun(_) => false,
            Self::Ended(at, Ok(_)) => KEPT < at.elapsed(),
            Self::Ended(at, Err(_)) => FAILURE_KEPT < at.elapsed(),
        }
    }
}

/// What is known of an archive that was fetched once.
#[derive(Debug, Clone)]
pub(super) struct Known {
    pub(super) release: ReleaseId,
    pub(super) summary: Summary,
    /// Its size.
    pub(super) bytes: u64,
}

/// By digest and address. A digest is public, so alone it would open a release to a caller who cannot supply its content.
type Releases = HashMap<(Digest, String), Known>;

#[derive(Debug, Default)]
pub(super) struct Fetches {
    under_way: Mutex<HashMap<String, watch::Receiver<State>>>,
    /// The results of earlier fetches.
    releases: Mutex<Releases>,
    begun: AtomicU64,
}

impl Fetches {
    /// A number that no other fetch has.
    pub(super) fn number(&self) -> u64 {
        self.begun.fetch_add(1, Ordering::Relaxed)
    }

    /// The fetch of what a push names; `begin` is called where there is none. None if `needs_room` and too many are running.
    pub(super) fn join(
        &self,
        source: &str,
        needs_room: bool,
        begin: impl FnOnce() -> watch::Receiver<State>,
    ) -> Option<watch::Receiver<State>> {
        self.sweep();
        let mut under_way = self.under_way();
        while !under_way.contains_key(source) && COPIES <= under_way.len() {
            let ended =
                under_way.iter().filter_map(|(source, fetch)| Some((fetch.borrow().ended_at()?, source)));
            match ended.min().map(|(_, oldest)| oldest.clone()) {
                Some(oldest) => discard(under_way.remove(&oldest).into_iter().collect()),
                None if needs_room => return None,
                None => break,
            }
        }
        Some(under_way.entry(source.to_owned()).or_insert_with(begin).clone())
    }

    /// Keeps an imported release like a finished fetch, until it is staged or expires.
    pub(super) fn keep(self: &Arc<Self>, source: &str, fetched: Fetched) {
        self.discard_source(source);
        let ended = State::Ended(Instant::now(), Ok(Arc::new(fetched)));
        self.join(source, false, || watch::channel(ended).1);
        tokio::spawn(self.clone().sweep_later());
    }

    /// Removes a copy that was just made, once it has expired. No later fetch may come to do that.
    pub(super) async fn sweep_later(self: Arc<Self>) {
        tokio::time::sleep(KEPT + Duration::from_secs(1)).await;
        self.sweep();
    }

    /// The unpacked copy from this source.
    pub(super) fn finished(&self, source: &str) -> Option<Arc<Fetched>> {
        self.under_way().get(source)?.borrow().fetched()
    }

    /// All unpacked copies.
    pub(super) fn all_finished(&self) -> Vec<Arc<Fetched>> {
        self.under_way().values().filter_map(|fetch| fetch.borrow().fetched()).collect()
    }

    pub(super) fn discard_source(&self, source: &str) {
        self.discard_if(|other, _| other == source);
    }

    /// Removes what nobody has come back for.
    pub(super) fn sweep(&self) {
        self.discard_if(|_, state| state.is_old());
    }

    /// Removes finished copies of this archive, before one from another address takes their place.
    pub(super) fn discard_copies(&self, digest: &Digest) {
        self.discard_if(|source, state| {
            state.ended_at().is_some() && Archive::read(source).is_ok_and(|other| other.sha256 == *digest)
        });
    }

    fn discard_if(&self, picks: impl Fn(&str, &State) -> bool) {
        discard(
            self.under_way()
                .extract_if(|source, fetch| picks(source, &fetch.borrow()))
                .map(|(_, fetch)| fetch)
                .collect(),
        );
    }

    /// How far it is; nothing where it is not under way.
    pub(super) fn so_far(&self, source: &str) -> Option<StageProgress> {
        match &*self.under_way().get(source)?.borrow() {
            State::Begun(so_far) => Some(*so_far),
            State::Ended(..) => None,
        }
    }

    /// The next one who asks for it begins anew. One that has begun already goes on.
    pub(super) fn forget(&self, source: &str) {
        let mut under_way = self.under_way();
        let is_over = |fetch: &watch::Receiver<State>| matches!(&*fetch.borrow(), State::Ended(..));
        if under_way.get(source).is_some_and(is_over) {
            under_way.remove(source);
        }
    }

    pub(super) fn learn(&self, archive: &Archive, known: Known) {
        let mut releases = self.releases();
        if KNOWN <= releases.len() {
            releases.clear();
        }
        releases.insert((archive.sha256, archive.address.to_string()), known);
    }

    pub(super) fn known(&self, archive: &Archive) -> Option<Known> {
        self.releases().get(&(archive.sha256, archive.address.to_string())).cloned()
    }

    /// Whoever panicked with it held a whole list.
    fn under_way(&self) -> MutexGuard<'_, HashMap<String, watch::Receiver<State>>> {
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Self::under_way`].
    fn releases(&self) -> MutexGuard<'_, Releases> {
        self.releases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A large folder takes a while to remove.
fn discard(fetches: Vec<watch::Receiver<State>>) {
    if !fetches.is_empty() {
        tokio::task::spawn_blocking(move || drop(fetches));
    }
}
