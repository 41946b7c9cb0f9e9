//! Adds the assets of a service's releases to each other's mirrors, so that any host can serve the
//! assets of a page that another release has rendered.
//!
//! Each release's assets are saved in `mirrors/SERVICE/.deployinator-assets/RELEASE`, where they
//! outlive the release. Mirrors get hard links to them, so a file appears complete or not at all.
//! No symbolic link is followed or shared.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::PoisonError,
    time::{Duration, SystemTime},
};

use atomicfile::remove_tree;
use model::{ApplicationName, ReleaseId, ServiceName};
use serde::{Deserialize, Serialize};

use super::{
    DRAFT, Folders, LOCK, MIRRORS, copy_file, create_below, create_folder, replace_with_folder,
    with_path,
};
use crate::state_file;

/// Next to a service's mirrors, this folder holds the saved assets. In an image's mirror, it is the
/// mounted folder.
pub(crate) const FOLDER: &str = ".deployinator-assets";
const INDEX: &str = ".index.json";
/// How long open browser tabs can load the assets of a release that the host no longer needs.
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The maximum number of unused releases whose assets are kept.
const MAX_UNUSED: usize = 5;
/// Web servers prefer a file with such an extension to the one without it.
const COMPRESSED: [&str; 3] = ["gz", "br", "zst"];

/// The assets of a staged release.
pub(crate) struct Source {
    pub(crate) release: ReleaseId,
    pub(crate) application: Option<ApplicationName>,
    /// The staged release, or the unpacked image.
    pub(crate) root: PathBuf,
    /// Relative to `root`.
    pub(crate) folder: PathBuf,
    /// The folder in the release's mirror that gets other releases' assets. `None` if its
    /// definition has no `assets`.
    pub(crate) target: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct IndexEntry {
    application: Option<ApplicationName>,
    target: Option<PathBuf>,
    /// The releases whose assets are in `target`.
    linked: BTreeSet<ReleaseId>,
    unused_since: Option<SystemTime>,
}

type Index = BTreeMap<ReleaseId, IndexEntry>;

/// One service's saved assets.
pub(crate) struct Assets {
    mirrors: PathBuf,
    dir: PathBuf,
}

impl Assets {
    pub(crate) fn of(state: &Path, service: &ServiceName) -> Self {
        let mirrors = state.join(MIRRORS).join(service.as_str());
        Self { dir: mirrors.join(FOLDER), mirrors }
    }

    pub(crate) fn exist(&self) -> bool {
        self.dir.exists()
    }

    /// Saves the assets of new `sources`, and links missing assets into all mirrors. The mirror of
    /// the `starting` release may have just been created, so it is checked file by file.
    pub(crate) fn share(&self, sources: &[Source], starting: Option<&ReleaseId>) -> io::Result<()> {
        self.update(|index| {
            if let Some(saved) = starting.and_then(|release| index.get_mut(release)) {
                saved.linked.clear();
            }
            // A release that does not fit on the disk must not keep the others from being shared.
            let results: Vec<_> = sources.iter().map(|source| self.save(index, source)).collect();
            let all = index.clone();
            for (release, saved) in index {
                let Some(target) = self.target(release, saved) else { continue };
                for other in of_application(&all, saved.application.clone()) {
                    if other != release && !saved.linked.contains(other) {
                        self.link(other, release, &target)?;
                        saved.linked.insert(other.clone());
                    }
                }
            }
            results.into_iter().collect()
        })
    }

    /// Deletes the oldest assets that belong to no release of `in_use`, also from the mirrors.
    pub(crate) fn expire(&self, in_use: &BTreeSet<ReleaseId>, now: SystemTime) -> io::Result<()> {
        self.update(|index| {
            let mut unused = Vec::new();
            for (release, saved) in index.iter_mut() {
                saved.unused_since =
                    (!in_use.contains(release)).then_some(saved.unused_since.unwrap_or(now));
                unused.extend(saved.unused_since.map(|since| (Reverse(since), release.clone())));
            }
            unused.sort();
            for (newer, (Reverse(since), release)) in unused.into_iter().enumerate() {
                if newer >= MAX_UNUSED || now.duration_since(since).is_ok_and(|age| age >= MAX_AGE)
                {
                    self.unlink(index, &release)?;
                    index.remove(&release);
                }
            }
            Ok(())
        })
    }

    /// Applies `change` to the index, and writes it if it differs. A damaged index is rebuilt from
    /// the staged releases.
    fn update(&self, change: impl FnOnce(&mut Index) -> io::Result<()>) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let file = self.dir.join(INDEX);
        let before: Index = match state_file::read(&file) {
            Err(state_file::FileError::Read { source, .. }) => {
                return Err(with_path(&file)(source));
            }
            read => read.ok().flatten().unwrap_or_default(),
        };
        let mut index = before.clone();
        index.retain(|release, _| self.saved_dir(release).exists());
        let result = change(&mut index);
        if index.is_empty() {
            remove_tree(&self.dir)?;
        } else if index != before {
            atomicfile::replace(&file, &serde_json::to_vec(&index)?, atomicfile::PRIVATE)
                .map_err(with_path(&file))?;
            for entry in fs::read_dir(&self.dir)? {
                let path = entry?.path();
                if path != file && !index.keys().any(|release| path == self.saved_dir(release)) {
                    remove_tree(&path)?;
                }
            }
        }
        result
    }

    fn saved_dir(&self, release: &ReleaseId) -> PathBuf {
        self.dir.join(release.as_str())
    }

    /// `None` until the release has a mirror.
    fn target(&self, release: &ReleaseId, saved: &IndexEntry) -> Option<PathBuf> {
        real_folder(&self.mirrors.join(release.as_str()), saved.target.as_ref()?)
    }

