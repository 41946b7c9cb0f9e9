//! Imports parcels into a host's Nix store, and exports them from it.

use std::{
    collections::BTreeSet,
    io::{Read, Write},
    path::Path,
    sync::Arc,
};

use model::{Release, ReleaseId};
use ports::{
    Fault, Parcels,
    fault::Chain,
    parcels::{ClosurePath, Extent, Imported, Missing},
    store::{Progress, ResolveSourceError, Target},
};

use super::{
    blocking,
    format::{PathInfo, Reader, total_bytes},
};
use crate::{
    Inner, LOCAL_TIMEOUT, Store,
    caches::unreadable,
    command::Invocation,
    content,
    error::{Origin, StoreError},
    info::{Info, Settings, path_infos},
    path::StorePath,
    staging::FETCH_TIMEOUT,
};

/// The temporary cache. Its name is fixed, so that a daemon's `trusted-substituters` can list it.
const INCOMING: &str = "incoming";

impl Inner {
    pub(crate) fn path_of(&self, release: &ReleaseId) -> Result<StorePath, StoreError> {
        StorePath::of(&self.options.store_dir, release).map_err(StoreError::NotAPath)
    }

    /// The paths that are not in this host's store.
    async fn absent<'a>(
        &self,
        paths: &'a [ClosurePath],
    ) -> Result<Vec<&'a ClosurePath>, StoreError> {
        let mut invocation =
            Invocation::store(LOCAL_TIMEOUT).args(["--check-validity", "--print-invalid"]);
        for entry in paths {
            invocation = invocation.args([StorePath::parse(&self.options.store_dir, &entry.path)
                .map_err(StoreError::NotAPath)?
                .as_str()]);
        }
        let output = self.nix.output(invocation).await?;
        let absent: BTreeSet<&str> = output.lines().collect();
        Ok(paths.iter().filter(|entry| absent.contains(entry.path.as_str())).collect())
    }

    /// The paths that Nix would fetch for these arguments, and the URLs that failed to download.
    async fn cached(&self, args: &[&str]) -> (BTreeSet<String>, Vec<String>) {
        let _guard = self.nix_lock.lock().await;
        let (plan, _) = self.dry_run(args).await;
        (plan.fetched.into_iter().collect(), plan.unreachable)
    }

    async fn missing(
        &self,
        release: &ReleaseId,
        closure: &[ClosurePath],
    ) -> Result<Vec<String>, StoreError> {
        let settings = self.settings().await?;
        let root = self.path_of(release)?;
        let mut missing = self.absent(closure).await?;
        let present = closure
            .iter()
            .filter(|entry| !missing.contains(entry) && is_trusted(&settings, &root, entry));
        let unsigned = self
            .locally_unsigned(&settings, present.map(|entry| entry.path.as_str()).collect())
            .await?;
        let (cached, unreachable) =
            self.cached(&missing.iter().map(|entry| entry.path.as_str()).collect::<Vec<_>>()).await;
        missing.retain(|entry| !cached.contains(&entry.path));
        if let Err(not_signed) = check_signers(&settings, &root, &missing) {
            // Report a cache outage first, because the unreachable cache may have a signed copy.
            let outage =
                if unreachable.is_empty() { None } else { self.find(&root, &settings).await.err() };
            return Err(outage.unwrap_or(not_signed));
        }
        Ok(missing.into_iter().map(|entry| entry.path.clone()).chain(unsigned).collect())
    }

    /// Returns those `paths`, all in the local store, that have no trusted signature there. Other
    /// hosts would reject them if this host exported them.
    async fn locally_unsigned(
        &self,
        settings: &Settings,
        paths: Vec<&str>,
    ) -> Result<Vec<String>, StoreError> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let json = self
            .nix
            .path_info(LOCAL_TIMEOUT, |invocation| invocation.args(["--offline"]).args(&paths))
            .await?;
        let infos = path_infos(&json).map_err(|why| unreadable("read the signatures", why))?;
        let is_signed =
            |info: Info| settings.trusts("", &Info { content_addressed: false, ..info });
        Ok(infos
            .into_iter()
            .filter_map(|(path, info)| (!info.is_some_and(is_signed)).then_some(path))
            .collect())
    }

    async fn import(
        self: &Arc<Self>,
        release: &ReleaseId,
        parcel: Box<dyn Read + Send>,
    ) -> Result<StorePath, StoreError> {
        let root = self.path_of(release)?;
        let folder = self.options.cache_dir.join(INCOMING);
        let _guard = self.nix_lock.lock().await;
        let unpack = {
            let store = self.clone();
            let root = root.clone();
            let folder = folder.clone();
            move || store.unpack(&root, parcel, &folder)
        };
        let imported =
            async { self.substitute(&root, &blocking(unpack).await?, &folder).await }.await;
        // If the removal fails, the next import cleans up.
        let _ = tokio::task::spawn_blocking(move || atomicfile::remove_tree(&folder)).await;
        imported.and_then(|()| content::migrates(&root, self.options.target))?;
        if self.options.target == Target::System {
            self.keep_import(&root).await?;
        }
        Ok(root)
    }

    fn unpack(
        &self,
        root: &StorePath,
        parcel: Box<dyn Read + Send>,
        to: &Path,
    ) -> Result<Vec<ClosurePath>, StoreError> {
        let _ = atomicfile::remove_tree(to);
        let invalid = |error: std::io::Error| StoreError::InvalidRelease {
            path: root.to_string(),
            problem: error.to_string(),
        };
        let mut reader = Reader::open(parcel).map_err(invalid)?;
        let bytes = total_bytes(&reader.paths);
        self.check_space(to, bytes)?;
        reader.unpack(&self.options.store_dir, root, to).map_err(|error| {
            match error.raw_os_error() {
                Some(_) => StoreError::io("write", to)(error),
                None => invalid(error),
            }
        })?;
        self.check_space(&self.options.store_dir, bytes)?;
        Ok(reader.paths.iter().map(PathInfo::summary).collect())
    }

    async fn substitute(
        &self,
        root: &StorePath,
        received: &[ClosurePath],
        folder: &Path,
    ) -> Result<(), StoreError> {
        let settings = self.settings().await?;
        let absent = self.absent(received).await?;
        check_signers(&settings, root, &absent)?;
        let cache = format!("file://{}", folder.display());
        let caches = [std::slice::from_ref(&cache), &settings.caches].concat();
        let realise = Invocation::store(FETCH_TIMEOUT).args(["--realise", root.as_str()]);
        match self.nix.output(self.with_fetch_options_from(realise, Some(&caches))).await {
            Err(StoreError::Nix { source, .. })
                if source.stderr_contains("ignoring untrusted substituter") =>
            {
                return Err(StoreError::MayNotImport { cache });
            }
            Err(StoreError::Nix { action, source }) => {
                let rejected = self.rejected_paths(&source);
                let cause = self.explain_import_rejection(rejected, received, &settings).await;
                return Err(cause.unwrap_or(StoreError::Nix { action, source }));
            }
            realised => realised?,
        };
        let present =
            received.iter().filter(|entry| !absent.contains(entry)).map(|entry| entry.path.clone());
        let present: Vec<String> = present.collect();
        let copy_signatures = Invocation::nix(LOCAL_TIMEOUT)
            .args(["store", "copy-sigs", "--substituter", &cache])
            .args(&present);
        if !present.is_empty()
            && let Err(error) = self.nix.output(copy_signatures).await
        {
            tracing::warn!(
                "cannot add signatures to store paths that this host has: {}",
                Chain(&error)
            );
        }
        // Uploaded paths are not in any binary cache, so repair damaged ones now, while the
        // parcel's copy is available.
        self.repair(&present, Some(&caches)).await
    }

    /// Explains the paths whose signatures Nix rejected. A parcel omits the paths that a cache has,
    /// so they may come from either.
    async fn explain_import_rejection(
        &self,
        rejected: Vec<StorePath>,
        received: &[ClosurePath],
        settings: &Settings,
    ) -> Option<StoreError> {
        for path in rejected {
            if received.iter().any(|entry| entry.path == path.as_str()) {
                return Some(StoreError::wrong_key(&path, Origin::Upload, settings));
            }
            if let Some(cause) = self.explain_rejection(&path, settings).await {
                return Some(cause);
            }
        }
        None
    }

    async fn export(
        &self,
        release: &ReleaseId,
        extent: Extent,
        to: Box<dyn Write + Send>,
    ) -> Result<(), StoreError> {
        let mut paths = self.nix.closure_info(&self.path_of(release)?).await?;
        if let Extent::Since(base) = extent {
            if let Some(base) = base {
                let in_base = self.paths_of_base(&base).await.unwrap_or_default();
                paths.retain(|info| !in_base.contains(&info.path));
            }
            // Omit the paths that the receiver can fetch from a cache. Nix queries caches only for
            // paths that its store lacks, so run the query against an empty store.
            let empty = self.options.cache_dir.join("empty").display().to_string();
            let mut args = vec!["--store", &empty, "--option", "gc-reserved-space", "0"];
            args.extend(paths.iter().map(|info| info.path.as_str()));
            let (cached, _) = self.cached(&args).await;
            paths.retain(|info| !cached.contains(&info.path));
        }
        self.nix.write_parcel(paths, to, Progress::ignored()).await
    }
}

