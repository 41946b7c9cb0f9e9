//! Restricts `data/SERVICE`, the parent of a service's persistent folders, so that those folders
//! can safely keep the modes that an image gives them. A folder is *closed* if only its owner and
//! group can enter it.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use super::{Folders, with_path};
use crate::{checks::has_acl, data};

const CLOSED_MODE: u32 = 0o750;

impl Folders<'_> {
    /// Tries to close the parent, and returns whether it is closed. It stays open if an operator
    /// has given other accounts access to a folder in it.
    pub(super) fn close_parent(&self) -> io::Result<bool> {
        let parent = self.parent();
        if is_closed(&parent) {
            return Ok(true);
        }
        let mut group = None;
        for name in self.data().stored() {
            let path = self.data().path_of(&name);
            let Ok(metadata) = path.metadata() else { continue };
            if !is_closed(&path) || has_acl(&path) {
                return Ok(false);
            }
            // A directory release may still use this folder, so the parent gets its group. That
            // fails with two groups.
            let is_host_group = self.images().range_with(metadata.gid()).is_none();
            if is_host_group && *group.get_or_insert(metadata.gid()) != metadata.gid() {
                return Ok(false);
            }
        }
        chown(&parent, None, group).map_err(with_path(&parent))?;
        fs::set_permissions(&parent, Permissions::from_mode(CLOSED_MODE))
            .map_err(with_path(&parent))?;
        Ok(true)
    }

    /// Lets the account of a directory release through a parent that was closed for an image.
    pub(super) fn admit_to_parent(&self) -> io::Result<()> {
        let Some(account) = self.account.filter(|_| self.images().ids().is_some()) else {
            return Ok(());
        };
        let parent = self.parent();
        if parent.metadata().is_ok_and(|metadata| {
            metadata.mode() & 0o777 == CLOSED_MODE && metadata.gid() != account.gid
        }) {
            chown(&parent, None, Some(account.gid)).map_err(with_path(&parent))?;
        }
        Ok(())
    }

    fn parent(&self) -> PathBuf {
        self.state.join(data::FOLDER).join(self.service.as_str())
    }
}

/// Whether the parent's mode denies other accounts access to the folder.
pub(super) fn hides(folder: &Path) -> bool {
    folder.canonicalize().is_ok_and(|real| real.parent().is_some_and(is_closed))
}

fn is_closed(folder: &Path) -> bool {
    folder.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 == 0)
}
