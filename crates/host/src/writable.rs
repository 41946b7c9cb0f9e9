//! Gives a service writable folders below its release's root, and a home directory.
//!
//! Releases are read-only and shared between services, so such a service runs in a *mirror* of its
//! release: a tree of hard links or copies of the files, plus its own writable folders. Symbolic
//! links would not work, because frameworks find their root by resolving them. Mounts would need
//! root, and would hide the folders from cron and web servers.
//!
//! The agent may be root, so it never writes below a folder that the service can write to. It fills
//! each one under a temporary name, before the service has access.

pub(crate) mod assets;
mod disks;
mod image;
mod ownership;
mod parent;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fs::{self, File, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use atomicfile::remove_tree;
use config::Definition;
use model::{Release, ReleaseId, ServiceName};
use ports::supervisor::Account;

pub(crate) use self::{
    disks::{has_doubtful_disk, mount_points},
    image::target_of,
};
use crate::{
    data::{self, Data},
    images::{Image, Images},
};

pub(crate) const MIRRORS: &str = "mirrors";
pub(crate) const HOMES: &str = "homes";
/// The name under which an entry is prepared. No release id or service name starts with a dot.
const DRAFT: &str = ".deployinator-draft";

/// Services start concurrently, and may share a persistent folder.
static LOCK: Mutex<()> = Mutex::new(());

/// One service's folders in the state directory.
pub(crate) struct Folders<'a> {
    pub(crate) state: &'a Path,
    pub(crate) service: &'a ServiceName,
    /// `None` is the agent's own account.
    pub(crate) account: Option<&'a Account>,
    pub(crate) image: Option<&'a Image>,
}

pub(crate) fn mirror_of(state: &Path, service: &ServiceName, release: &ReleaseId) -> PathBuf {
    state.join(MIRRORS).join(service.as_str()).join(release.as_str())
}

/// Describes a persistent folder whose link the service has replaced with a folder, as `tar` does.
/// That is possible only inside a writable one.
pub(crate) fn replaced_link(
    state: &Path,
    service: &ServiceName,
    release: &ReleaseId,
    definition: &Definition,
) -> Option<String> {
    let mirror = mirror_of(state, service, release);
    definition.persistent.iter().filter(|_| !release.is_image()).find_map(|name| {
        let path = mirror.join(name);
        (path.symlink_metadata().is_ok_and(|it| it.is_dir()) && data::has_data(&path)).then(|| {
            format!(
                "{} is no longer a link, so its files are not persistent; stop {service}, move them to {}, and replace the folder with a link to that",
                path.display(),
                Data::of(state, service).locate_for(definition, name).display()
            )
        })
    })
}

/// Removes the service's mirrors, with their writable folders, except those of `keep`.
pub(crate) fn remove_mirrors(
    state: &Path,
    service: &ServiceName,
    keep: &BTreeSet<ReleaseId>,
) -> io::Result<()> {
    let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let mirrors =
        fs::read_dir(state.join(MIRRORS).join(service.as_str())).into_iter().flatten().flatten();
    let mirrors = mirrors.filter(|entry| entry.file_name() != assets::FOLDER);
    let unused = mirrors.filter(|mirror| !keep.iter().any(|id| mirror.file_name() == id.as_str()));
    let data = Data::of(state, service);
    // A mirror with a mount point cannot be removed, but must not prevent the removal of the
    // others.
    let results: Vec<_> = unused
        .map(|mirror| {
            data.preserve_mirror(&mirror.path()).and_then(|()| remove_tree(&mirror.path()))
        })
        .collect();
    results.into_iter().collect()
}