/// Compares only key names, to fail early with a clear error. Nix verifies the actual signatures.
fn check_signers(
    settings: &Settings,
    root: &StorePath,
    paths: &[&ClosurePath],
) -> Result<(), StoreError> {
    let Some(entry) = paths.iter().find(|entry| !is_trusted(settings, root, entry)) else {
        return Ok(());
    };
    Err(StoreError::NotSigned {
        path: entry.path.clone(),
        origin: Origin::Upload,
        signatures: entry.signed_by.clone(),
        keys: settings.key_names(),
    })
}

fn is_trusted(settings: &Settings, root: &StorePath, entry: &ClosurePath) -> bool {
    let content_addressed = entry.is_content_addressed && entry.path != root.as_str();
    settings.trusts("", &Info { signed_by: entry.signed_by.clone(), content_addressed })
}

fn classify_error(release: &ReleaseId, error: StoreError) -> ResolveSourceError {
    match error.push_advice() {
        Some(next) => ResolveSourceError::Invalid {
            source_name: release.to_string(),
            problem: error.to_string(),
            next: next.into(),
        },
        None => error.into_fault(&format!("import {release}")).into(),
    }
}

#[ports::async_trait]
impl Parcels for Store {
    async fn is_available(&self, release: &ReleaseId, _source: &str) -> bool {
        let Ok(path) = self.inner.path_of(release) else { return false };
        let _guard = self.inner.nix_lock.lock().await;
        let (plan, result) = self.inner.dry_run(&[path.as_str()]).await;
        result.is_ok() && plan.unknown.is_empty()
    }

