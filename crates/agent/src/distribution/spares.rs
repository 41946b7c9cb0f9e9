//! Fetches *spares* from other hosts: releases that no rollout needs yet. Without them, replacing
//! hosts one by one would lose the rollback target, and a queued upload would exist on one host
//! only.

use std::{sync::Arc, time::Duration};

use config::Store;
use host::store::sources;
use model::{Backoff, Release, ServiceName, fleet::Assignment};
use ports::{Fault, ReleaseStore as _, parcels::PeerSource as _, store::Progress};
use tokio::{sync::watch, time::sleep};

use super::Distribution;
use crate::tasks::Task;

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(120) };

pub(crate) async fn run(
    task: Task,
    distribution: Arc<Distribution>,
    mut assignments: watch::Receiver<Arc<Assignment>>,
) {
    let mut failures = 0;
    loop {
        let spares = assignments.borrow_and_update().spares.clone();
        let mut errors = Vec::new();
        for (service, release) in &spares {
            errors.extend(
                distribution.copy_spare(service, release).await.err().map(|fault| (release, fault)),
            );
        }
        // Report only uploads. Other releases can be fetched from their source again.
        let lost = errors.iter().find(|(release, _)| release.is_uploaded());
        task.record(lost.map(|(_, fault)| ports::fault::Chain(fault).to_string()).as_ref());
        let changed =
            async { assignments.wait_for(|assignment| assignment.spares != spares).await.is_ok() };
        tokio::select! {
            is_open = changed => if is_open { failures = 0 } else { return },
            () = sleep(BACKOFF.pause(failures)), if !errors.is_empty() => failures += 1,
        }
    }
}

impl Distribution {
    pub(super) async fn copy_spare(
        &self,
        service: &ServiceName,
        release: &Release,
    ) -> Result<(), Fault> {
        if sources::check(&self.context.configuration.settings(), service, &release.source, false)
            .is_err()
        {
            return Ok(());
        }
        self.copy_unless_cached(service, release).await?;
        let Some(member) = self.own_member(service, &release.id) else { return Ok(()) };
        self.copy_unless_cached(service, &member).await
    }

    async fn copy_unless_cached(
        &self,
        service: &ServiceName,
        release: &Release,
    ) -> Result<(), Fault> {
        let store = self.context.store.of(service)?;
        let settings = self.context.configuration.settings();
        if store.staged().await?.contains(&release.id) {
            return Ok(());
        }
        // Nix closures are large, so do not copy one that a binary cache can supply when it is
        // needed.
        let kind = settings.release_rules(service).map_or(&settings.store, |rules| rules.store);
        let may_be_cached = matches!(kind, Store::Nix(_)) && !release.is_uploaded();
        if may_be_cached && store.parcels().is_available(&release.id, &release.source).await {
            return Ok(());
        }
        self.fetch(service, release, &Progress::ignored()).await?;
        store.stage(release, &Progress::ignored()).await
    }
}
