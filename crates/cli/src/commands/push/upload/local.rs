//! The release on this machine: files, or a Nix closure.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use api::{Exit, v1};
use dirstore::LocalRelease;
use model::ReleaseId;
use nixstore::LocalClosure;
use ports::{
    fault::Chain,
    parcels::Base,
    store::{NotARelease, Progress, Target},
};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use crate::{commands::shared::source::is_store_path, failure::Failure, render::ProgressMeter};

pub(super) struct Local {
    pub(super) id: ReleaseId,
    kind: Kind,
    /// Dropped after `kind`, which may keep files in it.
    scratch: TempDir,
}

enum Kind {
    Files(Arc<LocalRelease>),
    Closure(Box<LocalClosure>),
}

impl Local {
    pub(super) async fn open(source: &str, target: Target, nix_key: Option<&Path>) -> Result<Self, Failure> {
        let scratch = TempDir::with_prefix("deployinator-").map_err(scratch_failure)?;
        if is_store_path(Path::new(source)) {
            let closure = LocalClosure::open(source, nix_key, scratch.path()).await.map_err(|fault| {
                let next = "build the path on this machine, and pass a key from `nix-store --generate-binary-cache-key`";
                Failure::new(Exit::Rejected, Chain(&fault).to_string(), Some(next))
            })?;
            return Ok(Self { id: closure.id(), kind: Kind::Closure(closure.into()), scratch });
        }
        let (path, dir, progress) = (PathBuf::from(source), scratch.path().to_owned(), meter("read"));
        let release =
            blocking(move || LocalRelease::open(&path, target, &dir, |so_far| progress.report(so_far)))
                .await?;
        Ok(Self { id: release.id(), kind: Kind::Files(release.into()), scratch })
    }

    /// Maps the store path of each index member on this machine to its name. Other members may be in a cache.
    pub(super) fn members(&self) -> Result<BTreeMap<String, String>, Failure> {
        let Kind::Closure(closure) = &self.kind else { return Ok(BTreeMap::new()) };
        let index = closure.index().map_err(|fault| {
            Failure::new(
                Exit::Rejected,
                Chain(&fault).to_string(),
                Some("create it with `deployinator system pack NAME=PATH`"),
            )
        })?;
        let members = index.unwrap_or_default().systems.into_iter().map(|(name, member)| (member.path, name));
        Ok(members.filter(|(path, _)| Path::new(path).exists()).collect())
    }

    pub(super) fn closure(&self) -> Vec<v1::ClosurePath> {
        let Kind::Closure(closure) = &self.kind else { return Vec::new() };
        let paths = closure.paths().into_iter();
        paths
            .map(|one| v1::ClosurePath {
                path: one.path,
                signed_by: one.signed_by,
                content_addressed: one.is_content_addressed,
            })
            .collect()
    }

    /// Packs the parts that the plan requests into a temporary file. Also returns a summary such as "14 of 3668 files".
    pub(super) async fn pack(&self, plan: &v1::PlanUploadResponse) -> Result<(File, String), Failure> {
        let parcel = tempfile::tempfile_in(&self.scratch).map_err(scratch_failure)?;
        let (to, progress) = (parcel.try_clone().map_err(scratch_failure)?, meter("packed"));
        let parts = match &self.kind {
            Kind::Closure(closure) => {
                let written = closure.write_parcel(&plan.store_paths, Box::new(to), progress).await;
                written.map_err(|fault| failure(fault.into()))?;
                format!("{} of {} store paths", plan.store_paths.len(), closure.paths().len())
            }
            Kind::Files(release) => {
                let base =
                    plan.base.parse().ok().map(|release| Base { release, hashes: plan.base_hashes.clone() });
                let (files, release) = (release.files(), release.clone());
                let write = move || release.write_parcel(base.as_ref(), to, |so_far| progress.report(so_far));
                format!("{} of {files} files", blocking(write).await?)
            }
        };
        Ok((parcel, parts))
    }
}

fn meter(verb: &'static str) -> Progress {
    let meter = Mutex::new(ProgressMeter::begin());
    Progress::new(move |so_far| meter.lock().unwrap_or_else(PoisonError::into_inner).show(verb, so_far))
}

/// Runs work on a blocking thread, so that the runtime's only thread can answer the agent's keepalives.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, NotARelease> + Send + 'static,
) -> Result<T, Failure> {
    spawn_blocking(work)
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
        .map_err(failure)
}

fn failure(error: NotARelease) -> Failure {
    match error {
        NotARelease::Invalid { source_name, problem, next } => {
            Failure::new(Exit::Rejected, format!("push {source_name}: {problem}"), Some(&next))
        }
        NotARelease::Fault(fault) => {
            let next =
                "nothing was pushed: check that you can read the release, and that TMPDIR has free space";
            Failure::new(Exit::Rejected, Chain(&fault).to_string(), Some(next))
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn scratch_failure(error: io::Error) -> Failure {
    Failure::new(
        Exit::Rejected,
        format!("push: cannot use a temporary file: {error}"),
        Some("set TMPDIR to a writable directory"),
    )
}
