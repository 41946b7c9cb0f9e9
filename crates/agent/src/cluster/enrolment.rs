//! Registers this host and its services with the fleet.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::{
    ServiceName,
    fleet::{Act, Assignment, Declaration, Enrolment, Outgrown, Refusal, Reply, supported_level},
    host::Ledger,
};
use ports::fault::Chain;
use tokio::sync::watch;
use tracing::error;

use crate::{
    cluster::{address_changes, link::Link},
    context::Context,
    services::{self, RunningServices},
    tasks::Task,
};
use host::{ledger, state_file::FileError};

/// Pause between two tries to enrol.
const ENROL_PAUSE: Duration = Duration::from_millis(500);

fn enrolment(
    context: &Context,
    declares: BTreeMap<ServiceName, Declaration>,
) -> Result<Enrolment, FileError> {
    let Context { settings, state, .. } = context;
    let read = |name: &ServiceName| Ok((name.clone(), ledger::load(&state.place_of(name))?));
    let ledgers: BTreeMap<ServiceName, Ledger> =
        declares.keys().map(read).collect::<Result<_, FileError>>()?;
    let before = ledgers.iter().filter(|(_, ledger)| !ledger.migrated_before.is_empty());
    let before =
        before.map(|(name, ledger)| (name.clone(), ledger.migrated_before.iter().cloned().collect()));
    let migrated = ledgers.iter().filter_map(|(name, ledger)| Some((name.clone(), ledger.migrated()?)));
    Ok(Enrolment {
        host: settings.agent.host.clone(),
        state: state.state().simple().to_string(),
        address: settings.agent.advertise,
        zone: settings.agent.zone.clone(),
        declares,
        level: supported_level(),
        obeyed: ledgers.values().filter_map(Ledger::obeyed).max(),
        migrated: migrated.collect(),
        migrated_before: before.collect(),
    })
}

/// Tells the fleet who this host is: at each start, when its services change, and whenever the fleet does not know it, or goes by what an
/// earlier run of the agent said, which has come late.
pub(crate) async fn enrol(
    task: Task,
    context: Arc<Context>,
    link: Link,
    mut running: watch::Receiver<RunningServices>,
    mut assigned: watch::Receiver<Arc<Assignment>>,
    knows: watch::Sender<bool>,
) {
    let failed = &context.failed;
    loop {
        let declares = services::declarations(&running.borrow_and_update());
        let enrolment = match enrolment(&context, declares.clone()) {
            Ok(enrolment) => enrolment,
            Err(error) => return drop(failed.send_replace(Some(Chain(&error).to_string()))),
        };
        let answer = link.propose(Act::Enrol(enrolment), Duration::from_secs(5)).await;
        task.record(answer.as_ref().err());
        match answer {
            Ok((_, Reply::Refused(Refusal::AgentTooOld { knows, at, .. }))) => {
                failed.send_replace(Some(Outgrown { knows, at }.to_string()));
                return;
            }
            Ok((_, Reply::Refused(refusal))) => {
                error!(%refusal, "the fleet does not take this host; remove the old one with `deployinator hosts remove HOST --reason WHY`, or give this one another name");
                tokio::time::sleep(Duration::from_secs(5)).await;
                continue;
            }
            Ok((revision, _)) => {
                knows.send_replace(true);
                let again = |now: &Arc<Assignment>| now.asks_who(link.proposer(), revision);
                address_changes::note_enrolled(&context);
                let goes_on = tokio::select! {
                    asked = async { assigned.wait_for(again).await.is_ok() } => asked,
                    changed = async { running.wait_for(|now| services::declarations(now) != declares).await.is_ok() } => changed,
                };
                if !goes_on {
                    return;
                }
            }
            Err(error) => tracing::debug!(error = %Chain(&error), "enrol"),
        }
        tokio::time::sleep(ENROL_PAUSE).await;
    }
}
