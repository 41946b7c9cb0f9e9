//! Closes `data/SERVICE` to the host's accounts, so that the folders in it can have the modes that an image gives them.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use super::{Folders, at};
use crate::{checks::has_acl, data};

const CLOSED: u32 = 0o750;

impl Folders<'_> {
    /// Returns whether the parent is closed. It stays open if an operator has opened one of its folders to other accounts.
    pub(super) fn close_parent(&self) -> io::Result<bool> {
        let parent = self.parent();
        if is_closed(&parent) {
            return Ok(true);
        }
        let mut group = None;
        for name in self.data().stored() {
            let path = self.data().path_of(&name);
            let Ok(found) = path.metadata() else { continue };
            if !is_closed(&path) || has_acl(&path) {
                return Ok(false);
            }
            // A directory release may still be using it.
            let is_of_host = self.images().range_with(found.gid()).is_none();
            if is_of_host && *group.get_or_insert(found.gid()) != found.gid() {
                return Ok(false);
            }
        }
        chown(&parent, None, group).map_err(at(&parent))?;
        fs::set_permissions(&parent, Permissions::from_mode(CLOSED)).map_err(at(&parent))?;
        Ok(true)
    }

    /// Lets the account of a directory release through a parent that was closed for an image.
    pub(super) fn admit_to_parent(&self) -> io::Result<()> {
        let Some(account) = self.account.filter(|_| self.images().ids().is_some()) else { return Ok(()) };
        let parent = self.parent();
        if parent.metadata().is_ok_and(|found| found.mode() & 0o777 == CLOSED && found.gid() != account.gid) {
            chown(&parent, None, Some(account.gid)).map_err(at(&parent))?;
        }
        Ok(())
    }

    fn parent(&self) -> PathBuf {
        self.state.join(data::FOLDER).join(self.service.as_str())
    }
}

/// Whether the folder's parent keeps other accounts from it.
pub(super) fn hides(folder: &Path) -> bool {
    folder.canonicalize().is_ok_and(|real| real.parent().is_some_and(is_closed))
}

fn is_closed(folder: &Path) -> bool {
    folder.metadata().is_ok_and(|found| found.mode() & 0o001 == 0)
}
