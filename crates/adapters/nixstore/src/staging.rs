//! Staging, verification and garbage collection.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use model::{Release, ReleaseId, StageProgress};
use ports::{format::format_bytes, store::Progress};

use crate::{
    Inner, LOCAL_TIMEOUT, Options,
    command::{CommandError, Invocation},
    content,
    error::StoreError,
    info::Plan,
    path::StorePath,
    progress::{LogLine, ProgressTracker},
};

/// A backstop for fetching a closure. The caller's timeout and Nix's stall detection normally apply
/// first.
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Timeout for querying all caches about a closure.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for finding or deleting dead paths.
const GC_TIMEOUT: Duration = Duration::from_secs(900);

impl Inner {
    pub(crate) async fn stage(
        &self,
        release: &Release,
        progress: &Progress,
    ) -> Result<(), StoreError> {
        let path =
            StorePath::of(&self.options.store_dir, &release.id).map_err(StoreError::NotAPath)?;
        // The user signed the source, but an agent supplied the id, so check that they match.
        if release.source.rsplit('/').next() != Some(release.id.as_str()) {
            return Err(StoreError::NotAPath(format!("is not the path of {}", release.id)));
        }
        let _guard = self.nix_lock.lock().await;
        // In a joint push, another service may have just staged the release.
        if !self.roots.staged()?.contains(&release.id) || self.verify(&release.id).await.is_err() {
            self.fetch_and_repair(&release.id, &path, progress).await?;
        }
        let migrates = content::migrates(&path, self.options.target)?;
        if migrates != release.migrates {
            return Err(StoreError::MigrationMismatch { path: path.as_str().to_owned(), migrates });
        }
        self.roots.mark_staged(&release.id)
    }

    async fn fetch_and_repair(
        &self,
        id: &ReleaseId,
        path: &StorePath,
        progress: &Progress,
    ) -> Result<(), StoreError> {
        let plan = self.plan(path).await?;
        if !plan.fetched.is_empty() {
            self.check_space(&self.options.store_dir, plan.unpacked_bytes)?;
        }
        if let Err(error) = self.fetch(id, path, &plan, progress).await {
            return Err(self.diagnose(path, &plan, error).await);
        }
        // Nix verified the paths that it just fetched. Paths that were already present may have
        // been damaged.
        let fetched: BTreeSet<&str> = plan.fetched.iter().map(String::as_str).collect();
        let closure = self.closure(std::slice::from_ref(path)).await?;
        let old: Vec<String> =
            closure.into_iter().filter(|path| !fetched.contains(path.as_str())).collect();
        self.repair(&old, None).await
    }

    /// Runs `nix-store --realise --dry-run` with these arguments. It may print a plan even if it
    /// fails.
    pub(crate) async fn dry_run(&self, args: &[&str]) -> (Plan, Result<String, StoreError>) {
        let invocation =
            Invocation::store(DRY_RUN_TIMEOUT).args(["--realise", "--dry-run"]).args(args);
        let mut stderr = Vec::new();
        let result = self.nix.run(
            self.with_fetch_options(invocation).option("stalled-download-timeout", "10"),
            |line| {
                stderr.push(line.to_owned());
                Some(line.to_owned())
            },
        );
        let result = result.await;
        (Plan::read(&stderr), result)
    }

    /// Lists the paths to fetch.
    async fn plan(&self, path: &StorePath) -> Result<Plan, StoreError> {
        let (plan, result) = self.dry_run(&[path.as_str()]).await;
        match (plan.unknown.first(), result) {
            (Some(missing), _) => {
                let missing =
                    StorePath::parse(&self.options.store_dir, missing).unwrap_or(path.clone());
                let settings = self.settings().await?;
                match self.find(&missing, &settings).await {
                    // The path may have been published since the dry run. The fetch will report any
                    // remaining problem.
                    Ok(_) => Ok(plan),
                    Err(error) => Err(error),
                }
            }
            (None, Err(error)) => Err(self.diagnose(path, &plan, error).await),
            (None, Ok(_)) => Ok(plan),
        }
    }

