//! Saves the checkpoints of this host's services, and compares them with the log. Reads its
//! holdings: the state that a new cluster can adopt.

mod stored;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use host::{
    clock,
    data::Data,
    ledger,
    secrets::store::Store,
    state_file::{self, FileError},
};
use model::{
    ClusterId, ServiceName,
    fleet::{Assignment, Checkpoint, Checkpoints, Holdings, KeptData, Mutation, Report, since},
};
use ports::fault::Chain;
use tokio::{sync::watch, task::JoinSet, time::sleep};
use tracing::warn;

use self::stored::Stored;
use crate::{cluster::link::Link, context::Context, tasks::Task};

const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A damaged file counts as missing, because the ledgers have the most important facts too.
pub(super) fn load(context: &Context) -> Option<Checkpoints> {
    let stored = state_file::read(&context.state.checkpoints()).unwrap_or_else(|_| {
        warn!(file = %context.state.checkpoints().display(), "cannot read the checkpoints; they will be replaced");
        None
    });
    stored.map(Stored::unpack)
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
        state_file::write_private(&context.state.checkpoints(), &Checkpoints::default())?;
    }
    Ok(())
}

/// Records the current cluster if there is no checkpoint file, as after an upgrade from an older
/// agent. The host needs the record to recognise its cluster after `reset-cluster`.
pub(super) fn record_cluster(context: &Context, cluster: &ClusterId) {
    if load(context).is_none() {
        let saved = Checkpoints { cluster: Some(cluster.clone()), ..Checkpoints::default() };
        // Ignore the error: the `save` task writes the file again, and reports a failure.
        let _ = state_file::write_private(&context.state.checkpoints(), &saved);
    }
}

/// The holdings to send to `cluster` on enrolment. Empty if that cluster has already received them.
pub(super) fn holdings_for(
    context: &Context,
    cluster: &ClusterId,
) -> Result<BTreeMap<ServiceName, Holdings>, FileError> {
    if !is_foreign(context, cluster) {
        return Ok(BTreeMap::new());
    }
    holdings(context)
}

pub(super) fn holdings(context: &Context) -> Result<BTreeMap<ServiceName, Holdings>, FileError> {
    let mut all = read_holdings(context, load(context).unwrap_or_default())?;
    all.retain(|_, service_holdings| !service_holdings.is_empty());
    Ok(all)
}

/// The records that protect the data and the databases of removed services.
pub(super) fn kept_data(context: &Context) -> BTreeMap<ServiceName, KeptData> {
    let mut saved = load(context).unwrap_or_default();
    find_kept_data(context, &mut saved);
    saved.kept_data
}

fn find_kept_data(context: &Context, checkpoints: &mut Checkpoints) {
    checkpoints.list_kept_folders(|name| host::removal::list_data(context.state.path(), name));
}

/// Whether this host's checkpoints come from another cluster.
pub(super) fn is_foreign(context: &Context, cluster: &ClusterId) -> bool {
    load(context).is_some_and(|saved| saved.cluster.as_ref() != Some(cluster))
}

/// The fleet level that a new cluster needs to adopt this host's checkpoints.
pub(crate) fn level(context: &Context) -> u32 {
    let saved = load(context).unwrap_or_default();
    saved.services.values().map(Checkpoint::level).fold(saved.level, u32::max).max(since::ADOPTION)
}

fn read_holdings(
    context: &Context,
    saved: Checkpoints,
) -> Result<BTreeMap<ServiceName, Holdings>, FileError> {
    let mut saved = saved.services;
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
    Ok(all)
}

/// Saves the checkpoints of each `received` assignment, and then passes it on, without the services
/// for which this host's disk is ahead of the log.
pub(super) async fn run(
    task: Task,
    context: Arc<Context>,
    link: Link,
    mut received: watch::Receiver<Arc<Assignment>>,
    obeyed: watch::Sender<Arc<Assignment>>,
) {
    let mut checkpoints = load(&context).unwrap_or_default();
    let mut saved = checkpoints.clone();
    let mut reports = JoinSet::new();
    loop {
        let mut assignment = Assignment::clone(&received.borrow_and_update());
        let unreported = checkpoints.receive(link.cluster(), &mut assignment);
        find_kept_data(&context, &mut checkpoints);

        // A full disk must not keep the host from its assignment.
        let mut result = Ok(());
        if checkpoints != saved {
            let stored = Stored::pack(checkpoints.clone());
            result = state_file::write_private(&context.state.checkpoints(), &stored)
                .and(save_folders(&context, &assignment));
            if result.is_ok() {
                saved = checkpoints.clone();
            }
        }
        if **obeyed.borrow() != assignment {
            obeyed.send_replace(Arc::new(assignment));
        }

        if !unreported.is_empty() && reports.is_empty() {
            match read_holdings(&context, checkpoints.clone()) {
                Ok(holdings) => drop(reports.spawn(report(link.clone(), holdings, unreported))),
                Err(error) => result = Err(error),
            }
        }
        task.record(result.as_ref().err().map(|error| Chain(error)));

        tokio::select! {
            changed = received.changed() => if changed.is_err() { return },
            Some(_) = reports.join_next() => (),
            () = sleep(RETRY_PAUSE), if result.is_err() => (),
        }
    }
}

fn save_folders(context: &Context, assignment: &Assignment) -> Result<(), FileError> {
    for (name, summary) in &assignment.summaries {
        let lists = &summary.safeguards.folder_lists;
        // The service's runner reports a directory that cannot be created.
        if !lists.is_empty() && context.state.service(name).is_ok() {
            Data::of(context.state.path(), name).save_history(lists)?;
        }
    }
    Ok(())
}

/// Lets the fleet compare these services. Then pauses, because a lagging replica needs time to show
/// the result.
async fn report(
    link: Link,
    holdings: BTreeMap<ServiceName, Holdings>,
    services: BTreeSet<ServiceName>,
) {
    for (service, holdings) in holdings.into_iter().filter(|(name, _)| services.contains(name)) {
        let report = Report::Disk(holdings.into());
        let _ = link
            .propose(Mutation::Report { host: link.host().clone(), service, report }, RETRY_PAUSE)
            .await;
    }
    sleep(RETRY_PAUSE).await;
}