impl Folders<'_> {
    /// Creates or updates the mirror of the release in `root`, and returns its path. An intact
    /// mirror needs no write.
    pub(crate) fn mirror(
        &self,
        release: &Release,
        root: &Path,
        definition: &Definition,
    ) -> io::Result<PathBuf> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(obstacle) = self.obstacle(definition) {
            return Err(io::Error::other(obstacle));
        }
        let mirror = mirror_of(self.state, self.service, &release.id);
        Self::create_parents(&mirror)?;
        let service_folders: Vec<&PathBuf> =
            definition.writable.iter().chain(&definition.persistent).collect();
        self.link_files(root, &mirror, &service_folders)?;
        self.admit_to_parent()?;
        self.link_aliases(definition);
        for folder in &definition.persistent {
            self.create_persistent(release, root, folder, definition)?;
        }
        self.record_disks(definition);
        let is_outermost = |folder: &&&PathBuf| {
            !service_folders.iter().any(|outer| outer != *folder && folder.starts_with(outer))
        };
        for folder in service_folders.iter().filter(is_outermost) {
            let path = mirror.join(folder);
            create_below(&mirror, folder.parent().unwrap_or(Path::new("")))?;
            if definition.persistent.contains(folder) {
                replace_link(&self.locate(definition, folder), &path).map_err(with_path(&path))?;
                if !path.is_symlink() {
                    return Err(with_path(&path)(io::Error::other(
                        "a folder has replaced the link to the persistent data; move it away",
                    )));
                }
                continue;
            }
            let is_usable = path
                .metadata()
                .is_ok_and(|metadata| self.uid() == 0 || metadata.uid() == self.uid());
            let moved = self.retain_existing(&path, folder, &release.id, definition);
            if !is_usable {
                moved?;
                // After a change of the service's `user`, the folder is the former account's.
                self.data().preserve_folder(&mirror, folder)?;
                let location = self.place_writable(&path, folder, &release.id, definition)?;
                if !location.exists() {
                    self.create_service_folder(&location, |draft| {
                        self.fill_writable(draft, root, folder, definition)
                    })?;
                }
            }
        }
        Ok(mirror)
    }

    /// Creates the persistent folders of a directory release, without its mirror.
    pub(crate) fn create_all_persistent(
        &self,
        release: &Release,
        root: &Path,
        definition: &Definition,
    ) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        definition
            .persistent
            .iter()
            .try_for_each(|folder| self.create_persistent(release, root, folder, definition))
    }

    /// Gives `draft` the content that a new persistent `folder` has.
    pub(crate) fn fill_new(
        &self,
        draft: &Path,
        root: &Path,
        folder: &Path,
        definition: &Definition,
    ) -> io::Result<()> {
        if let Some(image) = self.image {
            let target = target_of(image, folder)?;
            return self.fill_from_image(draft, (image, &target), definition, 0o3777);
        }
        copy_subfolders(root, folder, draft)?;
        self.chown_to_service(draft)
    }

    /// Why the service cannot use its persistent folders.
    pub(crate) fn obstacle(&self, definition: &Definition) -> Option<String> {
        let shared = || {
            self.data().shared().obstacle(&definition.persistent).filter(|_| definition.container)
        };
        self.data()
            .obstacle(&definition.persistent)
            .or_else(|| self.data().broken_link(self.state, &definition.persistent))
            .or_else(|| self.missing_disk(definition))
            .or_else(shared)
            .or_else(|| self.ownership_obstacle(definition))
    }

    /// A home directory for an account that has none.
    pub(crate) fn home(&self) -> io::Result<PathBuf> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let home = self.state.join(HOMES).join(self.service.as_str()).join(self.uid().to_string());
        if !home.exists() {
            Self::create_parents(&home)?;
            self.create_service_folder(&home, |_| Ok(()))?;
        }
        Ok(home)
    }

    fn uid(&self) -> u32 {
        self.account.map_or_else(|| rustix::process::geteuid().as_raw(), |account| account.uid)
    }

    fn data(&self) -> Data<'_> {
        Data::of(self.state, self.service)
            .in_image(self.image.map(|image| image.config.working_directory.as_path()))
    }

    fn images(&self) -> Images {
        Images::of(self.state, self.service)
    }

    fn locate(&self, definition: &Definition, folder: &Path) -> PathBuf {
        self.data().locate_for(definition, folder)
    }

    /// If a persistent folder is stored under another name than the definition uses, adds a link
    /// with the definition's name, so that later releases and operators find it there.
    fn link_aliases(&self, definition: &Definition) {
        for folder in &definition.persistent {
            let alias = self.data().path_of(folder);
            let stored = self.data().locate(&definition.persistent, folder);
            if stored != alias {
                // Ignore errors: the link may already exist, and it is optional, so a full disk
                // need not fail a start.
                let _ = symlink(stored.file_name().unwrap_or_default(), alias);
            }
        }
    }

    /// Moves a writable folder out of the mirror if it covers a path that used to be persistent, as
    /// after a rollback. Its data then outlives the mirror. If the move fails, the service can
    /// still use the folder in place.
    fn retain_existing(
        &self,
        path: &Path,
        folder: &Path,
        release: &ReleaseId,
        definition: &Definition,
    ) -> io::Result<()> {
        let Some(metadata) = path.symlink_metadata().ok().filter(Metadata::is_dir) else {
            return Ok(());
        };
        let Some(retained) = self.data().retained_writable(&definition.persistent, folder, release)
        else {
            return Ok(());
        };
        Self::create_parents(&retained)?;
        let retained = retained.with_added_extension(metadata.uid().to_string());
        // Remove access for other accounts, because they can reach the new location.
        fs::set_permissions(path, Permissions::from_mode(metadata.mode() & 0o770))?;
        fs::rename(path, &retained).map_err(|error| {
            io::Error::other(format!(
                "move the data in {} to {}: {error}",
                path.display(),
                retained.display()
            ))
        })?;
        symlink(&retained, path).or_else(|error| fs::rename(&retained, path).and(Err(error)))
    }

    /// Returns where to create the writable folder for `path` in the mirror. If the folder must
    /// outlive the mirror, it goes elsewhere, and `path` becomes a link to it.
    fn place_writable(
        &self,
        path: &Path,
        folder: &Path,
        release: &ReleaseId,
        definition: &Definition,
    ) -> io::Result<PathBuf> {
        remove_tree(path)?;
        let Some(retained) = self.data().retained_writable(&definition.persistent, folder, release)
        else {
            return Ok(path.to_owned());
        };
        Self::create_parents(&retained)?;
        // The uid in the name preserves a folder that another account has used with the same
        // release.
        let retained = retained.with_added_extension(self.uid().to_string());
        symlink(&retained, path).map_err(with_path(path))?;
        Ok(retained)
    }

    /// Creates the folders above `path`. An operator may have replaced them with links to
    /// another disk.
    pub(crate) fn create_parents(path: &Path) -> io::Result<()> {
        let parents: Vec<&Path> = path.ancestors().skip(1).collect();
        let mut missing = parents.into_iter().rev().filter(|parent| !parent.is_dir());
        missing.try_for_each(|parent| create_folder(parent, 0o755).map_err(with_path(parent)))
    }

    /// Creates a missing persistent folder. If another service of the release lists the same folder
    /// and already has it under the same account, links to that folder instead.
    fn create_persistent(
        &self,
        release: &Release,
        root: &Path,
        folder: &Path,
        definition: &Definition,
    ) -> io::Result<()> {
        let path = self.locate(definition, folder);
        if path.symlink_metadata().is_ok() {
            return Ok(());
        }
        Self::create_parents(&path)?;
        let names_folder = |name: &&ServiceName| {
            Definition::of(release, name, &BTreeSet::new())
                .is_ok_and(|it| it.persistent.iter().any(|other| other == folder))
        };
        let mut shared = release
            .services()
            .map(|it| &it.name)
            .filter(names_folder)
            .map(|name| Data::of(self.state, name).path_of(folder));
        match shared
            .find(|other| fs::metadata(other).is_ok_and(|metadata| metadata.uid() == self.uid()))
        {
            Some(other) => symlink(other, &path).map_err(with_path(&path))?,
            None => {
                self.create_service_folder(&path, |draft| copy_subfolders(root, folder, draft))?;
            }
        }
        atomicfile::sync_parent(&path)
    }

    /// Adds the release's subfolders, and the folders that the definition names inside this one.
    fn fill_writable(
        &self,
        draft: &Path,
        root: &Path,
        folder: &Path,
        definition: &Definition,
    ) -> io::Result<()> {
        copy_subfolders(root, folder, draft)?;
        for inner in definition.writable.iter().filter_map(|it| it.strip_prefix(folder).ok()) {
            create_below(draft, inner)?;
        }
        for inner in definition.persistent.iter().filter_map(|it| it.strip_prefix(folder).ok()) {
            create_below(draft, inner.parent().unwrap_or(Path::new("")))?;
            remove_tree(&draft.join(inner))?;
            symlink(self.locate(definition, &folder.join(inner)), draft.join(inner))?;
        }
        Ok(())
    }

    /// Replaces `path` with a folder that belongs to the service.
    fn create_service_folder(
        &self,
        path: &Path,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        replace_with_folder(path, |draft| {
            fill(draft)?;
            fs::set_permissions(draft, Permissions::from_mode(0o750))?;
            self.chown_to_service(draft)
        })
    }

    /// Changes the owner of the contents first, because the service can modify a folder as soon as
    /// it owns it.
    fn chown_to_service(&self, path: &Path) -> io::Result<()> {
        let Some(account) = self.account else { return Ok(()) };
        if path.symlink_metadata()?.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| self.chown_to_service(&entry?.path()))?;
        }
        lchown(path, Some(account.uid), Some(account.gid))
    }

    /// Makes `mirror` match `root`, except for the `excluded` folders. The store replaces files
    /// when it repairs a release.
    fn link_files(&self, root: &Path, mirror: &Path, excluded: &[&PathBuf]) -> io::Result<()> {
        let mut pending = vec![PathBuf::new()];
        while let Some(relative) = pending.pop() {
            let source = root.join(&relative);
            let copy = mirror.join(&relative);
            let metadata = source.symlink_metadata().map_err(with_path(&source))?;
            if metadata.is_dir() {
                for entry in fs::read_dir(&source).map_err(with_path(&source))? {
                    let child = relative.join(entry?.file_name());
                    pending.extend((!excluded.contains(&&child)).then_some(child));
                }
            }
            self.link_entry(&source, &metadata, &copy).map_err(with_path(&copy))?;
        }
        Ok(())
    }

    fn link_entry(&self, source: &Path, metadata: &Metadata, copy: &Path) -> io::Result<()> {
        let existing = copy.symlink_metadata().ok();
        if metadata.is_symlink() {
            return replace_link(&fs::read_link(source)?, copy);
        }
        if metadata.is_dir() {
            if !existing.is_some_and(|it| it.is_dir()) {
                remove_tree(copy)?;
                create_folder(copy, 0o700)?;
            }
            return self.copy_access(metadata, copy, 0o750);
        }
        let version = |it: &Metadata| (it.len(), it.modified().ok());
        match existing {
            Some(it) if (it.dev(), it.ino()) == (metadata.dev(), metadata.ino()) => return Ok(()),
            Some(it) if it.nlink() == 1 && version(&it) == version(metadata) => (),
            _ if !metadata.is_file() => return Ok(()),
            _ => {
                remove_tree(copy)?;
                if fs::hard_link(source, copy).is_ok() {
                    return Ok(());
                }
                // Hard links cannot cross mounts, and the Nix store is usually a separate mount.
                fs::copy(source, copy)?;
                File::open(copy)?.set_modified(metadata.modified()?)?;
            }
        }
        self.copy_access(metadata, copy, if metadata.mode() & 0o100 == 0 { 0o440 } else { 0o550 })
    }

    /// Sets `mode`, plus the release's permissions for others. The service reads a private entry
    /// through its group.
    fn copy_access(&self, metadata: &Metadata, copy: &Path, mode: u32) -> io::Result<()> {
        let current = copy.symlink_metadata()?;
        let mode = mode | (metadata.mode() & 0o005);
        if let Some(account) = self.account.filter(|account| account.gid != current.gid()) {
            lchown(copy, None, Some(account.gid))?;
        }
        if current.mode() & 0o777 == mode {
            Ok(())
        } else {
            fs::set_permissions(copy, Permissions::from_mode(mode))
        }
    }
}

