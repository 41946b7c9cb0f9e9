//! Keeps this host's copies of the secrets in step with its assignment, and reports what it has.

pub(crate) mod transfer;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use host::{clock, driver::Reporter as _, ledger, secrets::store::Store};
use model::{
    Backoff, ServiceName,
    fleet::{Assignment, Report, ServiceAssignment},
    secrets::{self, AssignedSecrets, BatchId, StoredSecrets},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{cluster::link::Link, context::Context, tasks::Task};

const BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(200), max: Duration::from_secs(10) };
/// The interval for deleting unused secret values, and for repairing the files that store secrets.
const INTERVAL: Duration = Duration::from_secs(30);
/// A failed fetch is reported only after this many attempts, because a peer may still be fetching
/// too.
const QUIET_ATTEMPTS: u32 = 3;
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(
    task: Task,
    context: Arc<Context>,
    link: Link,
    mut assignments: watch::Receiver<Arc<Assignment>>,
) {
    let mut failures = 0;
    let mut reloads = context.configuration.reloads();
    loop {
        let assignment = assignments.borrow_and_update().clone();
        let mut is_done = true;
        let mut error = None;
        for (service, service_assignment) in
            assignment.services.iter().filter(|_| link.is_own_state(assignment.state.as_deref()))
        {
            let assigned = assignment.secrets.get(service).cloned().unwrap_or_default();
            let store = Store::of(&context.settings.agent.state_dir, service);
            if !assignment.secrets.contains_key(service) && !store.exists() {
                continue;
            }
            let copy =
                LocalCopy { context: &context, link: &link, service, store, assigned: &assigned };
            error = copy.prune(&assignment, service_assignment).err().or(error);
            is_done &= copy.update(failures >= QUIET_ATTEMPTS).await;
        }
        task.record(error.as_ref());
        failures = if is_done { 0 } else { failures + 1 };
        tokio::select! {
            changed = assignments.changed() => if changed.is_err() { return },
            Ok(()) = reloads.changed() => (),
            () = sleep(if is_done { INTERVAL } else { BACKOFF.pause(failures) }) => (),
        }
    }
}

/// The reason why this host refuses new secrets for the service, if it does. An environment
/// variable can make a program execute code, so secrets are accepted only where the `run` command
/// is allowed.
pub(crate) fn refusal(context: &Context, service: &ServiceName) -> Option<String> {
    let settings = context.configuration.settings();
    let Some(configured) = settings.services.get(service) else {
        return Some(format!("it does not run {service}"));
    };
    let why = if configured.programs.run.is_some() {
        "it has run = false"
    } else {
        "it requires signatures"
    };
    (!configured.allows_run())
        .then(|| format!("{why}; set service.{service}.run = true there, and reload its agent"))
}

/// This host's copy of one service's secrets.
struct LocalCopy<'a> {
    context: &'a Context,
    link: &'a Link,
    service: &'a ServiceName,
    store: Store,
    assigned: &'a AssignedSecrets,
}

impl LocalCopy<'_> {
    fn prune(
        &self,
        assignment: &Assignment,
        service_assignment: &ServiceAssignment,
    ) -> Result<(), String> {
        if assignment.keeps_secrets(self.service) && self.store.has_values() {
            return Ok(());
        }
        atomicfile::blocking(|| {
            let dir = ledger::service_dir(&self.context.settings.agent.state_dir, self.service);
            let ledger = ledger::load(&dir).map_err(|error| error.to_string())?;
            let granted = service_assignment
                .change
                .iter()
                .flat_map(|change| [&change.to, &change.from])
                .flatten();
            let releases = ledger
                .releases()
                .chain(granted)
                .chain(service_assignment.migrate.as_ref().map(|it| &it.release));
            let jobs = assignment.jobs.get(self.service).into_iter().flat_map(|jobs| &jobs.runs);
            let releases = releases.chain(jobs.map(|run| &run.release));
            let mut in_use: BTreeSet<_> = releases.filter_map(|release| release.secrets).collect();
            in_use.extend(
                host::runs::secrets_in_use(&dir)
                    .map_err(|error| format!("list the runs: {error}"))?,
            );
            let masks = self.context.masks.of(self.service);
            let pruned = self.store.prune(
                self.assigned,
                assignment.revision,
                &in_use,
                clock::wall(),
                &masks,
            );
            pruned.map_err(|error| format!("delete old secrets of {}: {error}", self.service))
        })
    }

    /// Fetches missing values, and reports the result. Returns whether nothing is left to do.
    async fn update(&self, reports_failure: bool) -> bool {
        let refused =
            refusal(self.context, self.service).filter(|_| !self.assigned.values().is_empty());
        let fetched = if refused.is_none() { self.fetch().await } else { Ok(()) };
        let holdings =
            atomicfile::blocking(|| self.store.assemble(self.assigned, refused.is_none()));
        let is_done = fetched.is_ok() && holdings.fetch_error.is_none();
        let problem =
            refused.or(holdings.fetch_error).or(fetched.err().filter(|_| reports_failure));
        let holdings = StoredSecrets { fetch_error: problem, ..holdings };
        if holdings == self.assigned.stored {
            return is_done;
        }
        let report = self.link.report(self.service.clone(), Report::Secrets(holdings));
        timeout(REPORT_TIMEOUT, report).await.is_ok() && is_done
    }

    async fn fetch(&self) -> Result<(), String> {
        let mut missing = self.missing()?;
        if missing.is_empty() {
            return Ok(());
        }
        for peer in transfer::sources(self.link, self.service).await? {
            let Ok(values) = transfer::request(self.context, &peer, self.service, &missing).await
            else {
                continue;
            };
            if !values.is_empty() {
                atomicfile::blocking(|| self.store.receive(values, clock::wall()))
                    .map_err(|error| error.to_string())?;
                missing = self.missing()?;
            }
            if missing.is_empty() {
                return Ok(());
            }
        }
        let names: BTreeSet<&String> = missing.into_iter().map(|(_, name)| name).collect();
        Err(format!("no granted host that it can reach securely has {}", secrets::list(names)))
    }

    fn missing(&self) -> Result<BTreeSet<(&BatchId, &String)>, String> {
        let mut wanted = self.assigned.values();
        let found = atomicfile::blocking(|| self.store.find(wanted.iter().copied()));
        let found = found.map_err(|error| format!("read its secrets: {error}"))?;
        wanted.retain(|(batch, name)| {
            !found.get(*batch).is_some_and(|values| values.contains_key(*name))
        });
        Ok(wanted)
    }
}
