//! Registers this host and its services with the fleet.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::refusal::lost_host_hint;
use host::{ledger, state_file::FileError};
use model::{
    Revision, ServiceName,
    advice::RemoveHost,
    fleet::{
        Assignment, Declaration, Enrolment, Mutation, Refusal, Rejection, Reply, UnsupportedLevel,
        since, supported_level,
    },
    host::Ledger,
};
use ports::fault::Chain;
use tokio::{sync::watch, time::timeout};
use tracing::{error, info};

use crate::{
    cluster::link::Link,
    context::Context,
    membership::{address_changes, checkpoints},
    services::{self, RunningServices},
    tasks::Task,
};

const AWAITS_ADOPTION: &str = "this host has services from another cluster; this one adopts them once all of its agents support that cluster's fleet level, and at least level 5";
/// Pause between enrolment attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long an enrolment waits for this host's zone. A later answer causes another enrolment.
const ZONE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two comparisons of the enrolled zone with the inventory's.
const ZONE_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two comparisons of the declarations with the configuration files.
const FILES_INTERVAL: Duration = Duration::from_secs(2);

/// This host's zone. `agent.zone` takes precedence over the inventory.
async fn own_zone(context: &Context) -> Option<String> {
    match &context.settings.agent.zone {
        Some(zone) => Some(zone.clone()),
        None => timeout(ZONE_TIMEOUT, context.inventory.own_zone()).await.ok().flatten(),
    }
}

async fn wait_for_zone_change(context: &Context, enrolled: Option<String>) {
    while own_zone(context).await == enrolled {
        tokio::time::sleep(ZONE_INTERVAL).await;
    }
}

pub(super) fn enrolment(
    context: &Context,
    declarations: BTreeMap<ServiceName, Declaration>,
    zone: Option<String>,
) -> Result<Enrolment, FileError> {
    let Context { settings, state, .. } = context;
    let read = |name: &ServiceName| Ok((name.clone(), ledger::load(&state.service_path(name))?));
    let ledgers: BTreeMap<ServiceName, Ledger> =
        declarations.keys().map(read).collect::<Result<_, FileError>>()?;
    let earlier_migrations =
        ledgers.iter().filter(|(_, ledger)| !ledger.migrated_before.is_empty());
    let earlier_migrations = earlier_migrations
        .map(|(name, ledger)| (name.clone(), ledger.migrated_before.iter().cloned().collect()));
    let migrated =
        ledgers.iter().filter_map(|(name, ledger)| Some((name.clone(), ledger.migrated()?)));
    let system_fence = host::system::load_ledger(state.path())?.fence();
    Ok(Enrolment {
        host: settings.agent.host.clone(),
        state: state.uuid().simple().to_string(),
        former_states: state.former_uuids().iter().map(|id| id.simple().to_string()).collect(),
        address: settings.agent.advertise,
        zone,
        declares: declarations,
        level: supported_level(),
        ledger_incarnation: ledgers
            .values()
            .filter_map(Ledger::newest_incarnation)
            .chain(system_fence.map(|it| it.incarnation))
            .max(),
        migrated: migrated.collect(),
        migrated_before: earlier_migrations.collect(),
        system: settings.system.as_ref().map(crate::system::declaration),
        holdings: BTreeMap::new(),
        kept_data: checkpoints::kept_data(context),
    })
}

/// The enrolment of a host that waits for the fleet level of its checkpoints. A new cluster below
/// that level would treat the host's services as new ones.
fn without_services(enrolment: Enrolment) -> Enrolment {
    Enrolment {
        declares: BTreeMap::new(),
        migrated: BTreeMap::new(),
        migrated_before: BTreeMap::new(),
        system: None,
        holdings: BTreeMap::new(),
        kept_data: BTreeMap::new(),
        ..enrolment
    }
}

/// Returns when this host's declarations differ from `declared`.
async fn wait_for_new_declarations(
    context: &Context,
    declared: &BTreeMap<ServiceName, Declaration>,
    running: &mut watch::Receiver<RunningServices>,
    mut assignments: watch::Receiver<Arc<Assignment>>,
) {
    let mut reloads = context.configuration.reloads();
    while services::declarations(context, &running.borrow_and_update()) == *declared {
        tokio::select! {
            Ok(()) = running.changed() => (),
            Ok(()) = reloads.changed() => (),
            // Also check on each new assignment, because a push may immediately follow an edit of
            // the configuration.
            Ok(()) = assignments.changed() => (),
            () = host::clock::tick(FILES_INTERVAL) => (),
        }
    }
}

