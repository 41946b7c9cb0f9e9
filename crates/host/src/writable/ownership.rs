//! Decides who may use a persistent folder, and changes its owner when a release runs as a
//! different user.
//!
//! An image's user ids belong to one application, so the agent can safely change a folder's owner
//! to or from them. Any other change of owner is left to the operator.

use std::{
    fs::{self, Metadata},
    io,
    ops::Range,
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::PoisonError,
};

use config::Definition;
use model::{ReleaseId, ServiceName};
use rustix::fs::{AtFlags, Dev, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, fstat, openat};

use super::{Folders, LOCK, parent, with_path};
use crate::{
    checks, data,
    sharing::{Sharing, holder_of, obstacles},
};

/// Deeper entries keep their owner.
const MAX_DEPTH: usize = 256;

/// A user id and a group id.
type Owner = (u32, u32);

impl Folders<'_> {
    /// Why the service cannot get one of its persistent folders.
    pub(super) fn ownership_obstacle(&self, definition: &Definition) -> Option<String> {
        let user = &self.account.filter(|account| account.uid != 0)?.user;
        let (path, _) = self
            .inaccessible_folders(definition)
            .find(|(path, owner)| !self.may_take(path, *owner))?;
        let holder = data::link_to_other_service(self.state, &path)
            .and_then(|target| holder_of(self.state, &target));
        let alternative = self.service_with_namesake(&path).map(|other| {
            format!("to share that of {other} instead, follow the steps in `deployinator status`. Otherwise ")
        });
        let alternative = alternative.unwrap_or_default();
        let path = path.display();
        Some(match (self.image, holder) {
            (Some(_), _) => format!(
                "the persistent folder {path} is a link to that of another service, and an image cannot share one \
                 without container = {{}}; set that for both services and push them together, or replace the link with a folder"
            ),
            // A chown would take the folder from the other service.
            (None, Some(holder)) => format!(
                "the persistent folder {path} is shared with {holder}, and belongs to another account; run {} as the \
                 folder's owner again, or remove that link to start with an empty folder",
                self.service
            ),
            (None, None) => format!(
                "the persistent folder {path} belongs to another account; {alternative}give it to {user}: chown -R {user}: {path}/"
            ),
        })
    }

    /// Another service that has a folder of the same name under this account.
    fn service_with_namesake(&self, path: &Path) -> Option<ServiceName> {
        let name = path.file_name()?;
        let services = fs::read_dir(self.state.join(data::FOLDER)).ok()?.flatten();
        let mut folders = services.map(|service| service.path().join(name));
        let own = folders
            .find(|folder| folder.metadata().is_ok_and(|found| found.uid() == self.uid()))?;
        holder_of(self.state, &own)
    }

    /// A persistent folder that [`Self::take_over`] would take from its current user.
    pub(crate) fn to_take_over(&self, definition: &Definition) -> Option<PathBuf> {
        self.inaccessible_folders(definition)
            .find(|(path, owner)| self.may_take(path, *owner))
            .map(|(path, _)| path)
    }

    /// Why the service must not start before another service that shares one of its folders.
    /// Staging cannot check this, because the other service may still be updated first.
    pub(super) fn order_obstacle(&self, definition: &Definition) -> Option<String> {
        let release = &self.image?.release;
        self.inaccessible_folders(definition).find_map(|(path, _)| {
            obstacles::takeover_obstacle(self.state, self.service, release, &path)
        })
    }

    /// Why the release must wait for a running job, which would lose access to its files.
    pub(crate) fn job_obstacle(
        &self,
        release: &ReleaseId,
        definition: &Definition,
    ) -> Option<String> {
        self.inaccessible_folders(definition)
            .find_map(|(path, _)| checks::jobs::folder_obstacle(self.state, release, &path))
    }

    /// Gives this account the files of the service's previous user. No process of the service may
    /// be running.
    pub(crate) fn take_over(&self, release: &ReleaseId, definition: &Definition) -> io::Result<()> {
        if let Some(obstacle) = self.job_obstacle(release, definition) {
            return Err(io::Error::other(obstacle));
        }

        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let gid =
            self.account.map_or_else(|| rustix::process::getegid().as_raw(), |account| account.gid);
        for (path, owner) in self
            .inaccessible_folders(definition)
            .filter(|(path, owner)| self.may_take(path, *owner))
        {
            let change = || {
                let folder =
                    rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
                let device = fstat(&folder)?.st_dev;
                if let Some((old, image)) = self.other_range(owner).zip(self.image) {
                    let shift =
                        |id| if old.contains(&id) { id - old.start + image.first_id } else { id };
                    change_owners(
                        &folder,
                        device,
                        &|(uid, gid)| (shift(uid), shift(gid)),
                        MAX_DEPTH,
                    )?;
                }
                let top = path.metadata()?;
                if self.may_use(&path, &top, definition) {
                    return Ok(());
                }
                let replace = |old: Owner| if old.0 == top.uid() { (self.uid(), gid) } else { old };
                change_owners(&folder, device, &replace, MAX_DEPTH)
            };
            change().map_err(with_path(&path))?;
        }
        Ok(())
    }

    /// The persistent folders that this account cannot use as they are, with their owners.
    fn inaccessible_folders(
        &self,
        definition: &Definition,
    ) -> impl Iterator<Item = (PathBuf, u32)> {
        // The links to shared folders do not exist before the first start.
        let image = self.image.filter(|_| definition.container);
        let sharing = image
            .and_then(|image| Sharing::staged(self.state, &image.release, &[]).ok())
            .unwrap_or_default();
        definition.persistent.iter().filter_map(move |folder| {
            let shared = sharing.locate(self.state, self.service, folder).ok().flatten();
            let path = shared.unwrap_or_else(|| self.locate(definition, folder));
            let metadata = fs::metadata(&path).ok()?;
            (!self.may_use(&path, &metadata, definition)).then_some((path, metadata.uid()))
        })
    }

    fn may_use(&self, path: &Path, metadata: &Metadata, definition: &Definition) -> bool {
        let ids = self.images().range_with(metadata.uid());
        if metadata.uid() == self.uid() {
            return true;
        }
        if ids.is_none() && self.image.is_none() {
            return metadata.mode() & 0o022 != 0;
        }
        // An image's user is in none of the host's groups, so only the bit for others matters. If
        // the parent denies others access, that bit was copied from the image, and does not
        // mean that an operator has opened the folder.
        let is_world_writable = metadata.mode() & 0o002 != 0 && !parent::hides(path);
        let owning_image =
            self.image.filter(|image| ids.is_some_and(|ids| ids.start == image.first_id));
        // The root user of an image can use the folders of all its users.
        is_world_writable
            || owning_image.is_some_and(|image| {
                self.uid() == image.first_id || (definition.container && self.can_write(metadata))
            })
    }

    pub(super) fn can_write(&self, folder: &Metadata) -> bool {
        let is_in_group = self.account.is_some_and(|account| account.gid == folder.gid());
        folder.uid() == self.uid() || folder.mode() & (if is_in_group { 0o020 } else { 0o002 }) != 0
    }

    fn may_take(&self, path: &Path, owner: u32) -> bool {
        if data::link_to_other_service(self.state, path).is_some() {
            // Take another service's folder only in a rollback from an image, whose ids still own
            // the shared folder.
            return self.image.is_none()
                && self.images().all_ids().iter().any(|ids| ids.contains(&owner));
        }
        self.image.is_some()
            || (self.images().ids().is_some() && self.images().range_with(owner).is_some())
    }

    /// The image id range that contains `owner`, unless this account is in the same range. A
    /// service's range changes when it starts or stops sharing a folder.
    fn other_range(&self, owner: u32) -> Option<Range<u32>> {
        self.images().range_with(owner).filter(|ids| !ids.contains(&self.uid()))
    }
}