    pub(crate) fn check_space(&self, dir: &Path, bytes: u64) -> Result<(), StoreError> {
        let store = dir.ancestors().find(|dir| dir.exists()).unwrap_or(dir);
        let disk = rustix::fs::statvfs(store)
            .map_err(|error| StoreError::io("check the free space of", store)(error.into()))?;
        let free = atomicfile::free_bytes(&disk);
        let needed = bytes.saturating_add(self.options.reserve_bytes);
        if needed <= free {
            return Ok(());
        }
        let needed = format_bytes(needed);
        let free = format_bytes(free);
        Err(StoreError::no_space(dir, format!("needs {needed} of free space, {free} is left")))
    }

    /// Fetches the closure and adds its GC root in one command, so that no garbage collection can
    /// run in between. Retries once after a Nix crash or database error.
    async fn fetch(
        &self,
        id: &ReleaseId,
        path: &StorePath,
        plan: &Plan,
        progress: &Progress,
    ) -> Result<(), StoreError> {
        let link = self.roots.link(id);
        let caches = self.reachable_caches(plan).await?;
        for is_last_attempt in [false, true] {
            let mut tracker = ProgressTracker::new(plan.fetched.len() as u64, plan.unpacked_bytes);
            progress.report(tracker.current());
            let invocation = Invocation::store(FETCH_TIMEOUT)
                .args(["--realise", path.as_str(), "--add-root"])
                .args([&link]);
            let invocation = self
                .with_fetch_options_from(invocation, caches.as_deref())
                .args(["--log-format", "internal-json"]);
            let result = self.nix.run(invocation, |line| match tracker.parse_line(line) {
                LogLine::Text(text) => Some(text),
                LogLine::Progress(current) => {
                    progress.report(current);
                    None
                }
                LogLine::Ignored => None,
            });
            match result.await {
                Err(StoreError::Nix { source, .. })
                    if !is_last_attempt && is_crash_or_database_error(&source) =>
                {
                    tracing::warn!(%path, why = %source, "Nix crashed or had a database error; retrying");
                }
                Err(error) => return Err(error),
                Ok(_) => {
                    // Report completion explicitly, because another process may have fetched some
                    // of the paths.
                    let StageProgress { paths, bytes, .. } = tracker.current();
                    progress.report(StageProgress {
                        paths_done: paths,
                        paths,
                        bytes_done: bytes,
                        bytes,
                    });
                    return Ok(());
                }
            }
        }
        unreachable!("the last try returns")
    }

    /// The caches that responded in the dry run, so that the fetch does not wait for the others
    /// again. `None` means all.
    async fn reachable_caches(&self, plan: &Plan) -> Result<Option<Vec<String>>, StoreError> {
        if plan.unreachable.is_empty() || plan.fetched.is_empty() {
            return Ok(None);
        }
        let caches = plan.reachable_caches(&self.settings().await?.caches);
        Ok(Some(caches).filter(|caches| !caches.is_empty()))
    }

    /// Adds the options for commands that may contact a cache.
    pub(crate) fn with_fetch_options(&self, invocation: Invocation) -> Invocation {
        // Do not cache misses, because a push often follows right after publishing.
        let invocation = self.with_caches(invocation).option("narinfo-cache-negative-ttl", "0");
        // Do not cache hits either, or a signature that was added since would be missed for 30
        // days.
        let invocation = invocation.option("narinfo-cache-positive-ttl", "0");
        let invocation =
            invocation.option("connect-timeout", "5").option("stalled-download-timeout", "20");
        // Without `fallback`, one unreachable cache aborts the search. It also allows local builds,
        // which `max-jobs = 0` prevents.
        invocation
            .option("download-attempts", "2")
            .option("fallback", "true")
            .option("max-jobs", "0")
    }

    /// Like [`Self::with_fetch_options`], with `caches` instead of the configured ones if they are
    /// given.
    pub(crate) fn with_fetch_options_from(
        &self,
        invocation: Invocation,
        caches: Option<&[String]>,
    ) -> Invocation {
        match caches {
            Some(caches) => {
                self.with_fetch_options(invocation).option("substituters", caches.join(" "))
            }
            None => self.with_fetch_options(invocation),
        }
    }

