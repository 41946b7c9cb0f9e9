//! Finds the folders of a transfer, and checks that the agent can safely read and replace them.

use std::{
    collections::BTreeMap,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use model::{Release, ServiceName};
use ports::{fault::Chain, supervisor::Account};
use rustix::process::{getegid, geteuid};
use supervisor::account;

use crate::{
    data::{self, Data},
    driver::World,
    images::Images,
    resolved::{ResolvedService, Runtime},
    writable::{Folders, has_doubtful_disk, mount_points, replaced_link, target_of},
};

#[derive(Debug)]
pub enum DiskProblem {
    /// The disk is no longer mounted. The text says what to do.
    Missing(String),
    /// The disk at this mount point is full.
    Full(PathBuf),
}

/// A persistent folder, as one service lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    pub service: ServiceName,
    pub name: PathBuf,
    /// The location without links, if it exists.
    pub path: PathBuf,
    /// The location in the state directory, which may be a link.
    pub(super) entry: PathBuf,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The start of an image's range of ids.
    pub(super) first_id: Option<u32>,
    /// Equal for folders that their services will share once they have started.
    pub(super) sharing_key: (String, PathBuf, u32),
    /// The host's files that an image sees inside the folder, as `TARGET -> SOURCE`.
    pub(super) mounts: Vec<String>,
}

impl Folder {
    #[must_use]
    pub fn exists(&self) -> bool {
        self.path.symlink_metadata().is_ok()
    }

    /// The space that a restore may use.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        let disk = self.path.ancestors().find_map(|it| rustix::fs::statvfs(it).ok())?;
        let reserve = dirstore::Limits::default().reserve_bytes;
        Some(atomicfile::free_bytes(&disk).saturating_sub(reserve))
    }

    fn contains(&self, other: &Self) -> bool {
        other.path.starts_with(&self.path)
            || (self.sharing_key == other.sharing_key && !other.exists())
    }

    pub(super) fn archive_name(&self) -> PathBuf {
        Path::new(self.service.as_str()).join(data::flat_name(&self.name))
    }

    /// Fails if the folder cannot be renamed, or would take a mount with it.
    pub fn check_replaceable(&self) -> io::Result<()> {
        self.check_route(&self.entry, data::MAX_LINKS)?;

        for point in mount_points()? {
            if point.starts_with(&self.path) {
                return Err(io::Error::other(format!(
                    "{} is a mount point, so it cannot be replaced; mount the disk elsewhere, and make {} a link to a folder on it",
                    point.display(),
                    self.entry.display()
                )));
            }
        }
        Ok(())
    }

    /// Fails if the service could redirect an administrator's link, for example to `/etc`.
    pub(super) fn check_route(&self, path: &Path, links_left: usize) -> io::Result<()> {
        let agent = geteuid().as_raw();
        if self.uid == agent {
            return Ok(());
        }

        for (step, parent) in path.ancestors().zip(path.ancestors().skip(1)) {
            let Ok(metadata) = parent.metadata() else { continue };
            let write_bits = if metadata.gid() == self.gid { 0o022 } else { 0o002 };
            let is_trusted = |owner: u32| owner == 0 || owner == agent;
            let is_pinned = metadata.mode() & 0o1000 != 0
                && step.symlink_metadata().is_ok_and(|it| is_trusted(it.uid()));
            if !is_trusted(metadata.uid()) || (metadata.mode() & write_bits != 0 && !is_pinned) {
                return Err(io::Error::other(format!(
                    "{} leads through {}, which another account can change; make that folder writable only by root",
                    self.entry.display(),
                    parent.display()
                )));
            }
            if let Ok(target) = step.read_link() {
                let links_left = links_left.checked_sub(1).ok_or(rustix::io::Errno::LOOP)?;
                self.check_route(&parent.join(target), links_left)?;
            }
        }
        Ok(())
    }
}

/// The folders of `service` and, transitively, of all services that share one with it.
pub fn folders_with_partners(
    worlds: &BTreeMap<ServiceName, Arc<World>>,
    service: &ServiceName,
) -> io::Result<Vec<Folder>> {
    let release_id = |world: &Arc<World>| world.data_release().map(|it| it.id);
    let mut all = Vec::new();
    for world in worlds.values() {
        match world.data_folders() {
            Ok(folders) => all.extend(folders),
            Err(error) if release_id(world) == worlds.get(service).and_then(release_id) => {
                return Err(error);
            }
            // A broken application must not prevent the backups of the others.
            Err(_) => (),
        }
    }

    let mut group = vec![service.clone()];
    while let Some(partner) = all.iter().find(|other| {
        let mut known = all.iter().filter(|it| group.contains(&it.service));
        !group.contains(&other.service) && known.any(|it| it.contains(other) || other.contains(it))
    }) {
        group.push(partner.service.clone());
    }
    all.retain(|it| group.contains(&it.service));
    Ok(all)
}

/// Leaves out each folder that is the same as an earlier one, or a part of another.
#[must_use]
pub fn distinct(folders: &[Folder]) -> Vec<&Folder> {
    let mut found: Vec<&Folder> = Vec::new();
    for folder in folders {
        if !found.iter().any(|it| it.contains(folder)) {
            found.retain(|it| !folder.contains(it));
            found.push(folder);
        }
    }
    found
}

impl World {
    /// The release that runs here, or else the one that would.
    fn data_release(&self) -> Option<Release> {
        let assignment = self.context.assignments.borrow().clone();
        let assigned = assignment.services.get(self.definitions.service.as_ref()?);
        let release = assigned.and_then(|it| {
            let present = it.stage.iter().find(|release| self.resolver().staged(release).exists());
            it.current.as_ref().or(present).or(it.stage.first())
        });
        release.cloned().or_else(|| Some(self.definitions.front()?.0))
    }

