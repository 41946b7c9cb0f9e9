//! Finds a service's persistent folders in `data/SERVICE`, and the data that a release leaves
//! unused.
//!
//! A folder is stored under the name that a release first gave it. `/app/storage` in an image and
//! `storage` in a directory release are *aliases*: if only one of them exists, both names lead to
//! it. Persistent folders are never moved or merged.

use std::{
    collections::BTreeSet,
    fs::{self, DirEntry},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use config::Definition;
use model::{ReleaseId, ServiceName};

use crate::{checks::databases, ledger, state_file, writable::Folders};

pub(crate) const FOLDER: &str = "data";
/// The prefix of the agent's own entries.
const RESERVED: &str = ".deployinator-";
/// The directory that keeps, per release, the `writable` folders that an earlier release declared
/// `persistent`, and the databases from other writable folders.
const RETAINED: &str = ".deployinator-writable";
/// The links to the folders that other services of an image share with this one.
pub(crate) const SHARED: &str = ".deployinator-shared";
/// The file beside the ledger that lists the persistent folders of all completed releases.
const HISTORY: &str = "folders.json";
/// Files that keep an empty folder in Git. A new folder gets them from the image.
const PLACEHOLDERS: [&str; 3] = [".keep", ".gitkeep", ".gitignore"];
/// A tree with more folders than this counts as data, without a further search for files.
const MAX_EMPTY_FOLDERS: usize = 1000;
pub(crate) const MAX_LINKS: usize = 40;

/// One service's persistent folders on this host. In its methods, `names` is the `persistent` list
/// of a release.
pub struct Data<'a> {
    dir: PathBuf,
    history: PathBuf,
    /// An image's working directory, which decides between several aliases.
    working_directory: Option<&'a Path>,
}

/// A folder with data that a new release does not use.
pub struct DroppedFolder {
    pub name: PathBuf,
    pub path: PathBuf,
    /// The location of the new folder that may be meant to replace it.
    pub successor: Option<PathBuf>,
}

impl<'a> Data<'a> {
    #[must_use]
    pub fn of(state: &Path, service: &ServiceName) -> Self {
        Self {
            dir: state.join(FOLDER).join(service.as_str()),
            history: ledger::service_dir(state, service).join(HISTORY),
            working_directory: None,
        }
    }

    pub(crate) fn in_image(self, working_directory: Option<&'a Path>) -> Self {
        Self { working_directory, ..self }
    }

    /// A view of this service's links to other services' folders. Their names are resolved with the
    /// same alias rules.
    #[must_use]
    pub fn shared(&self) -> Self {
        Self {
            dir: self.dir.join(SHARED),
            history: self.history.clone(),
            working_directory: self.working_directory,
        }
    }

    pub(crate) fn shared_target(&self, names: &[PathBuf], name: &Path) -> Option<PathBuf> {
        self.shared().locate(names, name).read_link().ok()
    }

    /// Like [`Self::locate`], but with `container = {}` the folder may be another service's.
    #[must_use]
    pub fn locate_for(&self, definition: &Definition, name: &Path) -> PathBuf {
        let shared =
            self.shared_target(&definition.persistent, name).filter(|_| definition.container);
        shared.unwrap_or_else(|| self.locate(&definition.persistent, name))
    }

    /// The path for this exact name, ignoring aliases.
    pub(crate) fn path_of(&self, name: &Path) -> PathBuf {
        self.dir.join(flat_name(name))
    }

    /// The location of a folder, which may not exist yet.
    #[must_use]
    pub fn locate(&self, names: &[PathBuf], name: &Path) -> PathBuf {
        self.candidates(names, name).pop_first().unwrap_or_else(|| self.path_of(name))
    }

    /// Why a release cannot have these persistent folders: a name is ambiguous, or a new folder
    /// would hide data.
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

