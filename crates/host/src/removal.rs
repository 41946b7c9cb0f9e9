//! Stops a service that an admin has removed, and deletes its files. Each step can be repeated.

mod data;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use atomicfile::{blocking, remove_tree};
use config::{Programs, Settings};
use dirstore::isolation::Isolation;
use model::{ReleaseId, ServiceName, fleet::AssignedRemoval, host::Ledger};
use ports::{Fault, supervisor::SupervisorError};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

pub use self::data::list as list_data;
use crate::{
    checks::service::directories, current_link, images::Images, ledger,
    metadata_firewall::MetadataRule, orphans, responder, runs, secrets, state_file::FileError,
    store::HostStore, transfer, wiring, writable,
};

/// How long commands started with the `run` command may take to end, beyond the service's grace
/// period.
const RUN_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    #[error("stop its processes")]
    Processes(#[from] SupervisorError),
    #[error("stop its one-off commands")]
    Runs(#[source] io::Error),
    #[error("find the releases of other services")]
    Ledger(#[from] FileError),
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error("delete {}", path.display())]
    Delete { path: PathBuf, source: io::Error },
    #[error("delete its copies of releases")]
    Copies(#[source] io::Error),
    #[error("finish the interrupted restore of its data")]
    Restore(#[source] io::Error),
}

/// Removes a service that is not in `settings`. Returns a description of each folder that is kept.
///
/// `needed_now` lists the releases that the fleet needs on this host. It is called after the stop,
/// during which another service may have staged one of this service's releases.
pub async fn remove(
    settings: &Settings,
    store: &HostStore,
    service: &ServiceName,
    assigned: &AssignedRemoval,
    needed_now: impl FnOnce() -> BTreeSet<ReleaseId>,
) -> Result<Vec<String>, RemovalError> {
    let state = &settings.agent.state_dir;
    let dir = ledger::service_dir(state, service);
    // A damaged ledger must not keep the secrets on the host.
    let ledger = ledger::load(&dir).unwrap_or_default();
    responder::retire(&dir);
    stop_keepers(service, &dir, ledger.policy.stop_grace).await?;
    let timeout = ledger.policy.stop_grace + RUN_TIMEOUT;
    stop_runs(&runs::dir(state, service), timeout).await.map_err(RemovalError::Runs)?;
    if let Some(rule) = MetadataRule::of(service, &Programs::default(), state, &dir) {
        rule.renew(Duration::ZERO).await?;
    }
    delete(&state.join(current_link::FOLDER).join(service.as_str()))?;
    delete(&secrets::file_of(state, service))?;
    let unshared = blocking(|| unshared_releases(settings, service, &ledger, assigned))?;
    store.discard(&unshared - &needed_now()).await?;
    blocking(|| {
        delete(&dir)?;
        Images::of(state, service).remove().map_err(RemovalError::Copies)?;
        // This keeps the data in the mirrors, which may fail on a full or separate disk.
        if !assigned.removal.deletes_data {
            writable::remove_mirrors(state, service, &BTreeSet::new())
                .map_err(RemovalError::Copies)?;
        }
        delete(&state.join(writable::MIRRORS).join(service.as_str()))?;
        if assigned.removal.deletes_data {
            // Without the folders, the restore could never finish. It would block the services
            // that share them, and a new service of this name.
            transfer::finish_swaps(state, service).map_err(RemovalError::Restore)?;
            data::delete_unused(settings, service)
        } else {
            Ok(data::list(state, service))
        }
    })
}

async fn stop_keepers(
    service: &ServiceName,
    dir: &Path,
    grace: Duration,
) -> Result<(), SupervisorError> {
    let mut stops = JoinSet::new();
    for dir in orphans::keepers(dir) {
        let keeper = wiring::keeper(service, u64::MAX, dir, None);
        stops.spawn(async move { keeper.shut_down(grace).await });
    }
    stops.join_all().await.into_iter().collect()
}

async fn stop_runs(dir: &Path, timeout: Duration) -> io::Result<()> {
    let deadline = Instant::now() + timeout;
    let mut running = supervisor::runs::list(dir)?;
    running.retain(|(_, status)| status.exit.is_none());
    running.iter().try_for_each(|(run, _)| run.stop())?;
    for (run, _) in running {
        while run.status()?.exit.is_none() {
            if Instant::now() >= deadline {
                return Err(io::Error::other(format!("{} does not end", run.id())));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn unshared_releases(
    settings: &Settings,
    service: &ServiceName,
    ledger: &Ledger,
    assigned: &AssignedRemoval,
) -> Result<BTreeSet<ReleaseId>, RemovalError> {
    let mut staged = Isolation::lock(&directories(settings).releases).users();
    staged.retain(|_, users| users.contains_key(service));
    let own: BTreeSet<_> = assigned
        .releases
        .iter()
        .chain(ledger.release_history())
        .chain(staged.keys())
        .cloned()
        .collect();

    let mut needed =
        runs::releases_in_use(&settings.agent.state_dir).map_err(RemovalError::Runs)?;
    needed.extend(assigned.keep.iter().cloned());
    // Also keep the releases of other removed services, which may still be running unknown to the
    // fleet.
    for (_, dir) in orphans::removed(settings).filter(|(name, _)| name != service.as_str()) {
        needed.extend(ledger::load(&dir)?.releases().map(|release| release.id.clone()));
    }
    Ok(&own - &needed)
}

fn delete(path: &Path) -> Result<(), RemovalError> {
    remove_tree(path).map_err(|source| RemovalError::Delete { path: path.to_owned(), source })
}
