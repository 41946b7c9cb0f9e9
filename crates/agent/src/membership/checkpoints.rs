//! Saves the checkpoints of this host's services, and reads what the host can offer to a new cluster.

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
struct Saved {
    /// The last cluster that knew this host's services, if its id is known.
    cluster: Option<ClusterId>,
    services: BTreeMap<ServiceName, Checkpoint>,
}

/// A damaged file counts as missing, because the ledgers have the most important facts too.
fn load(context: &Context) -> Option<Saved> {
    state_file::read(&context.state.checkpoints()).unwrap_or_else(|_| {
        warn!(file = %context.state.checkpoints().display(), "cannot read the checkpoints; they will be replaced");
        None
    })
}

/// Protects what this host has from an earlier cluster. Call it before the host first opens a cluster's log.
pub(super) fn prepare_to_join(context: &Context) -> Result<(), FileError> {
    let settings = context.configuration.settings();
    // These may be added again later.
    let unconfigured = host::orphans::removed(&settings).filter_map(|(name, _)| name.parse().ok());
    for name in settings.services.keys().cloned().chain(unconfigured) {
        let kept = Store::of(context.state.path(), &name).keep_until_granted();
        kept.map_err(|source| FileError::Write { path: context.state.service_path(&name), source })?;
    }
    if load(context).is_none() && !holdings(context)?.is_empty() {
        state_file::write_private(&context.state.checkpoints(), &Saved::default())?;
    }
    Ok(())
}

/// Records the cluster of a host that an older agent has run, so that the host recognises it after a reset.
pub(super) fn record_cluster(context: &Context, cluster: &ClusterId) {
    if load(context).is_none() {
        let saved = Saved { cluster: Some(cluster.clone()), ..Saved::default() };
        // `save` repeats the write, and reports its failure.
        let _ = state_file::write_private(&context.state.checkpoints(), &saved);
    }
}

/// This host's holdings, unless `cluster` has had them already.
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
        let mut held = Holdings::of_service(&ledger::load(&path)?, saved.remove(name));
        let added = Store::of(context.state.path(), name).add_to(&mut held, clock::wall());
        added.map_err(|source| FileError::Read { path, source })?;
        all.insert(name.clone(), held);
    }
    let system = ServiceName::system();
    let held = Holdings::of_system(&host::system::load_ledger(context.state.path())?, saved.remove(&system));
    all.insert(system, held);
    all.retain(|_, held| !held.is_empty());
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

impl Saved {
    fn updated(&self, cluster: &ClusterId, assignment: &Assignment) -> Self {
        // The cluster has this host's holdings only once it knows its services.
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
