//! A release store for Nix store paths.
//!
//! A release is a store path with `bin/serve`, and its id is the path's base name. To stage it, Nix
//! fetches the closure from the host's caches, checks the signatures against the host's trusted
//! keys, and adds a GC root. The whole closure is verified again before every use: by hashing, at
//! about 0.5 GB/s, or by the files' metadata if they were hashed in the last minutes.
//!
//! Guarantees: a staged release has been completely fetched or verified, and has a GC root. Each
//! failure mode has its own variant in `error`, with a suggested fix.
//!
//! Out of scope: building, evaluating, and bypassing Nix's own checks.
//!
//! # Release ids
//!
//! An id is not a content hash: two builds of an input-addressed path may differ. Users therefore
//! sign [`Store::hashes`], not just the id.
//!
//! # Why it is built this way
//!
//! - **It runs Nix's commands instead of linking its libraries.** The libraries are tied to one Nix
//!   version and bypass the daemon's checks. `nix-store` modifies the store, `nix` provides JSON
//!   output, and both work since 2.8.
//! - **Failures are diagnosed by querying the caches**, because Nix always exits with 1 and its
//!   messages vary between versions.
//! - **A push is validated before the release is fetched.** The agent asks the caches whether the
//!   path has a `bin/migrate`. Every host checks this again when staging, so a wrong cache can
//!   delay a rollout but cannot cause a skipped migration.

mod cached_content;
mod caches;
mod command;
mod content;
mod damage;
mod display;
mod error;
#[cfg(test)]
mod fake_nix;
mod hashes;
mod index;
mod info;
mod listing;
mod parcel;
mod path;
mod progress;
mod roots;
mod staging;
mod system;
mod verified;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use model::{Release, ReleaseId};
use ports::{
    Fault, FaultKind, ReleaseStore,
    store::{Progress, ResolveSourceError, Target},
};
use tokio::{sync::Mutex, time::timeout};

pub use command::installation_problem;
pub use index::{Index, Member};
pub use parcel::LocalClosure;
pub use system::system_release;

use crate::{
    command::{Invocation, Nix},
    error::StoreError,
    path::StorePath,
    roots::Roots,
};

/// The default store directory.
pub const DEFAULT_STORE_DIR: &str = "/nix/store";
/// Timeout for resolving a pushed path, while the client waits.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for a query to the local store.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for commands that read a whole closure.
const READ_CLOSURE_TIMEOUT: Duration = Duration::from_secs(1200);

/// Configuration of a [`Store`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The store directory. A non-default store keeps its state in the sibling `var/nix`. This is
    /// for tests, and for Nix builds with a custom prefix.
    pub store_dir: PathBuf,
    /// The directory for the GC roots of staged releases.
    pub roots_dir: PathBuf,
    /// Nix's cache directory for this agent, separate from that of other Nix users.
    pub cache_dir: PathBuf,
    /// The number of staged releases to keep.
    pub keep_releases: usize,
    /// Overrides Nix's `substituters`.
    pub substituters: Option<Vec<String>>,
    /// Overrides Nix's `trusted-public-keys`.
    pub trusted_public_keys: Option<Vec<String>>,
    /// The directory with Nix's executables. `None` searches `PATH` and the standard locations.
    pub nix_bin: Option<PathBuf>,
    /// Bytes that must stay free in the store once a release is staged.
    pub reserve_bytes: u64,
    /// Whether the store holds service or system releases. A system release is a NixOS system or
    /// an [`Index`].
    pub target: Target,
}

impl Options {
    /// Default options, with all state below `folder`.
    #[must_use]
    pub fn in_folder(folder: &std::path::Path) -> Self {
        Self {
            store_dir: DEFAULT_STORE_DIR.into(),
            roots_dir: folder.join("roots"),
            cache_dir: folder.join("cache"),
            keep_releases: 5,
            substituters: None,
            trusted_public_keys: None,
            nix_bin: None,
            reserve_bytes: 64 << 20,
            target: Target::Service,
        }
    }
}

/// A host's staged releases. Only one store may use its directories at a time.
#[derive(Debug, Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    options: Options,
    nix: Nix,
    roots: Roots,
    /// Serializes staging, collection and cache queries. Concurrent Nix processes race to create a
    /// new narinfo cache.
    nix_lock: Mutex<()>,
    /// Counts fetched listings, to give each a unique directory.
    listings: AtomicU64,
    /// Serializes the pinning of system releases. Separate from `nix_lock`, so that trying out a
    /// system does not wait for the download of a later release.
    pin_lock: Mutex<()>,
    imports: system::Imports,
    verified: Arc<verified::Verified>,
}

