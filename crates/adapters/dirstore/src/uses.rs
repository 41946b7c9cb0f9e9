//! Who uses which release: the accounts that may read its private files, and what each service began to run last.
//!
//! **Private files.** A file that not everybody could read in the pushed directory belongs to the agent once it is staged, and nobody else may
//! read it, except the account of each service that uses the release: it is named in the file's access list (see `acl(5)`). So no service can
//! change what it may read, and two services can share a release under accounts of their own.
//!
//! **Times.** Web servers send a file's time as `Last-Modified`, and many answer "304, not modified" to whoever has seen a later one. Whatever
//! times staged files had, the original ones or one for all, a fleet that goes back would have the older time there and the newer one in
//! the caches: these would go on showing the bad page. So all files of a release get the time at which a service begins to run it,
//! forward or back, and at least a second more than any before. Starting the same release again changes nothing, and caches stay valid.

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
    listing::{Listed, Listing},
    trouble::Trouble,
};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Uses {
    /// The user that each service runs as, by its number.
    #[serde(default)]
    readers: BTreeMap<ReleaseId, BTreeMap<ServiceName, u32>>,
    #[serde(default)]
    begun: BTreeMap<ServiceName, Begun>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Begun {
    release: ReleaseId,
    /// The time of its files.
    at_secs: i64,
}

impl Uses {
    /// Reads what was written; a damaged file counts as none, as each start writes its own part again.
    pub(crate) fn read(path: &Path) -> Result<Self, Trouble> {
        match fs::read(path) {
            Ok(text) => Ok(serde_json::from_slice(&text).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(Trouble::io("read", path)(error)),
        }
    }

    /// Not flushed, as a start waits for it. A file system with a journal flushes it with the keeper's record, which is written next.
    /// On another, a release that is gone back to right after a loss of power may keep its older times.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Trouble> {
        let text = serde_json::to_vec(self).expect("names and numbers are JSON");
        let beside = path.with_extension("new");
        fs::write(&beside, text).map_err(Trouble::io("write", &beside))?;
        fs::rename(beside, path).map_err(Trouble::io("replace", path))
    }

    /// Notes that `service` uses the release as `user`; none is the agent's own. Returns all users that may read it.
    pub(crate) fn lend(
        &mut self,
        release: &ReleaseId,
        service: &ServiceName,
        user: Option<u32>,
    ) -> BTreeSet<u32> {
        let readers = self.readers.entry(release.clone()).or_default();
        match user {
            Some(user) => readers.insert(service.clone(), user),
            None => readers.remove(service),
        };
        readers.values().copied().collect()
    }

    /// Notes that `service` begins to run the release. Returns the time that its files get, in seconds; none where it ran last.
    pub(crate) fn begin(&mut self, release: &ReleaseId, service: &ServiceName, now_secs: i64) -> Option<i64> {
        if self.begun.get(service).is_some_and(|last| last.release == *release) {
            return None;
        }
        let last = self.begun.values().map(|begun| begun.at_secs).max();
        let at_secs = last.map_or(now_secs, |last| now_secs.max(last + 1));
        self.begun.insert(service.clone(), Begun { release: release.clone(), at_secs });
        Some(at_secs)
    }

    /// Forgets the readers of releases that are gone. Says whether there were any.
    pub(crate) fn forget(&mut self, standing: &BTreeSet<ReleaseId>) -> bool {
        let before = self.readers.len();
        self.readers.retain(|release, _| standing.contains(release));
        self.readers.len() < before
    }
}

/// Lets these users read the private entries of the release in `place`, and nobody else but root and the agent.
pub(crate) fn grant(place: &Path, listing: &Listing, users: &BTreeSet<u32>) -> Result<(), Trouble> {
    let own = rustix::process::geteuid().as_raw();
    let users: Vec<u32> = users.iter().copied().filter(|user| *user != 0 && *user != own).collect();
    listing.0.iter().filter(|listed| listed.is_private()).try_for_each(|listed| {
        let path = place.join(&listed.path);
        if users.is_empty() { close(&path, listed) } else { open_for(&path, listed, &users) }
    })
}

const ACCESS_LIST: &str = "system.posix_acl_access";

fn close(path: &Path, listed: &Listed) -> Result<(), Trouble> {
    match rustix::fs::lremovexattr(path, ACCESS_LIST) {
        Ok(()) | Err(Errno::NODATA | Errno::OPNOTSUPP) => (),
        Err(error) => return Err(Trouble::io("close", path)(error.into())),
    }
    fs::set_permissions(path, Permissions::from_mode(listed.mode())).map_err(Trouble::io("close", path))
}

fn open_for(path: &Path, listed: &Listed, users: &[u32]) -> Result<(), Trouble> {
    rustix::fs::lsetxattr(path, ACCESS_LIST, &access_list(listed, users), XattrFlags::empty()).map_err(
        |error| match error {
            Errno::OPNOTSUPP => Trouble::NoAccessLists { path: path.to_owned(), user: users[0] },
            error => Trouble::io("let the service read", path)(error.into()),
        },
    )
}

/// As Linux stores it: a version, and then for each entry its kind, what is allowed, and to whom.
fn access_list(listed: &Listed, users: &[u32]) -> Vec<u8> {
    const OWNER: u16 = 1;
    const USER: u16 = 2;
    const GROUP: u16 = 4;
    const MOST: u16 = 16;
    const OTHERS: u16 = 32;
    const NOBODY: u32 = u32::MAX;
    let (own, others) = (listed.own(), listed.others);
    let mut entries = vec![(OWNER, own, NOBODY)];
    entries.extend(users.iter().map(|user| (USER, own, *user)));
    entries.extend([(GROUP, others, NOBODY), (MOST, own, NOBODY), (OTHERS, others, NOBODY)]);
    let mut list = 2_u32.to_le_bytes().to_vec();
    for (kind, allowed, whom) in entries {
        list.extend(kind.to_le_bytes());
        list.extend(u16::from(allowed).to_le_bytes());
        list.extend(whom.to_le_bytes());
    }
    list
}

/// Gives everything that belongs to the release in `place` one time.
pub(crate) fn date(place: &Path, listing: &Listing, at_secs: i64) -> Result<(), Trouble> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: at_secs, tv_nsec: 0 },
    };
    let paths = listing.0.iter().map(|listed| place.join(&listed.path));
    paths.chain([place.to_owned()]).try_for_each(|path: PathBuf| {
        rustix::fs::utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|error| Trouble::io("set the modification time of", path)(error.into()))
    })
}
