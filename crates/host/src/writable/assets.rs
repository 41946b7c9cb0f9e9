//! Adds the assets of a service's releases to each other's mirrors, so that any host can serve the
//! assets of a page that another release has rendered.
//!
//! Each release's assets are saved in `mirrors/SERVICE/.deployinator-assets/RELEASE`, where they
//! outlive the release. Mirrors get hard links to them, so a file appears complete or not at all.
//! No symbolic link is followed or shared.
//!
//! Some servers list their files once, so a mirror loses files only before a start.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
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
    /// The folder as the definition names it, relative to the working directory if it is inside.
    pub(crate) path: PathBuf,
    /// Relative to `root`, without links.
    pub(crate) folder: PathBuf,
    /// The folder in the release's mirror that gets other releases' assets. `None` if its
    /// definition has no `assets`.
    pub(crate) target: Option<PathBuf>,
}

/// The used and the withheld releases, from the host's assignment.
pub(crate) struct Usage {
    pub(crate) in_use: BTreeSet<ReleaseId>,
    pub(crate) withheld: BTreeSet<ReleaseId>,
    pub(crate) now: SystemTime,
}

/// A release that is about to start.
pub(crate) struct Start {
    pub(crate) release: ReleaseId,
    /// No process of the service runs in its mirror.
    pub(crate) is_idle: bool,
}

#[derive(Default)]
pub(crate) struct Shared {
    /// The releases in use that are not withheld.
    pub(crate) releases: BTreeSet<ReleaseId>,
    /// For each mirror, a withheld release whose files it still has.
    pub(crate) lingering: BTreeMap<ReleaseId, ReleaseId>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct IndexEntry {
    /// See [`Source::path`]. 0.5.0 did not record it.
    path: Option<PathBuf>,
    application: Option<ApplicationName>,
    target: Option<PathBuf>,
    /// The releases whose assets are in `target`.
    linked: BTreeSet<ReleaseId>,
    unused_since: Option<SystemTime>,
    is_withheld: bool,
    is_expired: bool,
}

impl IndexEntry {
    fn is_public(&self) -> bool {
        !self.is_withheld && !self.is_expired
    }

    fn path(&self) -> Option<&Path> {
        self.path.as_deref().or(self.target.as_deref().filter(|it| *it != Path::new(FOLDER)))
    }

    /// Where a `file` of `other` belongs in this release's folder, if anywhere.
    fn place(&self, other: &Self, file: &Path) -> Option<PathBuf> {
        let (from, to) = other.path().zip(self.path())?;
        if from.iter().map(without_version).eq(to.iter().map(without_version)) {
            return Some(file.to_owned());
        }
        let place = from.join(file).strip_prefix(to).ok()?.to_owned();
        place.iter().all(|name| is_shared(name.as_ref())).then_some(place)
    }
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

    /// Saves the assets of new `sources`, and links the public ones into all mirrors. Without
    /// `usage`, as before the host has an assignment, the same releases stay public.
    pub(crate) fn share(
        &self,
        sources: &[Source],
        usage: Option<&Usage>,
        start: Option<&Start>,
    ) -> io::Result<Shared> {
        self.update(|index| {
            // A release that does not fit on the disk must not keep the others from being shared.
            let results: Vec<_> = sources.iter().map(|source| self.save(index, source)).collect();
            let mut shared = Shared::default();
            if let Some(usage) = usage {
                self.review(index, usage);
                shared.releases = &usage.in_use - &usage.withheld;
            }

            let all = index.clone();
            for (release, saved) in index {
                let Some(target) = self.target(release, saved) else {
                    saved.linked.clear();
                    continue;
                };
                let start = start.filter(|start| start.release == *release);
                if start.is_some_and(|start| start.is_idle) {
                    self.unlink(&all, release, &target)?;
                    saved.linked.retain(|other| all.get(other).is_some_and(IndexEntry::is_public));
                }
                for (other, entry) in related(&all, release) {
                    let is_linked = saved.linked.contains(other);
                    // The mirror of a starting release may have just been created.
                    if entry.is_public() && (!is_linked || start.is_some()) {
                        self.link(&all, other, release, &target)?;
                        saved.linked.insert(other.clone());
                    } else if entry.is_withheld
                        && is_linked
                        && !self.additions(&all, other, release)?.is_empty()
                    {
                        shared.lingering.insert(release.clone(), other.clone());
                    }
                }
            }
            results.into_iter().collect::<io::Result<()>>().map(|()| shared)
        })
    }

