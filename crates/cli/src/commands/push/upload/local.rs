//! The release on this machine: files, or a Nix closure.

use std::{
    collections::BTreeMap,
    fs::{File, Metadata},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use api::v1;
use dirstore::{ImageOptions, LocalRelease};
use model::ReleaseId;
use nixstore::LocalClosure;
use ports::{
    fault::Chain,
    parcels::Base,
    store::{Progress, ResolveSourceError, Target},
};

use crate::{
    commands::shared::{
        folder::{self, Folder, HOW_TO_EXCLUDE},
        scratch::{Scratch, blocking},
    },
    failure::Failure,
    render::{self, ProgressMeter},
};

/// The name of an unpacked archive in the scratch directory.
const UNPACKED: &str = "release";

pub(in crate::commands::push) struct Local {
    pub(super) id: ReleaseId,
    kind: Kind,
    /// Dropped after `kind`, which may keep files in it. `None` if nothing is unpacked, as for a
    /// directory.
    scratch: Option<Scratch>,
}

enum Kind {
    Files(Arc<LocalRelease>),
    Closure(Box<LocalClosure>),
    /// A whole release, as another fleet has packed it.
    Packed(File),
}

impl Local {
    pub(super) async fn from_folder(folder: Arc<Folder>, target: Target) -> Result<Self, Failure> {
        let progress = meter("read");
        let read = move || {
            let include = |path: &Path, metadata: &Metadata| folder.includes(path, metadata);
            LocalRelease::from_directory(folder.root(), &include, target, |update| {
                progress.report(update);
            })
        };
        let release = blocking(read).await.map_err(|mut error| {
            if let ResolveSourceError::Invalid { next, .. } = &mut error {
                *next = format!("{next}; {HOW_TO_EXCLUDE}");
            }
            failure(error)
        })?;
        Ok(Self { id: release.id(), kind: Kind::Files(release.into()), scratch: None })
    }

    pub(super) async fn from_store_path(
        path: &str,
        nix_key: Option<&Path>,
    ) -> Result<Self, Failure> {
        let scratch = Scratch::new().map_err(scratch_failure)?;
        let closure = LocalClosure::open(path, nix_key, scratch.path()).await.map_err(|fault| {
            let next =
                "build the path on this machine, and pass a key from `nix-store --generate-binary-cache-key`";
            Failure::rejected(Chain(&fault).to_string(), next)
        })?;
        Ok(Self { id: closure.id(), kind: Kind::Closure(closure.into()), scratch: Some(scratch) })
    }

    /// Opens an archive or an executable.
    pub(super) async fn open(source: &str, target: Target) -> Result<Self, Failure> {
        let scratch = Scratch::new().map_err(scratch_failure)?;
        Self::unpack(source, source.into(), target, ImageOptions::default(), scratch).await
    }

    /// Opens the file or OCI layout at `path`, which messages call `source`.
    pub(super) async fn unpack(
        source: &str,
        path: PathBuf,
        target: Target,
        image: ImageOptions,
        scratch: Scratch,
    ) -> Result<Self, Failure> {
        let root = scratch.path().join(UNPACKED);
        let progress = meter("read");
        let read = move || match path.is_dir() {
            true => {
                LocalRelease::from_layout(&path, &root, &image, |update| progress.report(update))
            }
            false => LocalRelease::from_file(&path, &root, target, &image, |update| {
                progress.report(update);
            }),
        };
        let release = blocking(read).await.map_err(|mut error| {
            if let ResolveSourceError::Invalid { source_name, .. } = &mut error {
                source.clone_into(source_name);
            }
            failure(error)
        })?;
        Ok(Self { id: release.id(), kind: Kind::Files(release.into()), scratch: Some(scratch) })
    }

    pub(in crate::commands::push) fn packed(id: ReleaseId, parcel: File) -> Self {
        Self { id, kind: Kind::Packed(parcel), scratch: None }
    }

    /// The commit in an image's label.
    pub(in crate::commands::push) fn revision(&self) -> Option<&str> {
        if let Kind::Files(release) = &self.kind { release.revision() } else { None }
    }

    pub(super) fn is_packed(&self) -> bool {
        matches!(self.kind, Kind::Packed(_))
    }

    /// The directory into which an archive was unpacked.
    pub(in crate::commands::push) fn unpacked(&self) -> Option<PathBuf> {
        let Kind::Files(_) = self.kind else { return None };
        Some(self.scratch.as_ref()?.path().join(UNPACKED))
    }

    /// Warns if the hosts have this release with other permissions.
    pub(super) fn warn_of_modes(&self, plan: &v1::PlanUploadResponse) {
        if let Kind::Files(release) = &self.kind
            && let Some(paths) = folder::join_paths(release.mode_mismatches(&plan.modes))
        {
            render::warn(&format!(
                "the hosts already have this release, and keep their permissions for {paths}. Permissions are not part \
                 of the release id: to apply yours, also add or change a file, and push again"
            ));
        }
    }

    /// For an index of systems, maps each member's store path to its name. Omits members that are
    /// not on this machine, which the hosts may get from a binary cache.
    pub(super) fn members(&self) -> Result<BTreeMap<String, String>, Failure> {
        let Kind::Closure(closure) = &self.kind else { return Ok(BTreeMap::new()) };
        let index = closure.index().map_err(|fault| {
            Failure::rejected(
                Chain(&fault).to_string(),
                "create it with `deployinator system pack NAME=PATH`",
            )
        })?;
        let members =
            index.unwrap_or_default().systems.into_iter().map(|(name, member)| (member.path, name));
        Ok(members.filter(|(path, _)| Path::new(path).exists()).collect())
    }

    pub(super) fn closure(&self) -> Vec<v1::ClosurePath> {
        let Kind::Closure(closure) = &self.kind else { return Vec::new() };
        let paths = closure.paths().into_iter();
        paths
            .map(|entry| v1::ClosurePath {
                path: entry.path,
                signed_by: entry.signed_by,
                content_addressed: entry.is_content_addressed,
            })
            .collect()
    }

    /// Packs the parts that the plan requests into a temporary file. Also returns a summary such as
    /// "14 of 3668 files".
    pub(super) async fn pack(
        &self,
        plan: &v1::PlanUploadResponse,
    ) -> Result<(File, String), Failure> {
        let parcel = tempfile::tempfile().map_err(scratch_failure)?;
        let to = parcel.try_clone().map_err(scratch_failure)?;
        let progress = meter("packed");
        let parts = match &self.kind {
            Kind::Packed(whole) => {
                return Ok((whole.try_clone().map_err(scratch_failure)?, "the release".into()));
            }
            Kind::Closure(closure) => {
                let written = closure.write_parcel(&plan.store_paths, Box::new(to), progress).await;
                written.map_err(|fault| failure(fault.into()))?;
                format!("{} of {} store paths", plan.store_paths.len(), closure.paths().len())
            }
            Kind::Files(release) => {
                let base = plan
                    .base
                    .parse()
                    .ok()
                    .map(|release| Base { release, hashes: plan.base_hashes.clone() });
                let files = release.files();
                let release = release.clone();
                let noun = if self.id.is_image() { "layers" } else { "files" };
                let write = move || {
                    release.write_parcel(base.as_ref(), to, |update| progress.report(update))
                };
                format!("{} of {files} {noun}", blocking(write).await.map_err(failure)?)
            }
        };
        Ok((parcel, parts))
    }
}

fn meter(verb: &'static str) -> Progress {
    let meter = Mutex::new(ProgressMeter::begin());
    Progress::new(move |update| {
        meter.lock().unwrap_or_else(PoisonError::into_inner).show(verb, update);
    })
}

fn failure(error: ResolveSourceError) -> Failure {
    match error {
        ResolveSourceError::Invalid { source_name, problem, next } => {
            Failure::rejected(format!("push {source_name}: {problem}"), &next)
        }
        ResolveSourceError::Fault(fault) => {
            let next = "nothing was pushed: check that you can read the release, and that TMPDIR has free space";
            Failure::rejected(Chain(&fault).to_string(), next)
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(in crate::commands::push) fn scratch_failure(error: io::Error) -> Failure {
    Failure::rejected(
        format!("push: cannot use a temporary file: {error}"),
        "set TMPDIR to a writable directory",
    )
}