/// Points `link` at `target`, even if a service running as root has changed it. A folder at `link`
/// is left alone, because it may contain data.
fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    match link.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() || fs::read_link(link).is_ok_and(|old| old == target) => {
            Ok(())
        }
        _ => remove_tree(link).and_then(|()| symlink(target, link)),
    }
}

/// Replaces `path` with a new folder, which `fill` prepares under a temporary name while only the
/// agent has access.
fn replace_with_folder(path: &Path, fill: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let draft = path.with_file_name(DRAFT);
    let create = || {
        remove_tree(&draft)?;
        create_folder(&draft, 0o700)?;
        fill(&draft)?;
        remove_tree(path)?;
        fs::rename(&draft, path)
    };
    create().map_err(with_path(path))
}

/// Copies the subfolders of a release's `folder`, without files. Frameworks expect folders such as
/// `tmp/pids` to exist.
fn copy_subfolders(root: &Path, folder: &Path, to: &Path) -> io::Result<()> {
    match root.join(folder).canonicalize() {
        // A link in a Nix release can lead anywhere.
        Ok(from) if root.exists() && from.starts_with(root.canonicalize()?) => {
            copy_folders(&from, to)
        }
        _ => Ok(()),
    }
}

fn copy_folders(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from).into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            let folder = to.join(entry.file_name());
            create_folder(&folder, 0o755)?;
            copy_folders(&entry.path(), &folder)?;
        }
    }
    Ok(())
}

/// Creates the missing folders of `relative` in `base`, without following a link out of it.
fn create_below(base: &Path, relative: &Path) -> io::Result<()> {
    let mut path = base.to_owned();
    for part in relative {
        path.push(part);
        if !path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            create_folder(&path, 0o755).map_err(with_path(&path))?;
        }
    }
    Ok(())
}

/// Copies a file with its modification time, unless that would use the disk's reserve.
fn copy_file(from: &Path, metadata: &Metadata, to: &Path) -> io::Result<()> {
    let disk = rustix::fs::statvfs(to.parent().unwrap_or(to))?;
    let needed = metadata.len() + dirstore::Limits::default().reserve_bytes;
    if atomicfile::free_bytes(&disk) < needed {
        return Err(io::ErrorKind::StorageFull.into());
    }
    fs::copy(from, to)?;
    File::open(to)?.set_modified(metadata.modified()?)
}

/// Creates a folder with exactly `mode`, regardless of the umask.
fn create_folder(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

pub(crate) fn with_path(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
