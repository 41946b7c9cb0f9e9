//! Imports parcels into a host's Nix store, and exports them from it.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Write},
    path::Path,
    sync::Arc,
};

use model::{Release, ReleaseId};
use ports::{
    Fault, Parcels,
    fault::Chain,
    parcels::{ClosurePath, Extent, Imported, Missing},
    store::{NotARelease, Progress, Target},
};

use super::{
    blocking,
    format::{PathInfo, Reader, total_bytes},
};
use crate::{
    Inner, LOCAL, Store,
    caches::unreadable,
    command::Ask,
    content,
    info::{Info, Settings, path_infos},
    path::StorePath,
    staging::FETCH,
    trouble::Trouble,
};

/// The temporary cache. Its name is fixed, so that a daemon's `trusted-substituters` can list it.
const INCOMING: &str = "incoming";

impl Inner {
    pub(crate) fn path_of(&self, release: &ReleaseId) -> Result<StorePath, Trouble> {
        StorePath::of(&self.options.store_dir, release).map_err(Trouble::NotAPath)
    }

    /// The paths that are not in this host's store.
    async fn absent<'a>(&self, paths: &'a [ClosurePath]) -> Result<Vec<&'a ClosurePath>, Trouble> {
        let mut ask = Ask::store(LOCAL).args(["--check-validity", "--print-invalid"]);
        for one in paths {
            ask = ask.args([StorePath::parse(&self.options.store_dir, &one.path)
                .map_err(Trouble::NotAPath)?
                .as_str()]);
        }
        let printed = self.nix.answer(ask).await?;
        let absent: BTreeSet<&str> = printed.lines().collect();
        Ok(paths.iter().filter(|one| absent.contains(one.path.as_str())).collect())
    }

    /// The paths that Nix would fetch for these arguments, and the URLs that failed to download.
    async fn cached(&self, args: &[&str]) -> (BTreeSet<String>, Vec<String>) {
        let _turn = self.turn.lock().await;
        let (plan, _) = self.dry_run(args).await;
        (plan.fetched.into_iter().collect(), plan.silent)
    }

    async fn missing(&self, release: &ReleaseId, closure: &[ClosurePath]) -> Result<Vec<String>, Trouble> {
        let (settings, root) = (self.settings().await?, self.path_of(release)?);
        let mut missing = self.absent(closure).await?;
        let present =
            closure.iter().filter(|one| !missing.contains(one) && is_trusted(&settings, &root, one));
        let unsigned = self.unsigned_here(&settings, present.map(|one| one.path.as_str()).collect()).await?;
        let (cached, silent) =
            self.cached(&missing.iter().map(|one| one.path.as_str()).collect::<Vec<_>>()).await;
        missing.retain(|one| !cached.contains(&one.path));
        if let Err(not_signed) = check_signers(&settings, &root, &missing) {
            // The signed copy may be in a cache that is down.
            let outage = if silent.is_empty() { None } else { self.find(&root, &settings).await.err() };
            return Err(outage.unwrap_or(not_signed));
        }
        Ok(missing.into_iter().map(|one| one.path.clone()).chain(unsigned).collect())
    }

    /// The valid `paths` whose local copy has no trusted signature. Other hosts would reject that copy.
    async fn unsigned_here(&self, settings: &Settings, paths: Vec<&str>) -> Result<Vec<String>, Trouble> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let json = self.nix.path_info(LOCAL, |ask| ask.args(["--offline"]).args(&paths)).await?;
        let infos = path_infos(&json).map_err(|why| unreadable("read the signatures", why))?;
        let is_signed = |info: Info| settings.trusts("", &Info { content_addressed: false, ..info });
        Ok(infos
            .into_iter()
            .filter_map(|(path, info)| (!info.is_some_and(is_signed)).then_some(path))
            .collect())
    }

    async fn import(
        self: &Arc<Self>,
        release: &ReleaseId,
        parcel: Box<dyn Read + Send>,
    ) -> Result<StorePath, Trouble> {
        let (root, folder) = (self.path_of(release)?, self.options.cache_dir.join(INCOMING));
        let _turn = self.turn.lock().await;
        let unpack = {
            let (store, root, folder) = (self.clone(), root.clone(), folder.clone());
            move || store.unpack(&root, parcel, &folder)
        };
        let imported = async { self.substitute(&root, &blocking(unpack).await?, &folder).await }.await;
        // The next import removes anything that is left.
        let _ = tokio::fs::remove_dir_all(&folder).await;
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
    ) -> Result<Vec<ClosurePath>, Trouble> {
        let _ = fs::remove_dir_all(to);
        let unfit =
            |error: std::io::Error| Trouble::Unfit { path: root.to_string(), problem: error.to_string() };
        let mut reader = Reader::open(parcel).map_err(unfit)?;
        let bytes = total_bytes(&reader.paths);
        self.check_space(to, bytes)?;
        reader.unpack(&self.options.store_dir, root, to).map_err(|error| match error.raw_os_error() {
            Some(_) => Trouble::io("write", to)(error),
            None => unfit(error),
        })?;
        self.check_space(&self.options.store_dir, bytes)?;
        Ok(reader.paths.iter().map(PathInfo::summary).collect())
    }

    async fn substitute(
        &self,
        root: &StorePath,
        received: &[ClosurePath],
        folder: &Path,
    ) -> Result<(), Trouble> {
        let (settings, absent) = (self.settings().await?, self.absent(received).await?);
        check_signers(&settings, root, &absent)?;
        let cache = format!("file://{}", folder.display());
        let caches = [std::slice::from_ref(&cache), &settings.caches].concat();
        let realise = Ask::store(FETCH).args(["--realise", root.as_str()]);
        match self.nix.answer(self.fetching_from(realise, Some(&caches))).await {
            Err(Trouble::Nix { source, .. }) if source.says("ignoring untrusted substituter") => {
                return Err(Trouble::MayNotImport { cache });
            }
            Err(Trouble::Nix { source, .. }) if source.says("not signed by any of the keys") => {
                let signatures = vec!["a different key with the same name as a trusted key".to_owned()];
                return Err(Trouble::NotSigned {
                    path: root.to_string(),
                    signatures,
                    keys: settings.key_names(),
                });
            }
            realised => realised?,
        };
        let present = received.iter().filter(|one| !absent.contains(one)).map(|one| one.path.clone());
        let present: Vec<String> = present.collect();
        let copy_signatures =
            Ask::nix(LOCAL).args(["store", "copy-sigs", "--substituter", &cache]).args(&present);
        if !present.is_empty()
            && let Err(trouble) = self.nix.answer(copy_signatures).await
        {
            tracing::warn!("cannot add signatures to store paths that this host has: {}", Chain(&trouble));
        }
        // An uploaded path is in no cache, so a parcel is the only way to repair it.
        self.mend(&present, Some(&caches)).await
    }

    async fn export(
        &self,
        release: &ReleaseId,
        extent: Extent,
        to: Box<dyn Write + Send>,
    ) -> Result<(), Trouble> {
        let mut paths = self.nix.closure_info(&self.path_of(release)?).await?;
        if let Extent::Since(base) = extent {
            if let Some(base) = base {
                let in_base = self.paths_of_base(&base).await.unwrap_or_default();
                paths.retain(|info| !in_base.contains(&info.path));
            }
            // Nix queries caches only for paths that the store lacks, so use an empty store.
            let empty = self.options.cache_dir.join("empty").display().to_string();
            let mut args = vec!["--store", &empty, "--option", "gc-reserved-space", "0"];
            args.extend(paths.iter().map(|info| info.path.as_str()));
            let (cached, _) = self.cached(&args).await;
            paths.retain(|info| !cached.contains(&info.path));
        }
        self.nix.write_parcel(paths, to, Progress::ignored()).await
    }
}

