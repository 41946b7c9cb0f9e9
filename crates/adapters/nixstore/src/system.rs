//! GC roots for NixOS systems that are not releases themselves: index members and rollback targets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    path::Path,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::{Release, ReleaseId};
use ports::Fault;

use crate::{
    Index, Inner, LOCAL_TIMEOUT, Store, command::Invocation, content, error::StoreError,
    parcel::blocking, path::StorePath, roots::Roots,
};

/// How long an imported system is kept while no index refers to it.
const IMPORT_GRACE: Duration = Duration::from_secs(6 * 3600);

/// The times of recent imports.
#[derive(Debug, Default)]
pub(crate) struct Imports(Mutex<BTreeMap<ReleaseId, Instant>>);

impl Imports {
    fn add(&self, release: ReleaseId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(release, Instant::now());
    }

    /// Returns the imports that are still within their grace period. Stops tracking those in
    /// `claimed`, which the caller keeps anyway, directly or as members of an index.
    pub(crate) fn in_grace_period(&self, claimed: &BTreeSet<ReleaseId>) -> BTreeSet<ReleaseId> {
        let mut imports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        imports.retain(|release, at| at.elapsed() < IMPORT_GRACE && !claimed.contains(release));
        imports.keys().cloned().collect()
    }
}

/// Builds a system release from a store path without reading it. Staging checks its content.
#[must_use]
pub fn system_release(path: &str) -> Option<Release> {
    let store_dir = Path::new(path).parent().filter(|dir| dir.is_absolute())?;
    StorePath::parse(store_dir, path).ok().as_ref().map(content::system)
}

impl Inner {
    pub(crate) fn members(&self, release: &ReleaseId) -> Vec<ReleaseId> {
        let index = self.path_of(release).and_then(|path| Index::read(&path)).ok().flatten();
        let members = index.unwrap_or_default().systems.into_values();
        members.filter_map(|member| Some(system_release(&member.path)?.id)).collect()
    }

    /// Stages an imported system immediately, to protect it from garbage collection. It may be
    /// meant for other hosts, in which case this host would never add a GC root for it.
    pub(crate) async fn keep_import(&self, path: &StorePath) -> Result<(), StoreError> {
        self.add_root(&self.roots, path).await?;
        self.imports.add(path.release());
        self.roots.mark_staged(&path.release())
    }

    /// The store paths that a host with `base` probably has. For an index, returns the paths common
    /// to all members in the local store.
    pub(crate) async fn paths_of_base(
        &self,
        base: &ReleaseId,
    ) -> Result<BTreeSet<String>, StoreError> {
        let releases = if Index::is_index(base) { self.members(base) } else { vec![base.clone()] };
        let mut closures = Vec::new();
        for release in releases {
            closures.push(self.closure_of(&[release]).await?);
        }
        let known = closures.into_iter().filter(|closure| !closure.is_empty());
        Ok(known.reduce(|common, closure| &common & &closure).unwrap_or_default())
    }

    async fn add_root(&self, roots: &Roots, path: &StorePath) -> Result<(), StoreError> {
        let invocation =
            Invocation::store(LOCAL_TIMEOUT).args(["--realise", path.as_str(), "--add-root"]);
        self.nix.output(invocation.args([roots.link(&path.release())])).await.map(drop)
    }

    async fn pin(&self, systems: &BTreeSet<String>) -> Result<(), StoreError> {
        let _guard = self.pin_lock.lock().await;
        let pins = Roots::open(self.options.roots_dir.with_file_name("pins"))?;
        let mut wanted = BTreeSet::new();
        let mut added = Vec::new();
        for system in systems {
            let path = StorePath::parse(&self.options.store_dir, system);
            let path =
                path.map_err(|problem| StoreError::NotAPath(format!("{system} {problem}")))?;
            wanted.insert(path.release());
            if pins.has(&path.release())? {
                continue;
            }
            if self.is_valid(&path).await? {
                self.add_root(&pins, &path).await?;
                added.push(path.release());
            } else {
                tracing::warn!(%path, "cannot pin a system that is no longer in the Nix store");
            }
        }
        if !added.is_empty() {
            self.flush_store().await?;
        }
        added.iter().try_for_each(|id| pins.mark_staged(id))?;
        pins.order()?.iter().filter(|id| !wanted.contains(id)).try_for_each(|id| pins.remove(id))
    }

    /// Syncs the store to disk, so that a system survives a power loss. Nix flushes neither fetched
    /// files nor GC roots.
    async fn flush_store(&self) -> Result<(), StoreError> {
        // On NixOS the store is a read-only mount, but `syncfs` acts on the whole file system.
        let dir = self.options.store_dir.clone();
        blocking(move || {
            #[cfg(target_os = "linux")]
            let flushed = File::open(&dir).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
            // Only Linux has `syncfs`. Elsewhere only the CLI runs, which pins no systems.
            #[cfg(not(target_os = "linux"))]
            let flushed = File::open(&dir).and_then(|dir| dir.sync_all());
            flushed.map_err(StoreError::io("flush", dir))
        })
        .await
    }
}

impl Store {
    /// The members of an index. Empty for any other release, and if the index cannot be read here.
    #[must_use]
    pub fn members(&self, release: &ReleaseId) -> Vec<ReleaseId> {
        self.inner.members(release)
    }

    /// Replaces the set of pinned store paths, which get durable GC roots. The roots of staged
    /// releases are unaffected. Skips paths that no longer exist.
    ///
    /// # Errors
    /// An entry is not a store path, or a root cannot be written.
    pub async fn pin(&self, systems: &BTreeSet<String>) -> Result<(), Fault> {
        self.inner.pin(systems).await.map_err(|error| error.into_fault("pin the host's systems"))
    }
}