impl Store {
    /// Like [`ReleaseStore::collect`], but calls `keep` only once no release can be staged.
    pub async fn collect_except(
        &self,
        keep: impl FnOnce() -> BTreeSet<ReleaseId>,
    ) -> Result<Vec<ReleaseId>, Fault> {
        let removed = self.inner.remove_selected(|order| self.inner.surplus(order, &keep())).await;
        removed.map_err(|error| error.into_fault("collect old releases"))
    }

    /// Deletes these releases, regardless of `keep_releases`.
    pub async fn discard(&self, releases: BTreeSet<ReleaseId>) -> Result<(), Fault> {
        let select =
            |staged: &[ReleaseId]| releases.into_iter().filter(|id| staged.contains(id)).collect();
        let removed = self.inner.remove_selected(select).await;
        removed.map(drop).map_err(|error| error.into_fault("delete releases"))
    }

    /// Opens the store. Nix is located on first use.
    ///
    /// # Errors
    /// The directories cannot be created.
    pub fn open(options: Options) -> Result<Self, Fault> {
        let attempted = format!("open the roots in {}", options.roots_dir.display());
        let open = || -> Result<Roots, StoreError> {
            let cache = &options.cache_dir;
            std::fs::create_dir_all(cache).map_err(StoreError::io("create", cache))?;
            Roots::open(options.roots_dir.clone())
        };
        let roots = open().map_err(|error| error.into_fault(&attempted))?;
        let nix = Nix::new(options.clone());
        let (nix_lock, listings, pin_lock, imports, verified) = Default::default();
        Ok(Self {
            inner: Arc::new(Inner {
                options,
                nix,
                roots,
                nix_lock,
                listings,
                pin_lock,
                imports,
                verified,
            }),
        })
    }
}

impl Inner {
    /// Reads a release from the local store, or else from a cache.
    async fn release(&self, path: &StorePath) -> Result<Release, StoreError> {
        if self.is_valid(path).await? {
            return content::release(path, self.options.target);
        }
        let _guard = self.nix_lock.lock().await;
        let settings = self.settings().await?;
        let hit = self.find(path, &settings).await?;
        self.cached_release(&hit.cache, path).await
    }

    async fn is_valid(&self, path: &StorePath) -> Result<bool, StoreError> {
        match self
            .nix
            .output(Invocation::store(LOCAL_TIMEOUT).args(["--check-validity", path.as_str()]))
            .await
        {
            Ok(_) => Ok(true),
            Err(StoreError::Nix { source, .. })
                if source.stderr().iter().any(|line| line.contains("is not valid")) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Adds the agent's overrides for substituters and trusted keys.
    fn with_caches(&self, invocation: Invocation) -> Invocation {
        let invocation = match &self.options.substituters {
            Some(caches) => invocation.option("substituters", caches.join(" ")),
            None => invocation,
        };
        match &self.options.trusted_public_keys {
            Some(keys) => invocation.option("trusted-public-keys", keys.join(" ")),
            None => invocation,
        }
    }
}

#[ports::async_trait]
impl ReleaseStore for Store {
    async fn resolve(&self, source: &str) -> Result<Release, ResolveSourceError> {
        let attempted = || format!("resolve {source}");
        let refused = |error: StoreError| match error.push_advice() {
            Some(next) => {
                let text = error.to_string();
                let problem =
                    text.strip_prefix(source).map_or(text.as_str(), str::trim_start).to_owned();
                ResolveSourceError::Invalid {
                    source_name: source.to_owned(),
                    problem,
                    next: next.to_owned(),
                }
            }
            None => error.into_fault(&attempted()).into(),
        };
        let path = StorePath::parse(&self.inner.options.store_dir, source);
        let path = path.map_err(|problem| refused(StoreError::NotAPath(problem)))?;
        let release = match timeout(RESOLVE_TIMEOUT, self.inner.release(&path)).await {
            Ok(result) => result.map_err(refused)?,
            Err(_) => {
                let text = format!("no answer within {} s", RESOLVE_TIMEOUT.as_secs());
                return Err(Fault::new(FaultKind::Transient, attempted(), text).into());
            }
        };
        Ok(Release { source: source.to_owned(), ..release })
    }

    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault> {
        let attempted = format!("stage {}", release.source);
        self.inner.stage(release, progress).await.map_err(|error| error.into_fault(&attempted))
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        let verified = self.inner.verify(release).await;
        verified.map_err(|error| error.into_fault(&format!("verify the staged {release}")))
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        let staged = self.inner.roots.staged();
        let staged = staged.map_err(|error| error.into_fault("list the staged releases"))?;
        Ok(staged.into_iter().collect())
    }

    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        self.collect_except(|| keep.clone()).await
    }
}