    /// Why a folder that an operator has linked to another disk is unusable.
    pub(crate) fn broken_link(&self, state: &Path, names: &[PathBuf]) -> Option<String> {
        names.iter().map(|name| self.locate(names, name)).find_map(|path| {
            let path = link_to_other_service(state, &path).unwrap_or(path);
            let target = path.read_link().ok()?;
            let is_missing = path.try_exists().is_ok_and(|exists| !exists);
            (is_missing && link_to_other_service(state, &path).is_none()).then(|| {
                format!(
                    "the persistent folder {} is a link to {}, which does not exist; mount its disk",
                    path.display(),
                    target.display()
                )
            })
        })
    }

    /// The folders of `before` that have data, and that `after` does not use.
    #[must_use]
    pub fn dropped(&self, before: &[PathBuf], after: &[PathBuf]) -> Vec<DroppedFolder> {
        let added: Vec<&PathBuf> = after.iter().filter(|name| !before.contains(name)).collect();
        let dropped = before.iter().filter_map(|name| {
            let path =
                Some(self.locate(before, name)).filter(|path| self.is_unused(after, path))?;
            let successor = added.iter().find(|other| {
                // A link would put the files at another depth.
                let is_nested = overlaps(name, other) && !is_alias(name, other);
                let is_replacement = added.len() == 1 && other.is_absolute() == name.is_absolute();
                !is_nested && (is_replacement || other.file_name() == name.file_name())
            });
            Some(DroppedFolder {
                name: name.clone(),
                path,
                successor: successor.map(|it| self.locate(after, it)),
            })
        });
        dropped.collect()
    }

    /// The locations of all data that is in none of these persistent folders.
    #[must_use]
    pub fn unused(&self, names: &[PathBuf]) -> BTreeSet<PathBuf> {
        let stored = self.stored().filter_map(|name| self.existing(&name));
        stored.filter(|path| self.is_unused(names, path)).collect()
    }

    /// The location of a writable folder that covers a previously persistent one. The service may
    /// still treat it as persistent, so it must outlive its release.
    pub(crate) fn retained_writable(
        &self,
        names: &[PathBuf],
        writable: &Path,
        release: &ReleaseId,
    ) -> Option<PathBuf> {
        let mut former = self.history();
        former.retain(|name| !names.iter().any(|current| overlaps(current, name)));
        let mut covered = self.stored().chain(former).filter(|name| overlaps(writable, name));
        let path = self.dir.join(RETAINED).join(release.as_str()).join(flat_name(writable));
        covered.any(|name| !self.is_used(names, &self.path_of(&name))).then_some(path)
    }

    /// Saves the fleet's earlier values of `persistent`. A new host has never had those folders.
    pub fn save_history(&self, lists: &BTreeSet<String>) -> Result<(), state_file::FileError> {
        let mut names = BTreeSet::new();
        for list in lists {
            let keys = [("persistent".to_owned(), list.clone())].into();
            names.extend(
                Definition::from_keys(&keys, &BTreeSet::new()).unwrap_or_default().persistent,
            );
        }
        if names == self.history() { Ok(()) } else { state_file::write(&self.history, &names) }
    }

    fn history(&self) -> BTreeSet<PathBuf> {
        state_file::read(&self.history).ok().flatten().unwrap_or_default()
    }

    /// The folder with all retained writable folders, if it has data.
    #[must_use]
    pub fn retained_dir(&self) -> Option<PathBuf> {
        Some(self.dir.join(RETAINED)).filter(|path| path.exists() && has_data(path))
    }