    fn save(&self, index: &mut Index, source: &Source) -> io::Result<()> {
        if index.contains_key(&source.release) {
            return Ok(());
        }
        let Some(folder) = real_folder(&source.root, &source.folder) else { return Ok(()) };
        if !self.exist() {
            Folders::create_parents(&self.dir)?;
            create_folder(&self.dir, 0o700).map_err(with_path(&self.dir))?;
        }
        replace_with_folder(&self.saved_dir(&source.release), |draft| save_files(&folder, draft))
            .or_else(|error| remove_tree(&self.dir.join(DRAFT)).and(Err(error)))?;
        let saved = IndexEntry {
            application: source.application.clone(),
            target: source.target.clone(),
            linked: BTreeSet::new(),
            unused_since: None,
        };
        index.insert(source.release.clone(), saved);
        Ok(())
    }

    /// Adds the assets of `other` to `target`, the folder of `release`. It replaces nothing.
    fn link(&self, other: &ReleaseId, release: &ReleaseId, target: &Path) -> io::Result<()> {
        let from = self.saved_dir(other);
        for file in shared_files(&from)? {
            let is_compressed =
                file.extension().is_some_and(|end| COMPRESSED.iter().any(|known| end == *known));
            if is_compressed && self.saved_dir(release).join(file.with_extension("")).exists() {
                continue;
            }
            let linked = create_below(target, parent(&file)).and_then(|()| {
                fs::hard_link(from.join(&file), target.join(&file)).map_err(with_path(target))
            });
            match linked {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => (),
                result => result?,
            }
        }
        Ok(())
    }

    /// Removes from all mirrors the files that only `expired` has.
    fn unlink(&self, index: &mut Index, expired: &ReleaseId) -> io::Result<()> {
        let others: Vec<ReleaseId> = of_application(index, index[expired].application.clone())
            .filter(|other| *other != expired)
            .cloned()
            .collect();
        let mut files = shared_files(&self.saved_dir(expired))?;
        files.retain(|file| !others.iter().any(|other| self.saved_dir(other).join(file).is_file()));
        for (release, saved) in index.iter_mut().filter(|(release, _)| others.contains(release)) {
            saved.linked.remove(expired);
            if let Some(target) = self.target(release, saved) {
                files
                    .iter()
                    .try_for_each(|file| remove_file(&target, file))
                    .map_err(with_path(&target))?;
            }
        }
        Ok(())
    }
}

fn of_application(
    index: &Index,
    name: Option<ApplicationName>,
) -> impl Iterator<Item = &ReleaseId> {
    index.iter().filter(move |(_, saved)| saved.application == name).map(|(release, _)| release)
}

/// Links or copies the assets. They must be world-readable, because the next release may run under
/// another account.
fn save_files(from: &Path, to: &Path) -> io::Result<()> {
    let mut has_copies = false;
    for file in shared_files(from)? {
        create_below(to, parent(&file))?;
        let original = from.join(&file);
        let copy = to.join(&file);
        let metadata = original.symlink_metadata()?;
        let is_plain = matches!(metadata.mode() & 0o7777, 0o444 | 0o555 | 0o644 | 0o755);
        if !is_plain || fs::hard_link(&original, &copy).is_err() {
            copy_file(&original, &metadata, &copy)?;
            fs::set_permissions(&copy, Permissions::from_mode(0o444))?;
            has_copies = true;
        }
    }
    if has_copies {
        rustix::fs::syncfs(File::open(to)?)?;
    }
    Ok(())
}

/// Removes a regular file, and the folders that it leaves empty.
fn remove_file(base: &Path, file: &Path) -> io::Result<()> {
    let path = base.join(file);
    if real_folder(base, parent(file)).is_none()
        || !path.symlink_metadata().is_ok_and(|metadata| metadata.is_file())
    {
        return Ok(());
    }
    fs::remove_file(&path)?;
    // This fails at the first folder that has other files.
    let _ =
        path.ancestors().skip(1).take_while(|folder| *folder != base).try_for_each(fs::remove_dir);
    Ok(())
}

/// The regular files that other releases get, relative to `root`.
fn shared_files(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(folder) = pending.pop() {
        for entry in fs::read_dir(root.join(&folder)).map_err(with_path(root))? {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            match entry.file_type()? {
                _ if !is_shared(&path) => (),
                kind if kind.is_dir() => pending.push(path),
                kind if kind.is_file() => files.push(path),
                _ => (),
            }
        }
    }
    Ok(files)
}

/// Whether other releases get this path. Hidden files and asset manifests are excluded, because
/// Rails' Sprockets uses the first `.sprockets-manifest-HASH.json` or `manifest-HASH.json` that it
/// finds. PHP files are excluded, because a web server would run them, and another release's code
/// may not match the database schema.
fn is_shared(path: &Path) -> bool {
    let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let suffix =
        path.to_str().and_then(|name| name.strip_prefix("manifest")?.strip_suffix(".json"));
    let is_manifest = suffix.is_some_and(|suffix| {
        suffix.is_empty() || suffix.strip_prefix('-').is_some_and(|hash| hash.len() == 32)
    });
    !is_hidden
        && !is_manifest
        && path
            .extension()
            .is_none_or(|extension| ["php", "phtml", "phar"].iter().all(|it| extension != *it))
}

/// The folder `relative` in `base`, if it exists and is reached without a link.
fn real_folder(base: &Path, relative: &Path) -> Option<PathBuf> {
    let is_folder =
        |part: &Path| base.join(part).symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
    (relative.is_relative() && relative.ancestors().all(is_folder)).then(|| base.join(relative))
}

fn parent(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}
