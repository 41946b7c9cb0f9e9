//! Saves the checkpoints of this host's services, and reads its holdings: the state that a new
//! cluster can adopt.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use host::{
    clock, ledger,
    secrets::store::Store,
    state_file::{self, FileError},
};
use model::{
    ClusterId, ServiceName,
    fleet::{Assignment, Checkpoint, Holdings},
};
use ports::fault::Chain;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};
use tracing::warn;

use crate::{context::Context, tasks::Task};

const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct CheckpointFile {
    /// The last cluster that knew this host's services, if its id is known.
    cluster: Option<ClusterId>,
    services: BTreeMap<ServiceName, Checkpoint>,
}

/// A damaged file counts as missing, because the ledgers have the most important facts too.
fn load(context: &Context) -> Option<CheckpointFile> {
    state_file::read(&context.state.checkpoints()).unwrap_or_else(|_| {
        warn!(file = %context.state.checkpoints().display(), "cannot read the checkpoints; they will be replaced");
        None
    })
}

/// Preserves the secrets and holdings that this host has from an earlier cluster, so that the new
/// cluster can adopt them. Call it before the host first opens a cluster's log.
pub(super) fn prepare_to_join(context: &Context) -> Result<(), FileError> {
    let settings = context.configuration.settings();
    // Include services that were removed from the configuration, because they may be added again
    // later.
    let unconfigured = host::orphans::removed(&settings).filter_map(|(name, _)| name.parse().ok());
    for name in settings.services.keys().cloned().chain(unconfigured) {
        let result = Store::of(context.state.path(), &name).keep_until_granted();
        result.map_err(|source| FileError::Write {
            path: context.state.service_path(&name),
            source,
        })?;
    }
    if load(context).is_none() && !holdings(context)?.is_empty() {
        state_file::write_private(&context.state.checkpoints(), &CheckpointFile::default())?;
    }
    Ok(())
}

/// Records the current cluster if there is no checkpoint file, as after an upgrade from an older
/// agent. The host needs the record to recognise its cluster after `reset-cluster`.
pub(super) fn record_cluster(context: &Context, cluster: &ClusterId) {
    if load(context).is_none() {
        let saved = CheckpointFile { cluster: Some(cluster.clone()), ..CheckpointFile::default() };
        // Ignore the error: the `save` task writes the file again, and reports a failure.
        let _ = state_file::write_private(&context.state.checkpoints(), &saved);
    }
}

/// The holdings to send to `cluster` on enrolment. Empty if that cluster has already received them.
pub(super) fn holdings_for(
    context: &Context,
    cluster: &ClusterId,
) -> Result<BTreeMap<ServiceName, Holdings>, FileError> {
    if load(context).is_none_or(|saved| saved.cluster.as_ref() == Some(cluster)) {
        return Ok(BTreeMap::new());
    }
    holdings(context)
}

pub(super) fn holdings(context: &Context) -> Result<BTreeMap<ServiceName, Holdings>, FileError> {
    let mut saved = load(context).unwrap_or_default().services;
    let mut all = BTreeMap::new();
    for name in context.configuration.settings().services.keys() {
        let path = context.state.service_path(name);
        let mut service_holdings = Holdings::of_service(&ledger::load(&path)?, saved.remove(name));
        let added =
            Store::of(context.state.path(), name).add_to(&mut service_holdings, clock::wall());
        added.map_err(|source| FileError::Read { path, source })?;
        all.insert(name.clone(), service_holdings);
    }
    let system = ServiceName::system();
    let service_holdings = Holdings::of_system(
        &host::system::load_ledger(context.state.path())?,
        saved.remove(&system),
    );
    all.insert(system, service_holdings);
    all.retain(|_, service_holdings| !service_holdings.is_empty());
    Ok(all)
}

/// Saves the checkpoints whenever they change.
pub(super) async fn save(
    task: Task,
    context: Arc<Context>,
    cluster: ClusterId,
    mut assignments: watch::Receiver<Arc<Assignment>>,
) {
    let mut saved = load(&context).unwrap_or_default();
    loop {
        let assignment = assignments.borrow_and_update().clone();
        let updated = saved.updated(&cluster, &assignment);
        let mut error = None;
        if updated != saved {
            match state_file::write_private(&context.state.checkpoints(), &updated) {
                Ok(()) => saved = updated,
                Err(cause) => error = Some(Chain(&cause).to_string()),
            }
        }
        task.record(error.as_ref());
        if error.is_some() {
            sleep(RETRY_PAUSE).await;
        } else if assignments.changed().await.is_err() {
            return;
        }
    }
}

impl CheckpointFile {
    fn updated(&self, cluster: &ClusterId, assignment: &Assignment) -> Self {
        // An assignment without services may mean that the cluster has not adopted this host's
        // holdings yet, so keep the saved checkpoints. The exception is a removal by the
        // cluster that they came from.
        if assignment.services.is_empty()
            && (assignment.removals.is_empty() || self.cluster.as_ref() != Some(cluster))
        {
            return self.clone();
        }
        let is_same_cluster = self.cluster.as_ref() == Some(cluster);
        let mut services = if is_same_cluster { self.services.clone() } else { BTreeMap::new() };
        services.retain(|name, _| !assignment.removals.contains_key(name));
        for (name, checkpoint) in assignment.checkpoints() {
            if services.get(name).is_none_or(|saved| checkpoint.replaces(saved)) {
                services.insert(name.clone(), checkpoint);
            }
        }
        Self { cluster: Some(cluster.clone()), services }
    }
}