    /// Diagnoses a failed fetch by querying the caches. Falls back to Nix's own error.
    async fn diagnose(&self, path: &StorePath, plan: &Plan, error: StoreError) -> StoreError {
        let StoreError::Nix { source, .. } = &error else { return error };
        if source.stderr().iter().any(|line| line.contains("No space left on device")) {
            return StoreError::no_space(
                &self.options.store_dir,
                "ran out of space during the fetch".into(),
            );
        }
        if let Some(stderr) = source.stderr().iter().find(|line| self.is_override_ignored(line)) {
            return StoreError::NotATrustedUser { message: stderr.clone() };
        }
        let Ok(settings) = self.settings().await else { return error };
        for rejected in self.rejected_paths(source) {
            if let Some(cause) = self.explain_rejection(&rejected, &settings).await {
                return cause;
            }
        }
        // Query the path that Nix complained about, or else the release's own path.
        let stderr = source.stderr();
        let mentioned = plan
            .fetched
            .iter()
            .find(|fetched| stderr.iter().any(|line| line.contains(fetched.as_str())));
        let suspect = plan.unknown.first().or(mentioned);
        let suspect = suspect.and_then(|text| StorePath::parse(&self.options.store_dir, text).ok());
        match self.find(suspect.as_ref().unwrap_or(path), &settings).await {
            // Prefer the download error, because newer Nix versions finish with a less specific
            // one.
            Ok(_) if let Some(why) = stderr.iter().rev().find_map(|line| download_error(line)) => {
                StoreError::DownloadInterrupted {
                    path: path.as_str().to_owned(),
                    why: why.to_owned(),
                }
            }
            Ok(_) if !plan.unknown.is_empty() => StoreError::CachedMiss {
                path: suspect.as_ref().unwrap_or(path).as_str().to_owned(),
            },
            Ok(_) => error,
            Err(cause) => cause,
        }
    }

    /// Whether `line` says that the daemon ignored the agent's caches or keys. The same warning for
    /// other settings is harmless.
    fn is_override_ignored(&self, line: &str) -> bool {
        let restricted =
            |setting: &str| line.contains("not a trusted user") && line.contains(setting);
        let Options { substituters, trusted_public_keys, .. } = &self.options;
        let ignores_caches =
            restricted("'substituters'") || line.contains("ignoring untrusted substituter");
        let ignores_keys = restricted("'trusted-public-keys'");
        (substituters.is_some() && ignores_caches)
            || (trusted_public_keys.is_some() && ignores_keys)
    }

