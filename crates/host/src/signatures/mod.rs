//! Keeps a host from running a release that too few people have signed.
//!
//! Such a release does not count as staged, so the host machine stops nothing for it, and the fleet
//! does not count it as failed. Every start of `bin/serve` or `bin/migrate` goes through
//! [`ReleaseStore::prepare_start`], which also refuses it.
//!
//! Only the signatures come from the fleet. The rule, the signers, the cluster's name and the
//! content digest come from this host.

mod config_check;
mod guard;
pub mod keygen;
mod signers;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use model::{Release, ReleaseId};
use ports::{
    Fault, ReleaseStore,
    store::{Progress, ResolveSourceError},
};

pub use self::{config_check::warnings, guard::Guard};

/// A store that enforces one service's signature rule.
pub(crate) struct GuardedStore<R> {
    pub(crate) store: Arc<R>,
    /// `None` if the service requires no signatures.
    pub(crate) guard: Option<Guard>,
}

#[ports::async_trait]
impl<R: ReleaseStore> ReleaseStore for GuardedStore<R> {
    async fn resolve(&self, source: &str) -> Result<Release, ResolveSourceError> {
        self.store.resolve(source).await
    }

    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault> {
        let Some(guard) = &self.guard else { return self.store.stage(release, progress).await };
        // Check the signatures first. Staging reads the whole release, which is too costly to
        // repeat on every retry while signatures are missing, possibly for days.
        if self.store.staged().await?.contains(&release.id)
            && let Ok(content) = self.content_digest(&release.id).await
        {
            guard.admit(&release.id, content).await?;
        }
        self.store.stage(release, progress).await?;
        guard.admit(&release.id, self.content_digest(&release.id).await?).await
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        self.store.verify(release).await
    }

    async fn content_digest(&self, release: &ReleaseId) -> Result<String, Fault> {
        self.store.content_digest(release).await
    }

    async fn prepare_start(&self, release: &ReleaseId) -> Result<(), Fault> {
        if let Some(guard) = &self.guard {
            guard.admit(release, self.content_digest(release).await?).await?;
        }
        self.store.prepare_start(release).await
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        match &self.guard {
            Some(guard) => guard.admitted(&*self.store).await,
            None => self.store.staged().await,
        }
    }

    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        self.store.collect(keep).await
    }
}
