//! Finds a service's persistent folders in `data/SERVICE`, and the data that a release leaves unused.
//!
//! A folder is stored under its first name. An image's `/app/storage` and a directory's `storage` are *aliases*: if only
//! one of them exists, both names lead to it. Persistent folders are never moved or merged.

use std::{
    collections::BTreeSet,
    fs::{self, DirEntry},
    io,
    path::{Path, PathBuf},
};

use config::Definition;
use model::{ReleaseId, ServiceName};

use crate::writable::Folders;

pub(crate) const FOLDER: &str = "data";
/// The prefix of the agent's own entries.
const RESERVED: &str = ".deployinator-";
/// The writable folders that have replaced persistent ones, by release.
const KEPT: &str = ".deployinator-writable";
/// The links to the folders that other services of an image share with this one.
pub(crate) const SHARED: &str = ".deployinator-shared";
/// Files that keep an empty folder in Git. A new folder gets them from the image.
const PLACEHOLDERS: [&str; 3] = [".keep", ".gitkeep", ".gitignore"];
/// A tree with more folders than this counts as data, without a further search for files.
const MAX_EMPTY_FOLDERS: usize = 1000;
pub(crate) const MAX_LINKS: usize = 40;

/// One service's persistent folders on this host. Methods take the list `names` of a release.
pub struct Data<'a> {
    dir: PathBuf,
    /// An image's working directory, which decides between several aliases.
    working_directory: Option<&'a Path>,
}

/// A folder with data that a new release does not use.
pub struct Dropped {
    pub name: PathBuf,
    pub path: PathBuf,
    /// The location of the new folder that may be meant to replace it.
    pub successor: Option<PathBuf>,
}

impl<'a> Data<'a> {
    #[must_use]
    pub fn of(state: &Path, service: &ServiceName) -> Self {
        Self { dir: state.join(FOLDER).join(service.as_str()), working_directory: None }
    }

    pub(crate) fn in_image(self, working_directory: Option<&'a Path>) -> Self {
        Self { working_directory, ..self }
    }

    /// The links to other services' folders. Their names have aliases too.
    #[must_use]
    pub fn shared(&self) -> Self {
        Self { dir: self.dir.join(SHARED), working_directory: self.working_directory }
    }

    pub(crate) fn shared_target(&self, names: &[PathBuf], name: &Path) -> Option<PathBuf> {
        self.shared().locate(names, name).read_link().ok()
    }

    /// Like [`Self::locate`], but with `container = {}` the folder may be another service's.
    #[must_use]
    pub fn locate_for(&self, definition: &Definition, name: &Path) -> PathBuf {
        let shared = self.shared_target(&definition.persistent, name).filter(|_| definition.container);
        shared.unwrap_or_else(|| self.locate(&definition.persistent, name))
    }

    /// The path that this name has by itself.
    pub(crate) fn path_of(&self, name: &Path) -> PathBuf {
        self.dir.join(flat_name(name))
    }

    /// The location of a folder, which may not exist yet.
    #[must_use]
    pub fn locate(&self, names: &[PathBuf], name: &Path) -> PathBuf {
        self.candidates(names, name).pop_first().unwrap_or_else(|| self.path_of(name))
    }

    /// Why a release cannot have these folders.
    pub(crate) fn obstacle(&self, names: &[PathBuf]) -> Option<String> {
        let mut claimed = BTreeSet::new();
        names.iter().filter(|name| self.exact(name).is_none()).find_map(|name| {
            let candidates = self.candidates(names, name);
            let Some(first) = candidates.first() else { return self.hidden_data(name) };
            (candidates.len() > 1 || !claimed.insert(first.clone())).then(|| {
                format!(
                    "it is unclear whether the persistent folder {} is to get the data in {}; on each host, create {} as a \
                     link to the right folder, or as a new one",
                    name.display(),
                    candidates.iter().map(|path| path.to_string_lossy()).collect::<Vec<_>>().join(" or "),
                    self.path_of(name).display()
                )
            })
        })
    }