/// Enrols this host at startup and whenever its services or its zone change. Enrols again if the
/// fleet does not know the host, or if a delayed enrolment from an earlier run of the agent has
/// replaced this one.
pub(crate) async fn enrol(
    task: Task,
    context: Arc<Context>,
    link: Link,
    mut running: watch::Receiver<RunningServices>,
    mut assignments: watch::Receiver<Arc<Assignment>>,
    enrolled: watch::Sender<Option<Revision>>,
) {
    let failed = &context.failed;
    loop {
        let zone = own_zone(&context).await;
        let declarations = services::declarations(&context, &running.borrow_and_update());
        let with_holdings = |base| {
            Ok(Enrolment { holdings: checkpoints::holdings_for(&context, link.cluster())?, ..base })
        };
        let enrolment =
            match enrolment(&context, declarations.clone(), zone.clone()).and_then(with_holdings) {
                Ok(enrolment) => enrolment,
                Err(error) => return drop(failed.send_replace(Some(Chain(&error).to_string()))),
            };
        let adoption_level = checkpoints::level(&context);
        let has_kept_data = !enrolment.kept_data.is_empty();
        let has_foreign_state = !enrolment.holdings.is_empty()
            || (has_kept_data && checkpoints::is_foreign(&context, link.cluster()));
        let awaits_adoption = has_foreign_state
            && context.predecessors.is_empty()
            && assignments.borrow().level < adoption_level;
        let enrolment = if awaits_adoption { without_services(enrolment) } else { enrolment };
        // The fleet ignores each of these fields below the given level, so enrol again once it
        // reaches that level.
        let fields = declarations.values().flat_map(|it| {
            [
                (it.notifies, since::WARNINGS),
                (it.beside_fallback || it.declines_jobs, since::FAST_ROLLOUTS),
            ]
        });
        let fields = fields.chain([(has_kept_data, since::KEPT_DATA)]);
        let dropped =
            fields.filter(|(is_set, level)| *is_set && assignments.borrow().level < *level);
        let awaited_level = dropped.map(|(_, level)| level).min();
        let answer = link.propose(Mutation::Enrol(enrolment), Duration::from_secs(5)).await;
        task.record(answer.as_ref().err());
        match answer {
            Ok((_, Reply::Refused(Refusal::AgentTooOld { supported, current: required, .. }))) => {
                failed.send_replace(Some(
                    UnsupportedLevel { supported, current: required }.to_string(),
                ));
                return;
            }
            Ok((_, Reply::Refused(refusal))) => {
                let hint = match &refusal {
                    Refusal::Rejected(Rejection::HostLost { host }) => {
                        lost_host_hint(host.as_str())
                    }
                    _ => format!(
                        "remove the old host with `{}`, or rename this one",
                        RemoveHost::ANY
                    ),
                };
                enrolled.send_replace(None);
                error!(%refusal, "the fleet rejected this host; {hint}");
                tokio::time::sleep(Duration::from_secs(5)).await;
                continue;
            }
            Ok((revision, _)) if awaits_adoption => {
                enrolled.send_replace(Some(revision));
                info!("{AWAITS_ADOPTION}");
                task.record(Some(AWAITS_ADOPTION));
                let is_ready = |assignment: &Arc<Assignment>| {
                    assignment.level >= adoption_level
                        || assignment.needs_enrolment(link.proposer(), revision)
                };
                if assignments.wait_for(is_ready).await.is_err() {
                    return;
                }
                continue;
            }
            Ok((revision, _)) => {
                enrolled.send_replace(Some(revision));
                let backs_up = |name| declarations.get(&name).is_some_and(|it| it.backs_up);
                let must_enrol_again = |assignment: &Arc<Assignment>| {
                    // Below level 3, the fleet dropped these parts of the enrolment.
                    let lacks_backup = assignment.without_backup.iter().cloned().any(backs_up);
                    let lacks_system = assignment.level >= since::SYSTEMS
                        && assignment.system.is_none()
                        && context.settings.system.is_some();
                    (revision <= assignment.revision && (lacks_backup || lacks_system))
                        || awaited_level.is_some_and(|level| assignment.level >= level)
                        || assignment.needs_enrolment(link.proposer(), revision)
                };
                address_changes::record_enrolled(&context);
                let changes = wait_for_new_declarations(
                    &context,
                    &declarations,
                    &mut running,
                    assignments.clone(),
                );
                let is_running = tokio::select! {
                    is_open = async { assignments.wait_for(must_enrol_again).await.is_ok() } => is_open,
                    () = changes => continue,
                    () = wait_for_zone_change(&context, zone) => true,
                };
                if !is_running {
                    return;
                }
            }
            Err(error) => tracing::debug!(error = %Chain(&error), "cannot enrol this host"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