    async fn missing(
        &self,
        release: &ReleaseId,
        _bases: &[ReleaseId],
        closure: &[ClosurePath],
    ) -> Result<Option<Missing>, ResolveSourceError> {
        if closure.is_empty() {
            return Ok(None);
        }
        let missing = self
            .inner
            .missing(release, closure)
            .await
            .map_err(|error| classify_error(release, error))?;
        Ok(Some(Missing::StorePaths(missing)))
    }

    async fn import(
        &self,
        release: &ReleaseId,
        _bases: &[ReleaseId],
        parcel: Box<dyn Read + Send>,
    ) -> Result<Imported, ResolveSourceError> {
        let path = self
            .inner
            .import(release, parcel)
            .await
            .map_err(|error| classify_error(release, error))?;
        let uploaded = content::release(&path, self.inner.options.target)
            .map_err(|error| classify_error(release, error));
        let release = uploaded.map(|it| Release { source: release.upload_source(), ..it });
        // The parcel omits paths that this store already had, which other hosts may lack.
        Ok(Imported { release, suits_other_hosts: false })
    }

    async fn export(
        &self,
        release: &ReleaseId,
        extent: Extent,
        to: Box<dyn Write + Send>,
    ) -> Result<(), Fault> {
        let exported = self.inner.export(release, extent, to).await;
        exported.map_err(|error| error.into_fault(&format!("export {release}")))
    }
}