/// Maps the owners of a tree's entries on `device`. The old user may still be modifying the tree,
/// so each entry is opened once, without following links. A folder changes after its contents, so
/// after an interruption the top folder still has its old owner, and the next start tries again.
fn change_owners(
    entry: &OwnedFd,
    device: Dev,
    map: &impl Fn(Owner) -> Owner,
    depth: usize,
) -> io::Result<()> {
    let metadata = fstat(entry)?;
    if metadata.st_dev != device {
        return Ok(());
    }
    if FileType::from_raw_mode(metadata.st_mode) == FileType::Directory && depth > 0 {
        for child in Dir::new(openat(entry, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)?
        {
            let child = child?;
            if ![c".", c".."].contains(&child.file_name()) {
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                match openat(entry, child.file_name(), flags, Mode::empty()) {
                    // A service that shares the folder has just deleted it.
                    Err(rustix::io::Errno::NOENT) => (),
                    opened => change_owners(&opened?, device, map, depth - 1)?,
                }
            }
        }
    }
    let (uid, gid) = map((metadata.st_uid, metadata.st_gid));
    if uid != metadata.st_uid || gid != metadata.st_gid {
        chownat(
            entry,
            "",
            Some(Uid::from_raw(uid)),
            Some(Gid::from_raw(gid)),
            AtFlags::EMPTY_PATH,
        )?;
    }
    Ok(())
}
