//! Closes releases to the accounts of services that do not run them, by an ACL on each root.
//!
//! A new release starts closed to all services, before its first file is written. Staging admits each that uses it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use model::{ReleaseId, ServiceName};

pub use crate::acl::deny;
use crate::{acl, originals::Originals, uses::Uses};

/// An empty directory in the store, whose ACL new releases copy.
const TEMPLATE: &str = ".acl";

/// Keeps an update of all releases from undoing a concurrent admission.
static LOCK: Mutex<()> = Mutex::new(());

/// Exclusive access to the ACLs of a store's releases.
pub struct Isolation<'a> {
    releases: &'a Path,
    _guard: MutexGuard<'static, ()>,
}

impl<'a> Isolation<'a> {
    #[must_use]
    pub fn lock(releases: &'a Path) -> Self {
        Self { releases, _guard: LOCK.lock().unwrap_or_else(PoisonError::into_inner) }
    }

    /// For each release, the services that have staged it, with their uids at that time.
    #[must_use]
    pub fn users(&self) -> BTreeMap<ReleaseId, BTreeMap<ServiceName, u32>> {
        Uses::read(&Originals::uses_in(self.releases)).unwrap_or_default().readers
    }

    /// Sets the accounts that new releases are closed to.
    ///
    /// # Errors
    /// The ACL cannot be set.
    pub fn set_default(&self, users: &BTreeSet<u32>) -> io::Result<()> {
        let template = self.releases.join(TEMPLATE);
        if users.is_empty() || !self.releases.exists() {
            return atomicfile::remove_tree(&template);
        }
        fs::create_dir_all(&template)?;
        deny(&template, users)
    }
}

/// Closes the empty root of a new release, which is a temporary directory in the store.
pub(crate) fn close(releases: &Path, root: &Path) -> io::Result<()> {
    match acl::denied(&releases.join(TEMPLATE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        users => deny(root, &users?),
    }
}

pub(crate) fn admit(root: &Path, user: u32) -> io::Result<()> {
    let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let mut users = acl::denied(root)?;
    users.remove(&user);
    deny(root, &users)
}
