//! Deletes the services that an admin has removed from this host, and reports the results.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use host::driver::Reporter as _;
use model::{
    ServiceName,
    fleet::{AssignedRemoval, Assignment, RemovalState, Report},
};
use ports::fault::Chain;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::Services;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

type Removals = BTreeMap<ServiceName, AssignedRemoval>;

impl Services {
    /// Attempts each assigned removal, and returns them. No service may be opened meanwhile.
    pub(super) async fn run_removals(&self) -> Removals {
        let assignment = self.assignments.borrow().clone();
        if self.link.is_own_state(assignment.state.as_deref()) {
            for service in assignment.removals.keys() {
                self.run_removal(service).await;
            }
        }
        assignment.removals.clone()
    }

    async fn run_removal(&self, service: &ServiceName) {
        let Some(assigned) = self.assignments.borrow().removals.get(service).cloned() else {
            return;
        };
        let settings = self.context.configuration.settings();
        let (on_disk, _) = self.context.configuration.on_disk();
        let is_configured = settings.services.contains_key(service)
            || on_disk.settings.services.contains_key(service)
            || self.running_services.borrow().contains_key(service);
        let state = if is_configured {
            RemovalState::Failed { reason: "it is in the host's configuration".to_owned() }
        } else {
            let needed_now = || {
                let assignment = self.assignments.borrow();
                assignment.removals.get(service).unwrap_or(&assigned).keep.clone()
            };
            let store = &self.context.store;
            match host::removal::remove(&settings, store, service, &assigned, needed_now).await {
                Ok(kept) => RemovalState::Done { kept },
                Err(error) => RemovalState::Failed { reason: Chain(&error).to_string() },
            }
        };
        if state != assigned.removal.state {
            info!(%service, ?state, "removal of the service");
            self.status_changed.notify_one();
            let report = Report::Removal { id: assigned.removal.id, state };
            // The next attempt repeats a lost report.
            let _ = timeout(REPORT_TIMEOUT, self.link.report(service.clone(), report)).await;
        }
    }

    /// Returns when the removals have changed, or are due for another attempt.
    pub(super) async fn removals_due(&self, attempted: &Removals) {
        let mut assignments = self.assignments.clone();
        let differs = |assignment: &Arc<Assignment>| assignment.removals != *attempted;
        tokio::select! {
            true = async { assignments.wait_for(differs).await.is_ok() } => (),
            () = sleep(RETRY_INTERVAL), if !attempted.is_empty() => (),
            else => std::future::pending().await,
        }
    }
}
