//! What can be known before a program of a service is started. `deployinatord check`, a dry run, staging and the last moment before a host leaves
//! service ask the same questions, and get the same words.
//!
//! Promise: an obstacle makes the start fail for certain; whatever may go well all the same is a doubt. Looks, and changes nothing. Absent on
//! purpose: what follows from it, which is the host machine's.

mod capacity;
mod disk;
mod executable;
mod listeners;
pub mod service;

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use config::Programs;
use ports::{fault::Chain, supervisor::Account};
use rustix::fs::StatVfsMountFlags;
use supervisor::{
    account::{self, AccountError},
    environment, limits,
};

pub(crate) use self::{
    capacity::{for_room, outgoing_ports},
    listeners::{Listener, of_ports, owned},
};
pub use self::{disk::full, listeners::owner_of};

/// What was found.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Found {
    /// Each makes the start fail for certain.
    pub(crate) obstacles: Vec<String>,
    /// Each may.
    pub(crate) doubts: Vec<String>,
}

impl Found {
    pub(crate) fn obstacle<T: Into<String>>(text: T) -> Self {
        Self { obstacles: vec![text.into()], doubts: Vec::new() }
    }

    pub(crate) fn doubt<T: Into<String>>(text: T) -> Self {
        Self { obstacles: Vec::new(), doubts: vec![text.into()] }
    }

    /// With what else was found.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.obstacles.extend(other.obstacles);
        self.doubts.extend(other.doubts);
        self
    }

    /// All of it, the worst first.
    pub(crate) fn all(self) -> impl Iterator<Item = String> {
        self.obstacles.into_iter().chain(self.doubts)
    }
}

/// Where a service's programs come from and go to.
#[derive(Debug, Clone)]
pub(crate) struct Places {
    /// Staged releases are below it, each by its id.
    pub(crate) releases: PathBuf,
    /// The agent and the keeper write there at each start.
    pub(crate) state: PathBuf,
}

/// Looks at all that a start needs, whatever the release.
pub(crate) fn at_host(programs: &Programs, places: &Places) -> Found {
    let mut found = match account::resolve(programs.user.as_deref(), programs.group.as_deref()) {
        Ok(login) => {
            let account = login.map(|login| login.account);
            let limits = limits::obstacle(&programs.limits, account.as_ref()).map(Found::doubt);
            of_way(account.as_ref(), nearest(&places.releases), "releases are below it")
                .and(limits.unwrap_or_default())
        }
        // The list of users may be back at the next try.
        Err(error @ AccountError::LookUp { .. }) => Found::doubt(Chain(&error).to_string()),
        Err(error) => Found::obstacle(Chain(&error).to_string()),
    };
    if let Some(path) = programs.working_directory.as_ref().filter(|path| !path.is_dir()) {
        let path = path.display();
        let text = format!(
            "working_directory {path} is not there; make it, or change service.NAME.working_directory"
        );
        found = found.and(Found::obstacle(text));
    }
    if let Err(error) = environment::read(&programs.environment_files) {
        let text = format!("{}; put it right, or change service.NAME.environment_files", Chain(&error));
        found = found.and(Found::obstacle(text));
    }
    found
}

/// Looks at what all services of a host share: where programs are run from, and what a start writes to.
pub(crate) fn at_places(places: &Places) -> Found {
    may_run_from(&places.releases).and(disk::room(&places.state))
}

/// Says that a port is taken, and by whom.
pub(crate) fn taken(by: &Listener) -> String {
    let port = by.address.port();
    format!(
        "port {port} is taken by {by}, which is no part of this service; stop it, or change service.NAME.port"
    )
}

/// Looks at the programs of one release, which is in `root`. Who may run them is not looked at: the store sees to that before a start.
pub(crate) fn at_release(
    programs: &Programs,
    variables: &BTreeMap<String, String>,
    root: &Path,
    migrates: bool,
) -> Found {
    if !root.is_dir() {
        return Found::default();
    }
    let read = environment::read(&programs.environment_files).unwrap_or_default();
    let path = read.get("PATH").or_else(|| variables.get("PATH"));
    let surroundings = executable::Surroundings {
        directory: programs.working_directory.as_deref().unwrap_or(root),
        path: path.map_or("", String::as_str),
    };
    let names = ["serve"].into_iter().chain(migrates.then_some("migrate"));
    names.fold(Found::default(), |found, name| {
        let file = root.join("bin").join(name);
        found.and(executable::look(&file, &format!("bin/{name}"), &surroundings))
    })
}

/// Whether the account can reach a path at all. Groups and access lists may help it where the mode bits of others do not.
fn of_way(account: Option<&Account>, path: &Path, why: &str) -> Found {
    let Some(account) = account else { return Found::default() };
    let Some(barrier) = account::barrier(account, path) else { return Found::default() };
    let text = format!("{barrier}; {why}, so let others enter it: chmod o+x");
    if is_closed(account, path) { Found::obstacle(text) } else { Found::doubt(text) }
}

/// Whether one of the directories of a path lets nobody in but its owner, who is somebody else.
fn is_closed(account: &Account, path: &Path) -> bool {
    let Ok(path) = fs::canonicalize(path) else { return false };
    let has_list = |path: &Path| {
        let lists = ["system.posix_acl_access", "system.nfs4_acl"];
        lists
            .iter()
            .any(|list| rustix::fs::getxattr(path, *list, &mut [0_u8; 0][..]).is_ok_and(|size| 0 < size))
    };
    let closed = |step: &Path| {
        fs::metadata(step).is_ok_and(|about| about.uid() != account.uid && about.mode() & 0o011 == 0)
    };
    account.uid != 0 && path.ancestors().any(|step| closed(step) && !has_list(step))
}

/// Whether the file system of releases lets programs be run from it.
fn may_run_from(releases: &Path) -> Found {
    let there = nearest(releases);
    match rustix::fs::statvfs(there) {
        Ok(about) if about.f_flag.contains(StatVfsMountFlags::NOEXEC) => Found::obstacle(format!(
            "releases are kept in {}, on a file system that is mounted noexec, so no program can be run from there; mount it with \
             exec, or move agent.state_dir",
            releases.display()
        )),
        _ => Found::default(),
    }
}

/// The path itself, or else the nearest directory above it that is there: what is not made yet will be made in it.
pub(crate) fn nearest(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"))
}

#[cfg(test)]
mod tests;