    /// The folders of `before` that have data, and that `after` does not use.
    #[must_use]
    pub fn dropped(&self, before: &[PathBuf], after: &[PathBuf]) -> Vec<Dropped> {
        let added: Vec<&PathBuf> = after.iter().filter(|name| !before.contains(name)).collect();
        let dropped = before.iter().filter_map(|name| {
            let path = Some(self.locate(before, name)).filter(|path| self.is_unused(after, path))?;
            let successor =
                added.iter().find(|other| added.len() == 1 || other.file_name() == name.file_name());
            Some(Dropped { name: name.clone(), path, successor: successor.map(|it| self.locate(after, it)) })
        });
        dropped.collect()
    }

    /// The locations of all data that is in none of these persistent folders.
    #[must_use]
    pub fn unused(&self, names: &[PathBuf]) -> BTreeSet<PathBuf> {
        let stored = self.stored().filter_map(|name| self.existing(&name));
        stored.filter(|path| self.is_unused(names, path)).collect()
    }

    /// The location of a writable folder that covers a former persistent one. The service may still take it for persistent, so it
    /// must outlive its release.
    pub(crate) fn kept_writable(
        &self,
        names: &[PathBuf],
        writable: &Path,
        release: &ReleaseId,
    ) -> Option<PathBuf> {
        let mut covered = self.stored().filter(|name| overlaps(writable, name));
        let path = self.dir.join(KEPT).join(release.as_str()).join(flat_name(writable));
        covered.any(|name| !self.is_used(names, &self.path_of(&name))).then_some(path)
    }

    /// The folder with all kept writable folders, if it has data.
    #[must_use]
    pub fn kept(&self) -> Option<PathBuf> {
        Some(self.dir.join(KEPT)).filter(|path| path.exists() && has_data(path))
    }

    /// Moves an old mirror here if the service has written files in it where another release has a persistent folder.
    pub(crate) fn rescue(&self, mirror: &Path) -> io::Result<()> {
        let mirror = mirror.canonicalize()?;
        let of_image = Self { dir: mirror.clone(), working_directory: None };
        let of_image: Vec<PathBuf> =
            of_image.stored().filter(|it| it.is_absolute() && it != Path::new("/tmp")).collect();
        let mut places = self.stored().flat_map(|name| {
            let mounts = of_image.iter().filter(|target| overlaps(target, &name));
            let mounts: Vec<PathBuf> = mounts.map(|target| mirror.join(flat_name(target))).collect();
            mounts.into_iter().chain(name.is_relative().then(|| mirror.join(name)))
        });
        // The release's own files are read-only.
        let is_written = |entry: &DirEntry| {
            entry.metadata().map_or(true, |file| file.is_file() && !file.permissions().readonly())
        };
        if !places.any(|it| {
            it.is_dir() && it.canonicalize().is_ok_and(|real| real == it) && has_file(&it, is_written)
        }) {
            return Ok(());
        }
        let kept = self.dir.join(KEPT).join(mirror.file_name().unwrap_or_default()).join("mirror");
        Folders::create_parents(&kept)?;
        fs::rename(&mirror, &kept).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("{} has data, and cannot be moved to {}: {error}", mirror.display(), kept.display()),
            )
        })
    }

    fn is_unused(&self, names: &[PathBuf], path: &Path) -> bool {
        path.exists() && !self.is_used(names, path) && has_data(path)
    }

    /// An operator's link may lead to a part of another folder.
    #[must_use]
    pub fn is_used(&self, names: &[PathBuf], path: &Path) -> bool {
        let used = names.iter().flat_map(|name| self.candidates(names, name));
        let mut used = used.filter_map(|it| it.canonicalize().ok());
        path.canonicalize().is_ok_and(|path| used.any(|it| it.starts_with(&path) || path.starts_with(it)))
    }

    /// The existing folders that a name can mean.
    fn candidates(&self, names: &[PathBuf], name: &Path) -> BTreeSet<PathBuf> {
        if let Some(path) = self.exact(name) {
            return [path].into();
        }
        let taken: Vec<PathBuf> = names.iter().filter_map(|other| self.exact(other)).collect();
        let aliases = self.stored().filter(|other| is_alias(name, other)).filter_map(|it| self.existing(&it));
        let mut found: BTreeSet<PathBuf> = aliases.filter(|path| !taken.contains(path)).collect();
        if found.len() > 1 {
            found.retain(|path| has_data(path));
        }
        found
    }

    fn exact(&self, name: &Path) -> Option<PathBuf> {
        self.existing(name).or_else(|| self.existing(&self.other_spelling(name)?))
    }

    /// The relative name for an absolute one in an image, and the reverse.
    fn other_spelling(&self, name: &Path) -> Option<PathBuf> {
        let directory = self.working_directory?;
        let other = name.strip_prefix(directory).map_or_else(|_| directory.join(name), Path::to_owned);
        other.file_name().is_some().then_some(other)
    }

    /// Follows links to other names of this service, but none that leave its folder.
    fn existing(&self, name: &Path) -> Option<PathBuf> {
        let first = Some(self.path_of(name)).filter(|path| path.symlink_metadata().is_ok());
        let follow = |path: &PathBuf| {
            Some(self.dir.join(path.read_link().ok()?)).filter(|target| target.parent() == Some(&self.dir))
        };
        std::iter::successors(first, follow).take(MAX_LINKS).last()
    }

    pub(crate) fn stored(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| !name.starts_with(RESERVED)).map(|name| name.replace('+', "/").into())
    }

    /// A new folder starts empty, which would hide the data of an earlier one above or below it.
    fn hidden_data(&self, name: &Path) -> Option<String> {
        let spellings: Vec<PathBuf> = self.other_spelling(name).into_iter().chain([name.into()]).collect();
        let other = self
            .stored()
            .find(|other| spellings.iter().any(|it| other.starts_with(it) || it.starts_with(other)))?;
        Some(format!(
            "the new persistent folder {} would hide the data in {}; keep the old entry, or create {} on each host with the data that it needs",
            name.display(),
            self.path_of(&other).display(),
            self.path_of(name).display()
        ))
    }
}

