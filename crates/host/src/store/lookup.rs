//! Resolves the release that a channel names. The leader does this, even if its own host accepts no
//! system releases.

use std::{path::PathBuf, sync::Arc, time::Duration};

use dirstore::Archives;
use model::{Release, ServiceName};
use ports::{Fault, Origin, ReleaseStore, store::ResolveSourceError};
use tokio::sync::OnceCell;

use super::HostStore;

/// A store of script releases that is created on first use, and stages nothing.
pub(super) struct Lookup {
    dir: PathBuf,
    pub(super) origin: Arc<dyn Origin>,
    store: OnceCell<Archives>,
}

impl Lookup {
    pub(super) fn new(dir: PathBuf, origin: Arc<dyn Origin>) -> Self {
        Self { dir, origin, store: OnceCell::new() }
    }

    async fn store(&self) -> Result<&Archives, Fault> {
        let open = || async {
            Ok(Archives::new(
                dirstore::Store::for_system(self.dir.clone(), 0)?,
                self.origin.clone(),
            ))
        };
        self.store.get_or_try_init(open).await
    }
}

impl HostStore {
    /// Resolves a source for any service. Returns `None` if an archive is still being fetched after
    /// `max_wait`.
    ///
    /// # Errors
    /// As [`ReleaseStore::resolve`].
    pub async fn look_up(
        &self,
        service: &ServiceName,
        source: &str,
        max_wait: Duration,
    ) -> Result<Option<Release>, ResolveSourceError> {
        let store: &dyn ReleaseStore = match (self.of(service), nixstore::system_release(source)) {
            (Ok(store), _) => store,
            // This host may not have Nix. The store path is validated by the hosts that stage it.
            (Err(_), Some(release)) => return Ok(Some(release)),
            (Err(_), None) => self.lookup.store().await?,
        };
        match store.prepare(source, max_wait).await? {
            Some(_) => Ok(None),
            None => store.resolve(source).await.map(Some),
        }
    }
}