    /// Marks the withheld and the expired assets, and forgets expired ones that no mirror has.
    fn review(&self, index: &mut Index, Usage { in_use, withheld, now }: &Usage) {
        let mut unused = Vec::new();
        let mut mirrored = BTreeSet::new();
        for (release, saved) in index.iter_mut() {
            if self.target(release, saved).is_some() {
                mirrored.extend(saved.linked.iter().chain([release]).cloned());
            }
            // The fleet forgets old rollouts, so only a new use ends the withholding.
            let is_unused = !in_use.contains(release);
            saved.is_withheld = withheld.contains(release) || (saved.is_withheld && is_unused);
            saved.is_expired &= is_unused;
            saved.unused_since = is_unused.then_some(saved.unused_since.unwrap_or(*now));
            unused.extend(saved.unused_since.map(|since| (since, saved)));
        }

        unused.sort_by_key(|(since, saved)| (saved.is_withheld, Reverse(*since)));
        for (newer, (since, saved)) in unused.into_iter().enumerate() {
            saved.is_expired |=
                newer >= MAX_UNUSED || now.duration_since(since).is_ok_and(|age| age >= MAX_AGE);
        }
        index.retain(|release, saved| !saved.is_expired || mirrored.contains(release));
    }

    /// Applies `change` to the index, and writes it if it differs. A damaged index is rebuilt from
    /// the staged releases.
    fn update<T>(&self, change: impl FnOnce(&mut Index) -> io::Result<T>) -> io::Result<T> {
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
        if let Some(saved) = index.get_mut(&source.release) {
            if source.target.is_some() {
                saved.path = Some(source.path.clone());
            }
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
            path: Some(source.path.clone()),
            ..IndexEntry::default()
        };
        index.insert(source.release.clone(), saved);
        Ok(())
    }

    /// The saved files of `other` that `release` lacks, each with its place in the latter's folder.
    fn additions(
        &self,
        index: &Index,
        other: &ReleaseId,
        release: &ReleaseId,
    ) -> io::Result<Vec<(PathBuf, PathBuf)>> {
        let own = self.saved_dir(release);
        let addition = |file: PathBuf| {
            let place = index[release].place(&index[other], &file)?;
            let is_compressed =
                file.extension().is_some_and(|end| COMPRESSED.iter().any(|known| end == *known));
            let is_own = own.join(&place).exists()
                || (is_compressed && own.join(place.with_extension("")).exists());
            (!is_own).then(|| (self.saved_dir(other).join(file), place))
        };
        Ok(shared_files(&self.saved_dir(other))?.into_iter().filter_map(addition).collect())
    }

    /// Adds the assets of `other` to `target`, the folder of `release`. It replaces nothing.
    fn link(
        &self,
        index: &Index,
        other: &ReleaseId,
        release: &ReleaseId,
        target: &Path,
    ) -> io::Result<()> {
        for (file, place) in self.additions(index, other, release)? {
            let linked = create_below(target, parent(&place))
                .and_then(|()| fs::hard_link(file, target.join(&place)).map_err(with_path(target)));
            match linked {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => (),
                result => result?,
            }
        }
        Ok(())
    }

    /// Removes from `target`, the folder of `release`, the files that may not belong there. Linking
    /// restores those that a public release has too.
    fn unlink(&self, index: &Index, release: &ReleaseId, target: &Path) -> io::Result<()> {
        let own = &index[release];
        for (other, entry) in related(index, release) {
            if entry.is_public() && entry.path().is_none_or(|path| Some(path) == own.path()) {
                continue;
            }
            for file in shared_files(&self.saved_dir(other))? {
                // 0.5.0 linked each file as if both releases had the same folder.
                for place in own.place(entry, &file).into_iter().chain([file]) {
                    if !self.saved_dir(release).join(&place).exists() {
                        remove_file(target, &place).map_err(with_path(target))?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// The other releases of the same application.
fn related<'a>(
    index: &'a Index,
    release: &ReleaseId,
) -> impl Iterator<Item = (&'a ReleaseId, &'a IndexEntry)> {
    index
        .iter()
        .filter(move |(id, it)| *id != release && it.application == index[release].application)
}

/// The words of a folder's name without its version, so that `shop-1.2.0` matches `shop-1.3.0-rc.1`.
fn without_version(name: &OsStr) -> Vec<&str> {
    let mut words: Vec<&str> = name.to_str().unwrap_or_default().split('-').collect();
    let mut has_version = false;
    words.retain(|word| {
        // A plain number, as in `sites/2`, may name another folder.
        let (major, _) = word.trim_start_matches('v').split_once('.').unwrap_or_default();
        has_version |= major.parse::<u64>().is_ok();
        !has_version || !word.contains(|it: char| it.is_ascii_digit())
    });
    words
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