pub(crate) fn flat_name(folder: &Path) -> String {
    folder.to_string_lossy().replace('/', "+")
}

/// Whether one folder is the other or contains it, under any alias.
#[must_use]
pub fn overlaps(one: &Path, other: &Path) -> bool {
    let contains =
        |outer: &Path, inner: &Path| inner.ancestors().any(|it| it == outer || is_alias(it, outer));
    contains(one, other) || contains(other, one)
}

fn is_alias(one: &Path, other: &Path) -> bool {
    let completes = |absolute: &Path, relative: &Path| {
        absolute.is_absolute()
            && relative.is_relative()
            && relative.file_name().is_some()
            && absolute.ends_with(relative)
    };
    completes(one, other) || completes(other, one)
}

pub(crate) fn has_data(root: &Path) -> bool {
    has_file(root, |_| true)
}

#[must_use]
pub fn has_more_than_placeholders(root: &Path) -> bool {
    has_file(root, |entry| PLACEHOLDERS.iter().all(|name| entry.file_name() != *name))
}

/// The target of a located folder that is a link to that of another service.
pub(crate) fn link_to_other_service(state: &Path, path: &Path) -> Option<PathBuf> {
    path.read_link().ok().filter(|target| target.starts_with(state.join(FOLDER)))
}

/// Whether a tree has a matching entry other than a folder. In doubt, it has.
fn has_file(root: &Path, matches: impl Fn(&DirEntry) -> bool) -> bool {
    let mut pending = vec![root.to_owned()];
    let mut count = 0;
    while let Some(folder) = pending.pop() {
        let Ok(entries) = fs::read_dir(folder) else { return true };
        for entry in entries.flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() && count < MAX_EMPTY_FOLDERS => {
                    count += 1;
                    pending.push(entry.path());
                }
                Ok(found) if !found.is_dir() && !matches(&entry) => (),
                _ => return true,
            }
        }
    }
    false
}