/// Compares the names of keys, for an early and clear error. Nix verifies the signatures themselves.
fn check_signers(settings: &Settings, root: &StorePath, paths: &[&ClosurePath]) -> Result<(), Trouble> {
    let Some(one) = paths.iter().find(|one| !is_trusted(settings, root, one)) else { return Ok(()) };
    Err(Trouble::NotSigned {
        path: one.path.clone(),
        signatures: one.signed_by.clone(),
        keys: settings.key_names(),
    })
}

fn is_trusted(settings: &Settings, root: &StorePath, one: &ClosurePath) -> bool {
    let content_addressed = one.is_content_addressed && one.path != root.as_str();
    settings.trusts("", &Info { signed_by: one.signed_by.clone(), content_addressed })
}

fn refusal(release: &ReleaseId, trouble: Trouble) -> NotARelease {
    let next = match trouble {
        Trouble::NotSigned { .. } => {
            Some("push again with `--nix-key FILE`, where FILE has the secret key of a trusted key")
        }
        _ => trouble.next_of_push(),
    };
    match next {
        Some(next) => NotARelease::Invalid {
            source_name: release.to_string(),
            problem: trouble.to_string(),
            next: next.into(),
        },
        None => trouble.into_fault(&format!("import {release}")).into(),
    }
}

#[ports::async_trait]
impl Parcels for Store {
    async fn is_available(&self, release: &ReleaseId, _source: &str) -> bool {
        let Ok(path) = self.inner.path_of(release) else { return false };
        let _turn = self.inner.turn.lock().await;
        let (plan, ran) = self.inner.dry_run(&[path.as_str()]).await;
        ran.is_ok() && plan.unknown.is_empty()
    }

    async fn missing(
        &self,
        release: &ReleaseId,
        _bases: &[ReleaseId],
        closure: &[ClosurePath],
    ) -> Result<Option<Missing>, NotARelease> {
        if closure.is_empty() {
            return Ok(None);
        }
        let missing =
            self.inner.missing(release, closure).await.map_err(|trouble| refusal(release, trouble))?;
        Ok(Some(Missing::StorePaths(missing)))
    }

    async fn import(
        &self,
        release: &ReleaseId,
        _bases: &[ReleaseId],
        parcel: Box<dyn Read + Send>,
    ) -> Result<Imported, NotARelease> {
        let path = self.inner.import(release, parcel).await.map_err(|trouble| refusal(release, trouble))?;
        let uploaded =
            content::release(&path, self.inner.options.target).map_err(|trouble| refusal(release, trouble));
        let release = uploaded.map(|it| Release { source: release.upload_source(), ..it });
        // This store may have paths that other hosts lack.
        Ok(Imported { release, suits_other_hosts: false })
    }

    async fn export(
        &self,
        release: &ReleaseId,
        extent: Extent,
        to: Box<dyn Write + Send>,
    ) -> Result<(), Fault> {
        let exported = self.inner.export(release, extent, to).await;
        exported.map_err(|trouble| trouble.into_fault(&format!("export {release}")))
    }
}