    /// Rescues an old release's mirror from deletion by moving it into [`RETAINED`], if the service
    /// has written files in it at a path that another release declares persistent. Otherwise, this
    /// rescues only the folders with a database.
    pub(crate) fn preserve_mirror(&self, mirror: &Path) -> io::Result<()> {
        let mirror = mirror.canonicalize()?;
        let mirror_data =
            Self { dir: mirror.clone(), history: self.history.clone(), working_directory: None };
        let image_folders: Vec<PathBuf> =
            mirror_data.stored().filter(|it| it.is_absolute() && it != Path::new("/tmp")).collect();
        let mut folders = self.stored().flat_map(|name| {
            let mounts = image_folders.iter().filter(|target| overlaps(target, &name));
            let mounts: Vec<PathBuf> =
                mounts.map(|target| mirror.join(flat_name(target))).collect();
            mounts.into_iter().chain(name.is_relative().then(|| mirror.join(name)))
        });
        // The release's own files are read-only.
        let is_written = |entry: &DirEntry| {
            entry.metadata().map_or(true, |file| file.is_file() && !file.permissions().readonly())
        };
        if !folders.any(|it| {
            it.is_dir()
                && it.canonicalize().is_ok_and(|real| real == it)
                && has_file(&it, is_written)
        }) {
            return self.preserve_databases(&mirror);
        }
        let destination = self.retained_for(&mirror).join("mirror");
        Folders::create_parents(&destination)?;
        move_data(&mirror, &destination)
    }

    /// Moves whole entries of the mirror, because the service could replace any deeper folder with
    /// a link to another application's data.
    fn preserve_databases(&self, mirror: &Path) -> io::Result<()> {
        // An image's own files keep their modes, and would look like written ones.
        let release = mirror.file_name().and_then(|it| it.to_str()?.parse::<ReleaseId>().ok());
        if release.is_some_and(|it| it.is_image()) {
            return Ok(());
        }
        let files = databases::find(mirror, &[PathBuf::new()], usize::MAX);
        let entries = files.iter().filter_map(|file| file.iter().next()).map(Path::new);
        self.move_databases(mirror, &entries.collect())
    }

    /// Rescues a writable folder that is about to be replaced, if it has a database.
    pub(crate) fn preserve_folder(&self, mirror: &Path, folder: &Path) -> io::Result<()> {
        if databases::find(mirror, &[folder.to_owned()], usize::MAX).is_empty() {
            return Ok(());
        }
        if self.move_databases(mirror, &[folder].into()).is_ok() {
            return Ok(());
        }
        // The data directory may be on another disk. The mirror's removal finds the database again.
        let path = mirror.join(folder);
        let inode = path.symlink_metadata()?.ino();
        let former = mirror.join(format!("{RESERVED}former-{inode}-{}", flat_name(folder)));
        move_data(&path, &former)?;
        tracing::warn!("{} has a database, and is kept as {}", path.display(), former.display());
        Ok(())
    }

