//! Keeps applications on one host from reading each other's releases and folders.
//!
//! The ACLs deny only the accounts of other services, so web servers and cron can still read the
//! `current` link. They are set on directories that the agent owns, so a service cannot expose its
//! files by changing their modes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use config::{Settings, Store};
use dirstore::isolation::{Isolation, deny};
use model::{ReleaseId, ServiceName};
use supervisor::account;

use crate::{checks::service::directories, data, ledger, orphans, writable};

static NOTICE: Mutex<Option<String>> = Mutex::new(None);

/// A service, and an account that it has or had.
type User = (ServiceName, u32);

/// Updates all ACLs. `starting` is a service and the release that it is about to run, which its
/// ledger may not list yet. Does blocking I/O.
pub fn update(settings: &Settings, starting: Option<(&ServiceName, &ReleaseId)>) {
    let error = set_acls(settings, starting).err();
    *NOTICE.lock().unwrap_or_else(PoisonError::into_inner) = error.map(|error| {
        format!("cannot keep its applications from reading each other's files: {error}. Use a file system with POSIX ACLs")
    });
}

/// The failure of the last update.
pub fn notice() -> Option<String> {
    NOTICE.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

fn set_acls(settings: &Settings, starting: Option<(&ServiceName, &ReleaseId)>) -> io::Result<()> {
    let releases = directories(settings).releases;
    let store = Isolation::lock(&releases);
    let folders: Vec<(ServiceName, PathBuf)> = [writable::MIRRORS, writable::HOMES, data::FOLDER]
        .iter()
        .flat_map(|parent| entries(&settings.agent.state_dir.join(parent)))
        .collect();
    // A service counts for as long as it has files here, even if it is no longer declared.
    let has_several = settings.services.len() > 1
        || orphans::removed(settings).next().is_some()
        || folders.iter().any(|(service, _)| !settings.services.contains_key(service));
    let access = Access::read(settings, &store, starting, has_several);

    let all: BTreeSet<u32> = access.accounts.values().copied().collect();
    let is_nix = matches!(settings.store, Store::Nix(_));
    let mut allowed: BTreeMap<PathBuf, BTreeSet<u32>> = BTreeMap::new();
    for (release, root) in entries::<ReleaseId>(&releases) {
        // Any store path can be a dependency. This also removes the denials of older agents.
        let readers = if is_nix { all.clone() } else { access.release_readers(&release) };
        allowed.insert(root, readers);
    }
    for (service, folder) in folders {
        let mut readers = access.folder_readers(&service);
        if !settings.services.contains_key(&service) {
            // Only its files still show its account, which a renamed service may have too.
            let files = fs::read_dir(&folder).into_iter().flatten().flatten();
            readers.extend(files.filter_map(|file| Some(file.metadata().ok()?.uid())));
        }
        allowed.entry(folder).or_default().extend(readers);
    }
    // A shared persistent folder is a link to that of another service, which may have left the
    // host.
    for (service, folder) in entries::<ServiceName>(&settings.agent.state_dir.join(data::FOLDER)) {
        for (_, target) in entries::<String>(&folder) {
            for (_, users) in allowed.iter_mut().filter(|(other, _)| target.starts_with(other)) {
                users.extend(access.folder_readers(&service));
            }
        }
    }
    let mut result = if is_nix { Ok(()) } else { store.set_default(&all) };
    for (path, users) in allowed {
        if let Err(error) = deny(&path, &(&all - &users))
            && error.kind() != io::ErrorKind::NotFound
        {
            result = Err(io::Error::new(
                error.kind(),
                format!("set the ACL of {}: {error}", path.display()),
            ));
        }
    }
    result
}

struct Access<'a> {
    settings: &'a Settings,
    /// The services whose accounts an ACL can keep out.
    accounts: BTreeMap<&'a ServiceName, u32>,
    users: BTreeMap<ReleaseId, BTreeSet<User>>,
    current: BTreeMap<&'a ServiceName, ReleaseId>,
}

