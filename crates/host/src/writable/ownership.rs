//! Decides who may use a persistent folder, and moves it to a new user when a release changes that.
//!
//! The ids of an image belong to one service, so the agent can give its folders to them, and take them back. Any other
//! change of account is left to the operator.

use std::{
    fs, io,
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::PoisonError,
};

use config::Definition;
use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Uid, chownat, fstat, openat};

use super::{Folders, LOCK, at};
use crate::{data, images::Images};

/// Deeper entries keep their owner.
const MAX_DEPTH: usize = 256;

impl Folders<'_> {
    /// Why the service cannot get one of its persistent folders.
    pub(super) fn foreign_folder(&self, definition: &Definition) -> Option<String> {
        let user = &self.account.filter(|account| account.uid != 0)?.user;
        let (path, _) = self.of_others(definition).find(|(path, owner)| !self.may_take(path, *owner))?;
        let path = path.display();
        Some(match self.is_image_id(self.uid()) {
            true => format!(
                "the persistent folder {path} is a link to that of another service, and an image cannot share one; \
                 replace the link with a folder, or grant a shared one with the host's mounts"
            ),
            false => format!(
                "the persistent folder {path} belongs to another account; give it to {user}: chown -R {user}: {path}/"
            ),
        })
    }

    /// A persistent folder that [`Self::take_over`] would take from its current user.
    pub(crate) fn to_take_over(&self, definition: &Definition) -> Option<PathBuf> {
        self.of_others(definition).find(|(path, owner)| self.may_take(path, *owner)).map(|(path, _)| path)
    }

    /// Gives this account the files of the service's previous user. No process of the service may be running.
    pub(crate) fn take_over(&self, definition: &Definition) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let gid = self.account.map_or_else(|| rustix::process::getegid().as_raw(), |account| account.gid);
        for (path, _) in self.of_others(definition).filter(|(path, owner)| self.may_take(path, *owner)) {
            let change = || {
                let folder = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
                change_owner(&folder, &fstat(&folder)?, (self.uid(), gid), MAX_DEPTH)
            };
            change().map_err(at(&path))?;
        }
        Ok(())
    }

    /// The persistent folders that belong to another user, who has not opened them to others.
    fn of_others(&self, definition: &Definition) -> impl Iterator<Item = (PathBuf, u32)> {
        definition.persistent.iter().filter_map(|folder| {
            let path = self.locate(definition, folder);
            let found = fs::metadata(&path).ok()?;
            // An image is in none of the host's groups.
            let involves_image = self.is_image_id(found.uid()) || self.is_image_id(self.uid());
            let is_open = found.mode() & (if involves_image { 0o002 } else { 0o022 }) != 0;
            (!self.may_own(found.uid()) && !is_open).then_some((path, found.uid()))
        })
    }

    /// The root user of an image can use the folders of all its users.
    fn may_own(&self, owner: u32) -> bool {
        let ids = Images::of(self.state, self.service).ids();
        owner == self.uid() || ids.is_some_and(|ids| ids.start == self.uid() && ids.contains(&owner))
    }

    fn may_take(&self, path: &Path, owner: u32) -> bool {
        let is_shared =
            fs::read_link(path).is_ok_and(|target| target.starts_with(self.state.join(data::FOLDER)));
        !is_shared && (self.is_image_id(owner) || self.is_image_id(self.uid()))
    }

    fn is_image_id(&self, id: u32) -> bool {
        Images::of(self.state, self.service).ids().is_some_and(|ids| ids.contains(&id))
    }
}

/// Gives `to` the entries that have the owner of `top`, on its file system. The old user may still be changing them, so
/// each is opened once, without following a link. A folder changes last, so an interrupted run is repeated.
fn change_owner(entry: &OwnedFd, top: &Stat, to: (u32, u32), depth: usize) -> io::Result<()> {
    let found = fstat(entry)?;
    if found.st_dev != top.st_dev {
        return Ok(());
    }
    if FileType::from_raw_mode(found.st_mode) == FileType::Directory && 0 < depth {
        for child in Dir::new(openat(entry, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)? {
            let child = child?;
            if ![c".", c".."].contains(&child.file_name()) {
                let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                change_owner(&openat(entry, child.file_name(), flags, Mode::empty())?, top, to, depth - 1)?;
            }
        }
    }
    if found.st_uid == top.st_uid {
        chownat(entry, "", Some(Uid::from_raw(to.0)), Some(Gid::from_raw(to.1)), AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}
