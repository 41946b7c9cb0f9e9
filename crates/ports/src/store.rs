//! The release store, which fetches releases and keeps them on a host.

use std::{collections::BTreeSet, fmt, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use model::{Release, ReleaseId, ServiceName, StageProgress};

use crate::Fault;

pub mod contract;
pub mod fake;

/// The purpose of a store's releases, which determines the program that they must contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Target {
    Service,
    /// The host's system. Such a release has neither a migration nor a schema.
    System,
}

impl Target {
    /// The kind of releases that the service `name` receives.
    #[must_use]
    pub fn of(name: &ServiceName) -> Self {
        if name.is_system() { Self::System } else { Self::Service }
    }
}

/// Why the source of a push could not be resolved to a release. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum ResolveSourceError {
    /// The source is not a release, so retrying does not help.
    #[error("{source_name}: {problem}")]
    Invalid {
        /// The source that the push named.
        source_name: String,
        /// The problem, and the requirement that it violates.
        problem: String,
        /// The suggested fix.
        next: String,
    },
    /// The source could not be examined.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// A callback for staging progress.
#[derive(Clone)]
pub struct Progress(Arc<dyn Fn(StageProgress) + Send + Sync>);

impl Progress {
    /// Calls `callback` with each update. The callback must not block.
    pub fn new(callback: impl Fn(StageProgress) + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }

    /// Discards all updates.
    #[must_use]
    pub fn ignored() -> Self {
        Self::new(drop)
    }

    /// Reports the progress so far.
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
    /// Resolves `source` to a release: determines its id, and whether it has a migration.
    async fn resolve(&self, source: &str) -> Result<Release, ResolveSourceError>;
    /// Starts fetching a source that [`Self::resolve`] must read completely, such as an archive,
    /// and waits at most the given time. Returns the progress, or `None` once there is nothing
    /// to wait for. The fetch continues if the caller gives up, and another call joins it.
    async fn prepare(
        &self,
        _source: &str,
        _timeout: Duration,
    ) -> Result<Option<StageProgress>, ResolveSourceError> {
        Ok(None)
    }
    /// Fetches, verifies and pins the release. Idempotent, and safe to interrupt. Reports to
    /// `progress` as often as the store can.
    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault>;
    /// Verifies a staged release again, and returns its root. Changes that [`Self::prepare_start`]
    /// can repair are not errors. Called before every use: either right before it, or while the
    /// host drains.
    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault>;
    /// The digest that people sign. It covers everything that [`Self::verify`] checks, and is the
    /// same on every host. Defaults to the id, for stores whose ids are such digests.
    async fn content_digest(&self, release: &ReleaseId) -> Result<String, Fault> {
        Ok(release.to_string())
    }
    /// Prepares a just-verified release to run, and reverts any repairable modifications of its
    /// files. The service must not be running this release on this host.
    async fn prepare_start(&self, _release: &ReleaseId) -> Result<(), Fault> {
        Ok(())
    }
    /// The staged releases. A release that [`Self::verify`] found modified is omitted until it is
    /// staged again, so that callers see it as missing.
    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault>;
    /// Unpins and removes old releases, least recently staged first, until the store is within its
    /// limit. Never removes those in `keep`. Returns the removed releases.
    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault>;
}