impl<'a> Access<'a> {
    fn read(
        settings: &'a Settings,
        store: &Isolation<'_>,
        starting: Option<(&ServiceName, &ReleaseId)>,
        has_several: bool,
    ) -> Self {
        let agent = rustix::process::geteuid().as_raw();
        let staged = store
            .users()
            .into_iter()
            .map(|(release, users)| (release, users.into_iter().collect()));
        let mut access = Self {
            settings,
            accounts: BTreeMap::new(),
            users: staged.collect(),
            current: BTreeMap::new(),
        };
        for (name, service) in settings.services.iter().filter(|_| has_several) {
            let login = account::resolve(
                service.programs.user.as_deref(),
                service.programs.group.as_deref(),
            );
            let uid = login.ok().flatten().map_or(agent, |login| login.account.uid);
            if uid != agent && uid != 0 {
                access.accounts.insert(name, uid);
            }
            let ledger = ledger::load(&ledger::service_dir(&settings.agent.state_dir, name))
                .unwrap_or_default();
            let next = starting.filter(|(service, _)| *service == name).map(|(_, release)| release);
            let current = next.or(ledger.front_release().map(|it| &it.id));
            access.current.extend(current.map(|release| (name, release.clone())));
            for release in
                ledger.release_history().chain(ledger.releases().map(|it| &it.id)).chain(next)
            {
                access.users.entry(release.clone()).or_default().insert((name.clone(), uid));
            }
        }
        access
    }

    /// The accounts of a service, and of the services in its `readable_by`.
    fn accounts_of(&self, name: &ServiceName) -> Vec<u32> {
        let admitted =
            self.settings.services.get(name).into_iter().flat_map(|service| &service.readable_by);
        admitted.chain([name]).filter_map(|service| self.accounts.get(service).copied()).collect()
    }

    fn release_readers(&self, release: &ReleaseId) -> BTreeSet<u32> {
        let users = self.users.get(release).into_iter().flatten();
        users
            .flat_map(|(service, uid)| self.accounts_of(service).into_iter().chain([*uid]))
            .collect()
    }

    /// The accounts that may read a service's folders. They include the other users of its current
    /// release, which belong to the same application. Sharing an earlier release does not
    /// count: it may have been pushed by mistake.
    fn folder_readers(&self, name: &ServiceName) -> BTreeSet<u32> {
        let same_application = self
            .current
            .get(name)
            .and_then(|release| self.users.get(release))
            .into_iter()
            .flatten();
        let own = self.users.values().flatten().filter(|(service, _)| service == name);
        same_application.chain(own).map(|(_, uid)| *uid).chain(self.accounts_of(name)).collect()
    }
}

/// The subfolders of `dir` whose names parse as `T`, with their canonical paths.
fn entries<T: std::str::FromStr>(dir: &Path) -> impl Iterator<Item = (T, PathBuf)> + use<T> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| {
        Some((
            entry.file_name().to_str()?.parse().ok()?,
            entry.path().canonicalize().ok().filter(|it| it.is_dir())?,
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of an ACL with only the entries for owner, group, mask and others.
    const PLAIN_ACL_BYTES: usize = 4 + 4 * 8;

    fn names_a_user(path: &Path) -> bool {
        rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0; 4096])
            .is_ok_and(|bytes| bytes > PLAIN_ACL_BYTES)
    }

    #[test]
    fn store_paths_are_open_to_every_service() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        let [fresh, denied] =
            ["libc", "erlang"].map(|name| store.join(format!("{}-{name}", "0".repeat(32))));
        fs::create_dir_all(&fresh).unwrap();
        fs::create_dir_all(&denied).unwrap();
        deny(&denied, &BTreeSet::from([1])).unwrap();
        assert!(names_a_user(&denied));

        let text = format!(
            "agent.state_dir = {:?}
            store = {{ kind = 'nix', store_dir = {store:?} }}
            service.web.user = 'nobody'
            service.worker.user = 'daemon'",
            dir.path()
        );
        let sources =
            [("1.toml".to_owned(), config::EXAMPLE.to_owned()), ("2.toml".to_owned(), text)];
        set_acls(&config::parse("test", &sources).unwrap(), None).unwrap();

        assert!(!names_a_user(&fresh));
        assert!(!names_a_user(&denied));
    }
}