    /// The given paths and their transitive dependencies.
    pub(crate) async fn closure(&self, paths: &[StorePath]) -> Result<Vec<String>, StoreError> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let paths = paths.iter().map(StorePath::as_str);
        let stdout = self
            .nix
            .output(Invocation::store(LOCAL_TIMEOUT).args(["--query", "--requisites"]).args(paths))
            .await?;
        Ok(stdout.lines().map(str::to_owned).collect())
    }

    pub(crate) async fn verify(&self, id: &ReleaseId) -> Result<PathBuf, StoreError> {
        let path = StorePath::of(&self.options.store_dir, id).map_err(StoreError::NotAPath)?;
        if !self.roots.has(id)? {
            return Err(StoreError::NotStaged(path.as_str().to_owned()));
        }
        let damage_error =
            |why: String| StoreError::Damaged { path: path.as_str().to_owned(), why };
        let verified = match self.closure(std::slice::from_ref(&path)).await {
            Ok(closure) => match self.damaged(&closure).await?.first() {
                None => Ok(path.to_path()),
                Some(damaged) if damaged == path.as_str() => {
                    Err(damage_error("it was changed after it was staged".into()))
                }
                Some(damaged) => Err(damage_error(format!("its dependency {damaged} was changed"))),
            },
            Err(StoreError::Nix { source: CommandError::Exited { stderr, .. }, .. })
                if stderr.iter().any(|line| line.contains("is not valid")) =>
            {
                Err(damage_error("it is missing from the Nix store".into()))
            }
            Err(error) => Err(error),
        };
        match &verified {
            Ok(_) => self.roots.mark_intact(id),
            Err(StoreError::Damaged { .. }) => self.roots.mark_damaged(id),
            Err(_) => (),
        }
        verified
    }

    /// Removes the releases that `select` chooses from the staged ones, and returns them.
    pub(crate) async fn remove_selected(
        &self,
        select: impl FnOnce(&[ReleaseId]) -> Vec<ReleaseId>,
    ) -> Result<Vec<ReleaseId>, StoreError> {
        let _guard = self.nix_lock.lock().await;
        let order = self.roots.order()?;
        let removed = select(&order);
        if removed.is_empty() {
            return Ok(removed);
        }
        let remaining: Vec<ReleaseId> =
            order.into_iter().filter(|id| !removed.contains(id)).collect();
        let freed = self.exclusive_paths(&removed, &remaining).await;
        for id in &removed {
            self.roots.remove(id)?;
        }
        // Deletion is best-effort. The roots are gone, so Nix's next garbage collection frees any
        // leftovers.
        match freed {
            Ok(paths) => {
                if let Err(failure) = self.delete(&paths).await {
                    let error = ports::fault::Chain(&failure).to_string();
                    tracing::warn!(%error, "failed to delete old store paths; leaving them to nix-collect-garbage");
                }
            }
            Err(failure) => {
                let error = ports::fault::Chain(&failure).to_string();
                tracing::warn!(%error, "failed to delete old store paths; leaving them to nix-collect-garbage");
            }
        }
        Ok(removed)
    }

    /// The releases to remove. Members of an index do not count towards the limit, and are removed
    /// with their index.
    pub(crate) fn surplus(
        &self,
        order: &[ReleaseId],
        keep: &BTreeSet<ReleaseId>,
    ) -> Vec<ReleaseId> {
        let members_without = |removed: &[ReleaseId]| -> BTreeSet<ReleaseId> {
            let remaining = order.iter().chain(keep).filter(|id| !removed.contains(id));
            remaining.flat_map(|id| self.members(id)).collect()
        };
        let members = members_without(&[]);
        let kept_members = keep.iter().flat_map(|id| self.members(id));
        let waiting =
            self.imports.in_grace_period(&kept_members.chain(keep.iter().cloned()).collect());
        let counted = order.iter().filter(|id| !members.contains(id) && !waiting.contains(id));
        let count = counted.clone().count().saturating_sub(self.options.keep_releases);
        let mut removed: Vec<ReleaseId> =
            counted.filter(|id| !keep.contains(id)).take(count).cloned().collect();
        let orphans = &(&members - &members_without(&removed)) - &(keep | &waiting);
        removed.extend(orphans.into_iter().filter(|id| order.contains(id)));
        removed
    }

    /// The paths in the closure of `removed` but not in that of `remaining`.
    async fn exclusive_paths(
        &self,
        removed: &[ReleaseId],
        remaining: &[ReleaseId],
    ) -> Result<BTreeSet<String>, StoreError> {
        let mut exclusive = self.closure_of(removed).await?;
        for needed in self.closure_of(remaining).await? {
            exclusive.remove(&needed);
        }
        Ok(exclusive)
    }

    pub(crate) async fn closure_of(
        &self,
        ids: &[ReleaseId],
    ) -> Result<BTreeSet<String>, StoreError> {
        let paths = ids.iter().filter(|id| self.roots.link(id).exists());
        let paths: Vec<StorePath> =
            paths.filter_map(|id| StorePath::of(&self.options.store_dir, id).ok()).collect();
        Ok(self.closure(&paths).await?.into_iter().collect())
    }

    /// Deletes only the dead `paths`. A profile, another service or a running process may still use
    /// the others.
    async fn delete(&self, paths: &BTreeSet<String>) -> Result<(), StoreError> {
        let dead =
            self.nix.output(Invocation::store(GC_TIMEOUT).args(["--gc", "--print-dead"])).await?;
        let dead: Vec<&str> = dead.lines().filter(|path| paths.contains(*path)).collect();
        if dead.is_empty() {
            return Ok(());
        }
        tracing::info!(paths = dead.len(), "deleting store paths that only old releases needed");
        self.nix.output(Invocation::store(GC_TIMEOUT).args(["--delete"]).args(dead)).await.map(drop)
    }
}

/// Whether Nix aborted or hit a database error, as happens when two processes initialize the
/// database at once.
fn is_crash_or_database_error(error: &CommandError) -> bool {
    let CommandError::Exited { status, stderr } = error else { return false };
    status.contains("signal: 6")
        || stderr.iter().any(|line| line.contains("SQLite") || line.contains("database is busy"))
}

/// Extracts the download error from a line of stderr.
fn download_error(line: &str) -> Option<&str> {
    line.find("unable to download").map(|at| &line[at..])
}

#[cfg(test)]
mod tests;
