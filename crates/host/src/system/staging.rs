//! Stages and checks the system releases that the fleet wants, and removes old ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use model::{
    Release, ReleaseId, ServiceName, Timestamp,
    fleet::ServiceAssignment,
    system::{Kind, Verdict, ledger::Ledger},
};
use ports::fault::Chain;
use supervisor::guard;
use tokio::{sync::watch, time::timeout};
use tracing::warn;

use super::{SystemDeps, nixos};
use crate::{clock, driver::StagingProgress};

const STAGE_TIMEOUT: Duration = Duration::from_secs(1800);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The staging results collected so far.
#[derive(Debug, Clone, Default)]
pub(super) struct StagingState {
    pub(super) verdicts: BTreeMap<ReleaseId, Verdict>,
    pub(super) in_progress: Option<ReleaseId>,
    pub(super) progress: StagingProgress,
}

/// The next retry time and the current backoff of each failed release.
type Retries = BTreeMap<ReleaseId, (Timestamp, Duration)>;

impl SystemDeps {
    pub(super) async fn keep_staged(
        &self,
        mut ledgers: watch::Receiver<Ledger>,
        staged: watch::Sender<StagingState>,
    ) {
        let mut assignments = self.assignments.clone();
        let mut retries = Retries::new();
        let mut previous = None::<ServiceAssignment>;
        loop {
            let ledger = ledgers.borrow_and_update().clone();
            let assigned =
                assignments.borrow_and_update().services.get(&ServiceName::system()).cloned();
            let mut wake = None;
            // During a trial, checks and garbage collection must not rely on the running system.
            if let Some(assigned) = assigned.filter(|_| ledger.change.is_none()) {
                if previous.as_ref().is_some_and(|it| it.signatures != assigned.signatures) {
                    retries.values_mut().for_each(|(at, _)| *at = clock::now());
                }
                if previous.as_ref().is_none_or(|it| it.keep != assigned.keep) {
                    self.collect(&assigned, &ledger).await;
                }
                self.stage_due(&assigned.stage, &ledger, &mut retries, &staged).await;
                (previous, wake) = (Some(assigned), retries.values().map(|(at, _)| *at).min());
            }
            tokio::select! {
                Ok(()) = assignments.changed() => (),
                Ok(()) = ledgers.changed() => (),
                () = clock::sleep_until(wake) => (),
            }
        }
    }

    async fn stage_due(
        &self,
        wanted: &[Release],
        ledger: &Ledger,
        retries: &mut Retries,
        staged: &watch::Sender<StagingState>,
    ) {
        let is_wanted = |id: &ReleaseId| wanted.iter().any(|release| release.id == *id);
        retries.retain(|id, _| is_wanted(id));
        staged.send_modify(|staged| staged.verdicts.retain(|id, _| is_wanted(id)));
        for release @ Release { id, .. } in wanted {
            if staged.borrow().verdicts.contains_key(id)
                && retries.get(id).is_none_or(|(at, _)| clock::now() < *at)
            {
                continue;
            }
            staged.send_modify(|staged| staged.in_progress = Some(id.clone()));
            let progress = staged.borrow().progress.clone();
            let verdict = self.stage(release, ledger, &progress).await;
            let pause = retries
                .remove(id)
                .map_or(MIN_RETRY_DELAY, |(_, pause)| MAX_RETRY_DELAY.min(pause * 2));
            if matches!(verdict, Verdict::Refused(_) | Verdict::Unavailable(_)) {
                retries.insert(id.clone(), (clock::now() + pause, pause));
            }
            staged.send_modify(|staged| {
                staged.in_progress = None;
                staged.verdicts.insert(id.clone(), verdict);
            });
        }
    }

    async fn stage(
        &self,
        release: &Release,
        ledger: &Ledger,
        progress: &StagingProgress,
    ) -> Verdict {
        let fetched =
            timeout(STAGE_TIMEOUT, self.store.stage(release, &progress.begin(&release.id))).await;
        progress.end();
        let system = match fetched {
            Ok(Ok(Some(system))) => system,
            Ok(Ok(None)) => return Verdict::Unnamed,
            Ok(Err(fault)) => {
                return Verdict::Unavailable(
                    model::output::redact(&Chain(&fault).to_string()).to_string(),
                );
            }
            Err(_) => return Verdict::Unavailable("fetching it timed out".into()),
        };
        // The kernel of an earlier system is in /boot already, and a full /boot must not block a
        // rollback.
        let is_new = self.system.kind == Kind::Nixos && !ledger.has_run(&system);
        let has_room = || match guard::nixos::running().filter(|_| is_new) {
            Some(old) => {
                nixos::check_boot_space(Path::new("/boot"), Path::new(&old), Path::new(&system))
            }
            None => Ok(()),
        };
        let checked = self.check(&system, ledger).await.and_then(|_| has_room());
        checked.map_or_else(Verdict::Refused, |()| Verdict::Ready { system })
    }

    /// The systems that the host runs, or may have to go back to.
    pub(super) fn systems_in_use(&self, ledger: &Ledger) -> BTreeSet<String> {
        let assigned = self.assignments.borrow();
        let is_kept = |id: &ReleaseId| {
            assigned.services.get(&ServiceName::system()).is_none_or(|it| it.keep.contains(id))
        };
        let earlier =
            ledger.history.iter().filter(|(release, _)| release.as_ref().is_none_or(is_kept));
        let running = guard::nixos::running().filter(|_| self.system.kind == Kind::Nixos);
        earlier.map(|(_, system)| system).chain(&ledger.system).cloned().chain(running).collect()
    }

    async fn collect(&self, assigned: &ServiceAssignment, ledger: &Ledger) {
        let systems = self.systems_in_use(ledger);
        let collected = async {
            self.store.pin(&systems).await?;
            self.store.collect(&assigned.keep, &systems).await
        };
        if let Err(fault) = collected.await {
            warn!(error = %Chain(&fault), "cannot remove old system releases");
        }
    }
}
