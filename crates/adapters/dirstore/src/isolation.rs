//! Denies a service's account access to the releases that it does not run, with an ACL on each
//! release root.
//!
//! A new release denies all services before its first file is written. Staging then allows each
//! service that uses it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use model::{ReleaseId, ServiceName};

pub use crate::acl::deny;
use crate::{acl, originals::Originals, usage::ReleaseUsage};

/// An empty directory in the store. Its ACL is copied to the root of each new release.
const TEMPLATE: &str = ".acl";

/// Serializes ACL changes, so that a pass over all releases cannot overwrite the access that
/// `allow` is granting.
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
        ReleaseUsage::read(&Originals::uses_path_in(self.releases)).unwrap_or_default().readers
    }

    /// Sets the accounts that are denied access to new releases.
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

/// Applies the default ACL to the empty root of a new release, which is a temporary directory in
/// the store.
pub(crate) fn restrict(releases: &Path, root: &Path) -> io::Result<()> {
    match acl::denied(&releases.join(TEMPLATE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        users => deny(root, &users?),
    }
}

pub(crate) fn allow(root: &Path, user: u32) -> io::Result<()> {
    let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let mut users = acl::denied(root)?;
    users.remove(&user);
    deny(root, &users)
}
