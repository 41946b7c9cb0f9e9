//! Tracks which accounts use each release, and which release each service last started.
//!
//! **Private files.** A file that was not world-readable in the source is owned by the agent after
//! staging. An ACL (`acl(5)`) grants read access to the user of each service that runs the release.
//! Those users cannot modify the file, and services with different users can share a release.
//!
//! **Modification times.** Web servers send a file's mtime as `Last-Modified`, and many return 304
//! to a client that has a later one. With preserved or fixed mtimes, caches would keep serving the
//! bad page after a rollback. So when a service switches to a release, its files get the current
//! time, at least one second later than any previous switch. Even unchanged files that are
//! hard-linked to other releases get the new time, because the release may serve such a
//! file at a URL that had different content before. Restarting the same release keeps the mtimes,
//! so caches stay valid.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use model::{ReleaseId, ServiceName};
use rustix::{
    fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, XattrFlags},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{
    acl::{self, Acl},
    error::StoreError,
    listing::{Listing, ListingEntry},
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct ReleaseUsage {
    /// The uid of each service that uses a release.
    #[serde(default)]
    pub(crate) readers: BTreeMap<ReleaseId, BTreeMap<ServiceName, u32>>,
    #[serde(default)]
    #[serde(rename = "begun")]
    last_starts: BTreeMap<ServiceName, LastStart>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LastStart {
    release: ReleaseId,
    /// The mtime given to the release's files.
    at_secs: i64,
}

impl ReleaseUsage {
    /// A corrupt file is treated as empty, because each service start rewrites its own entries.
    pub(crate) fn read(path: &Path) -> Result<Self, StoreError> {
        match fs::read(path) {
            Ok(text) => Ok(serde_json::from_slice(&text).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(StoreError::io("read", path)(error)),
        }
    }

    /// Skips fsync to keep starts fast. Starting the service syncs the keeper's record right
    /// afterwards, which on a journaling file system also flushes this file. On other file
    /// systems, a rollback right after a power loss may keep the old mtimes.
    pub(crate) fn write(&self, path: &Path) -> Result<(), StoreError> {
        let text = serde_json::to_vec(self).expect("names and numbers are JSON");
        let temp_path = path.with_extension("new");
        atomicfile::reserve::retry(path, || fs::write(&temp_path, &text))
            .map_err(StoreError::io("write", &temp_path))?;
        fs::rename(temp_path, path).map_err(StoreError::io("replace", path))
    }

    /// Records that `service` runs the release as `user` (`None` for the agent's user). Returns all
    /// uids that may read it.
    pub(crate) fn grant_access(
        &mut self,
        release: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> BTreeSet<u32> {
        let readers = self.readers.entry(release.clone()).or_default();
        readers
            .insert(service.clone(), user.unwrap_or_else(|| rustix::process::geteuid().as_raw()));
        readers.values().copied().collect()
    }

    pub(crate) fn revoke_access(&mut self, release: &ReleaseId, service: &ServiceName) {
        self.readers.get_mut(release).and_then(|readers| readers.remove(service));
    }

    /// Whether a service is known to be able to write to the release.
    pub(crate) fn has_writer(&self, release: &ReleaseId) -> bool {
        self.readers.get(release).is_some_and(|readers| readers.values().copied().any(can_write))
    }

    /// Whether the release is in use, and only by accounts that cannot write to it.
    pub(crate) fn is_read_only(&self, release: &ReleaseId) -> bool {
        let Some(readers) = self.readers.get(release).filter(|readers| !readers.is_empty()) else {
            return false;
        };
        // A running service whose uid is not recorded may be root, so it counts as a writer.
        let mut running = self.last_starts.iter().filter(|(_, last)| last.release == *release);
        running.all(|(service, _)| readers.contains_key(service)) && !self.has_writer(release)
    }

    pub(crate) fn last_started(&self, service: &ServiceName) -> Option<&ReleaseId> {
        self.last_starts.get(service).map(|last| &last.release)
    }

    /// Records a start. Returns the new mtime in Unix seconds, or `None` if the service last ran
    /// the same release.
    pub(crate) fn record_start(
        &mut self,
        release: &ReleaseId,
        service: &ServiceName,
        now_secs: i64,
    ) -> Option<i64> {
        if self.last_starts.get(service).is_some_and(|last| last.release == *release) {
            return None;
        }
        let last = self.last_starts.values().map(|start| start.at_secs).max();
        let at_secs = last.map_or(now_secs, |last| now_secs.max(last + 1));
        self.last_starts.insert(service.clone(), LastStart { release: release.clone(), at_secs });
        Some(at_secs)
    }

    /// Drops the readers of removed releases. Returns whether anything changed.
    pub(crate) fn forget(&mut self, on_disk: &BTreeSet<ReleaseId>) -> bool {
        let before = self.readers.len();
        self.readers.retain(|release, _| on_disk.contains(release));
        self.readers.len() < before
    }
}

/// Whether this uid can modify staged releases: root can, and so can the agent's user, which owns
/// the files.
fn can_write(user: u32) -> bool {
    user == 0 || user == rustix::process::geteuid().as_raw()
}

/// Restricts the release's private entries to `users`, root and the agent.
pub(crate) fn grant(
    root: &Path,
    listing: &Listing,
    users: &BTreeSet<u32>,
) -> Result<(), StoreError> {
    let users: Vec<u32> = users.iter().copied().filter(|user| !can_write(*user)).collect();
    listing.0.iter().filter(|entry| entry.is_private()).try_for_each(|entry| {
        let path = root.join(&entry.path);
        if users.is_empty() { clear_acl(&path, entry) } else { set_acl(&path, entry, &users) }
    })
}

fn clear_acl(path: &Path, entry: &ListingEntry) -> Result<(), StoreError> {
    match rustix::fs::lremovexattr(path, acl::XATTR) {
        Ok(()) | Err(Errno::NODATA | Errno::OPNOTSUPP) => (),
        Err(error) => return Err(StoreError::io("close", path)(error.into())),
    }
    fs::set_permissions(path, Permissions::from_mode(entry.mode()))
        .map_err(StoreError::io("close", path))
}

fn set_acl(path: &Path, entry: &ListingEntry, users: &[u32]) -> Result<(), StoreError> {
    let list = Acl::shared(entry.owner_bits(), entry.other_bits, users).encode();
    rustix::fs::lsetxattr(path, acl::XATTR, &list, XattrFlags::empty()).map_err(|error| match error
    {
        Errno::OPNOTSUPP => StoreError::AclUnsupported { path: path.to_owned(), user: users[0] },
        error => StoreError::io("let the service read", path)(error.into()),
    })
}

/// Sets the mtime of the release's root and of all listed entries.
pub(crate) fn set_mtimes(root: &Path, listing: &Listing, at_secs: i64) -> Result<(), StoreError> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: at_secs, tv_nsec: 0 },
    };
    let paths = listing.0.iter().map(|entry| root.join(&entry.path));
    paths.chain([root.to_owned()]).try_for_each(|path: PathBuf| {
        rustix::fs::utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|error| StoreError::io("set the modification time of", path)(error.into()))
    })
}