    fn move_databases(&self, mirror: &Path, entries: &BTreeSet<&Path>) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }

        // The same release may have been deployed and deleted before.
        let retained = self.retained_for(mirror);
        let mut number = 1;
        while retained.join(format!("databases-{number}")).exists() {
            number += 1;
        }
        let destination = retained.join(format!("databases-{number}"));
        Folders::create_parents(&destination)?;
        // The files may be readable by all, because the mirror kept other applications out.
        fs::DirBuilder::new().mode(0o700).create(&destination)?;
        let moved = entries
            .iter()
            .try_for_each(|it| move_data(&mirror.join(it), &destination.join(flat_name(it))));
        // Each further attempt would leave another empty folder.
        moved.inspect_err(|_| drop(fs::remove_dir(&destination)))
    }

    fn retained_for(&self, mirror: &Path) -> PathBuf {
        self.dir.join(RETAINED).join(mirror.file_name().unwrap_or_default())
    }

    fn is_unused(&self, names: &[PathBuf], path: &Path) -> bool {
        path.exists() && !self.is_used(names, path) && has_data(path)
    }

    /// Whether `path` overlaps one of these folders. An operator's link may lead to a part of
    /// another folder.
    #[must_use]
    pub fn is_used(&self, names: &[PathBuf], path: &Path) -> bool {
        let used = names.iter().flat_map(|name| self.candidates(names, name));
        let mut used = used.filter_map(|it| it.canonicalize().ok());
        path.canonicalize()
            .is_ok_and(|path| used.any(|it| it.starts_with(&path) || path.starts_with(it)))
    }

    /// The existing folders that a name can mean.
    fn candidates(&self, names: &[PathBuf], name: &Path) -> BTreeSet<PathBuf> {
        if let Some(path) = self.exact(name) {
            return [path].into();
        }
        let taken: Vec<PathBuf> = names.iter().filter_map(|other| self.exact(other)).collect();
        let aliases =
            self.stored().filter(|other| is_alias(name, other)).filter_map(|it| self.existing(&it));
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
        let other =
            name.strip_prefix(directory).map_or_else(|_| directory.join(name), Path::to_owned);
        other.file_name().is_some().then_some(other)
    }

    /// The path stored under `name`, if it exists. Follows symlinks only within this service's data
    /// directory.
    fn existing(&self, name: &Path) -> Option<PathBuf> {
        let first = Some(self.path_of(name)).filter(|path| path.symlink_metadata().is_ok());
        let follow = |path: &PathBuf| {
            Some(self.dir.join(path.read_link().ok()?))
                .filter(|target| target.parent() == Some(&self.dir))
        };
        std::iter::successors(first, follow).take(MAX_LINKS).last()
    }

    pub(crate) fn stored(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| !name.starts_with(RESERVED)).map(|name| name.replace('+', "/").into())
    }

    /// Returns an error message if the new folder `name` contains, or is inside, an existing
    /// persistent folder. The new folder starts empty, and so would hide that folder's data.
    fn hidden_data(&self, name: &Path) -> Option<String> {
        let spellings: Vec<PathBuf> =
            self.other_spelling(name).into_iter().chain([name.into()]).collect();
        let other = self.stored().find(|other| {
            spellings.iter().any(|it| other.starts_with(it) || it.starts_with(other))
        })?;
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

fn move_data(source: &Path, destination: &Path) -> io::Result<()> {
    fs::rename(source, destination).map_err(|error| {
        let text = format!(
            "{} has data, and cannot be moved to {}: {error}",
            source.display(),
            destination.display()
        );
        io::Error::new(error.kind(), text)
    })
}

/// Whether one folder is the other or contains it, under any alias.
#[must_use]
pub fn overlaps(one: &Path, other: &Path) -> bool {
    let contains =
        |outer: &Path, inner: &Path| inner.ancestors().any(|it| it == outer || is_alias(it, outer));
    contains(one, other) || contains(other, one)
}

pub(crate) fn is_alias(one: &Path, other: &Path) -> bool {
    let is_absolute_form = |absolute: &Path, relative: &Path| {
        absolute.is_absolute()
            && relative.is_relative()
            && relative.file_name().is_some()
            && absolute.ends_with(relative)
    };
    is_absolute_form(one, other) || is_absolute_form(other, one)
}

pub(crate) fn has_data(root: &Path) -> bool {
    has_file(root, |_| true)
}

#[must_use]
pub fn has_more_than_placeholders(root: &Path) -> bool {
    has_file(root, |entry| PLACEHOLDERS.iter().all(|name| entry.file_name() != *name))
}

/// The target of `path`, if it is a symlink to another service's persistent folder.
pub(crate) fn link_to_other_service(state: &Path, path: &Path) -> Option<PathBuf> {
    path.read_link().ok().filter(|target| target.starts_with(state.join(FOLDER)))
}

/// Whether a tree has a matching entry other than a folder. Returns true if it cannot be searched
/// completely.
fn has_file(root: &Path, matches: impl Fn(&DirEntry) -> bool) -> bool {
    let mut pending = vec![root.to_owned()];
    let mut count = 0;
    while let Some(folder) = pending.pop() {
        let Ok(entries) = fs::read_dir(folder) else { return true };
        for entry in entries.flatten() {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() && count < MAX_EMPTY_FOLDERS => {
                    count += 1;
                    pending.push(entry.path());
                }
                Ok(metadata) if !metadata.is_dir() && !matches(&entry) => (),
                _ => return true,
            }
        }
    }
    false
}