    /// Whether this host has the files of no release that the service could run.
    #[must_use]
    pub fn lacks_release(&self) -> bool {
        self.data_release().is_some_and(|release| !self.resolver().staged(&release).exists())
    }

    /// What is wrong with a separate disk of the persistent folders.
    #[must_use]
    pub fn disk_problem(&self) -> Option<DiskProblem> {
        let service = self.definitions.service.as_ref()?;
        // Each status asks, so the release is read only if there may be a problem.
        if !has_doubtful_disk(&self.context.directories.state, service) {
            return None;
        }
        let problem = self.with_folders(|folders, ResolvedService { definition, .. }| {
            let missing = folders.missing_disk(definition).map(DiskProblem::Missing);
            Ok(missing.or_else(|| folders.full_disk(definition).map(DiskProblem::Full)))
        });
        problem.ok()?
    }

    /// Calls `action`, unless the service has no persistent folders.
    pub(super) fn with_folders<T: Default>(
        &self,
        action: impl FnOnce(&Folders<'_>, &ResolvedService) -> io::Result<T>,
    ) -> io::Result<T> {
        let (Some(service), Some(release)) = (&self.definitions.service, self.data_release())
        else {
            return Ok(T::default());
        };
        let resolver = self.resolver();
        let definition = resolver.definition(&release).map_err(io::Error::other)?;
        if definition.persistent.is_empty() {
            return Ok(T::default());
        }

        let state = &self.context.directories.state;
        super::finish_swaps(state, service)?;
        let staged = resolver.staged(&release);
        // The release may be lost, but the fleet still knows its folders.
        let resolved = if staged.exists() {
            resolver.resolve(&release, &staged).map_err(io::Error::other)?
        } else {
            ResolvedService { definition, ..resolver.host_only(&release) }
        };
        if let Runtime::Container(image) = &resolved.runtime {
            return image.folders(|folders| action(folders, &resolved));
        }
        if release.id.is_image() {
            let root = container_root(state, service, &resolved)?;
            return action(
                &Folders { state, service, account: Some(&root), image: None },
                &resolved,
            );
        }

        let login = account::resolve(self.programs.user.as_deref(), self.programs.group.as_deref())
            .map_err(|error| io::Error::other(Chain(&error).to_string()))?;
        let account = login.as_ref().map(|login| &login.account);
        action(&Folders { state, service, account, image: None }, &resolved)
    }

    fn data_folders(&self) -> io::Result<Vec<Folder>> {
        self.with_folders(|folders, ResolvedService { release, definition, .. }| {
            if let Some(why) =
                replaced_link(folders.state, folders.service, &release.id, definition)
                    .or_else(|| folders.missing_disk(definition))
            {
                return Err(io::Error::other(why));
            }

            let base = folders.image.map(|image| image.config.working_directory.as_path());
            let data = Data::of(folders.state, folders.service).in_image(base);
            let uid = folders.account.map_or(geteuid().as_raw(), |it| it.uid);
            let first_id =
                release.id.is_image().then(|| folders.image.map_or(uid, |it| it.first_id));
            let describe = |name: &PathBuf| {
                let entry = data.locate_for(definition, name);
                let full_name = base.unwrap_or(Path::new("")).join(name);
                Ok(Folder {
                    service: folders.service.clone(),
                    name: name.clone(),
                    path: entry.canonicalize().unwrap_or_else(|_| entry.clone()),
                    entry,
                    uid,
                    gid: folders.account.map_or(getegid().as_raw(), |it| it.gid),
                    first_id,
                    sharing_key: (release.id.to_string(), full_name, first_id.unwrap_or(uid)),
                    mounts: self.mounts_inside(folders, name)?,
                })
            };
            definition.persistent.iter().map(describe).collect()
        })
    }

    /// Fails if a mount covers the whole folder, whose content would then be saved or replaced in
    /// vain.
    fn mounts_inside(&self, folders: &Folders<'_>, name: &Path) -> io::Result<Vec<String>> {
        let Some(image) = folders.image else { return Ok(Vec::new()) };
        let target = target_of(image, name)?;
        let mounts = &self.programs.mounts;
        if let Some(mount) = mounts.iter().find(|it| it.target == target) {
            return Err(io::Error::other(format!(
                "service.{}.mounts covers the persistent folder {}, so its data is in {}; take it out of persistent, and back it up yourself",
                folders.service,
                name.display(),
                mount.source.display()
            )));
        }

        let inside = mounts.iter().filter(|it| it.is_writable && it.target.starts_with(&target));
        Ok(inside.map(|it| format!("{} -> {}", it.target.display(), it.source.display())).collect())
    }

    /// Creates the persistent folders and their links, as a first start would.
    pub fn create_data_folders(&self) -> io::Result<()> {
        self.with_folders(|folders, ResolvedService { release, staged, definition, .. }| {
            match folders.image {
                Some(image) => folders.create_for_image(image, definition, true),
                None => folders.create_all_persistent(release, staged, definition),
            }
        })
    }
}

/// The root account of an image that this host lacks.
fn container_root(
    state: &Path,
    service: &ServiceName,
    resolved: &ResolvedService,
) -> io::Result<Account> {
    let release = &resolved.release;
    let has_partner = release.services().any(|it| it.name != *service && it.persistent().is_some());
    if resolved.definition.container && has_partner {
        return Err(io::Error::other(format!(
            "it needs the image to find the shared folders, and lacks {}. If that is lost, first push an image, without --wait",
            release.id
        )));
    }
    let id = Images::of(state, service).allocate_ids()?;
    Ok(Account { user: format!("{id}:{id}"), uid: id, gid: id })
}
