//! Where releases come from and where they are kept on a host.

use std::{collections::BTreeSet, fmt, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use model::{Release, ReleaseId, StageProgress};

use crate::Fault;

pub mod contract;
pub mod fake;

/// Why something named in a push is not a release. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum NotARelease {
    /// It is not one, and never will be.
    #[error("{source_name}: {problem}")]
    Invalid {
        /// What the push named.
        source_name: String,
        /// What is wrong, and what a release must have.
        problem: String,
        /// What to do instead.
        next: String,
    },
    /// It could not be found out.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// Hears how far the staging of a release is.
#[derive(Clone)]
pub struct Progress(Arc<dyn Fn(StageProgress) + Send + Sync>);

impl Progress {
    /// `hears` is called with each word; it must not block.
    pub fn new(hears: impl Fn(StageProgress) + Send + Sync + 'static) -> Self {
        Self(Arc::new(hears))
    }

    /// Nobody listens.
    #[must_use]
    pub fn ignored() -> Self {
        Self::new(drop)
    }

    /// It is so far now.
    pub fn report(&self, so_far: StageProgress) {
        (self.0)(so_far);
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Progress")
    }
}

/// Keeps releases on this host: fetched, verified and pinned.
#[async_trait]
pub trait ReleaseStore: Send + Sync + 'static {
    /// Finds out which release `source` is: its id, and whether it migrates.
    async fn resolve(&self, source: &str) -> Result<Release, NotARelease>;
    /// Begins to fetch what [`Self::resolve`] has to read whole, such as an archive, and waits for it so long at most. Says how far it is, and
    /// nothing once there is nothing left to wait for. It goes on when the caller gives up, and asking again goes on with it.
    async fn prepare(
        &self,
        _source: &str,
        _patience: Duration,
    ) -> Result<Option<StageProgress>, NotARelease> {
        Ok(None)
    }
    /// Fetches, verifies and pins the release. Doing it twice is doing it once; a half-done attempt is no harm.
    /// `progress` hears how far it is, as often as the store knows.
    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault>;
    /// Verifies a staged release again, and says where its root is. What [`Self::begin`] can put back is no trouble. Done before every use: right before, or while the host
    /// leaves the balancer for it.
    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault>;
    /// A digest of everything that [`Self::verify`] checks, the same on every host: what people sign. It is the id where that is such a digest.
    async fn content(&self, release: &ReleaseId) -> Result<String, Fault> {
        Ok(release.to_string())
    }
    /// Makes a release that was just verified ready to be run: nothing of it runs here for this service. What was changed in it and can be
    /// put back is put back now.
    async fn begin(&self, _release: &ReleaseId) -> Result<(), Fault> {
        Ok(())
    }
    /// The releases that are staged. One that [`Self::verify`] has found changed is none of them, until it is staged again: whoever needs it
    /// is to see that.
    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault>;
    /// Unpins and removes old releases, the least recently staged first, until the store's own limit holds. Those
    /// in `keep` are never removed. Returns what was removed.
    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault>;
}
