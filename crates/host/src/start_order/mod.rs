//! Orders the first start of a host's services after a boot.
//!
//! A stopped service waits until each of its dependencies is healthy or has nothing to run, or
//! until its timeout expires. A service that is already running, or has nothing to run, does not
//! wait. So restarting the agent delays no service, and rollouts of different services stay
//! independent. The host machine is unaware of the wait, and none of its deadlines runs meanwhile.
//!
//! Stops and later starts are not ordered: a service must tolerate the restart of a dependency.

use std::{collections::BTreeMap, time::Duration};

use config::Service;
use futures_util::future::select_all;
use model::{
    ServiceName,
    fleet::{Availability, PhaseKind},
    host::{Ledger, Side, Sighting},
};
use ports::Supervisor;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

/// Time between two updates of the remaining wait.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for querying the keeper's process state. After a timeout the service does not wait, and
/// the host machine queries again.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The latest status of each service on this host.
pub type ServiceSightings = BTreeMap<ServiceName, watch::Receiver<Option<Sighting>>>;

/// The dependencies that one service waits for.
pub struct Order {
    service: ServiceName,
    dependencies: ServiceSightings,
    limit: Duration,
}

impl Order {
    /// Selects the service's configured dependencies from `all` services of this host.
    pub fn new(service: &ServiceName, configured: &Service, all: &ServiceSightings) -> Self {
        let dependencies = all.iter().filter(|(name, _)| configured.after.contains(name));
        let dependencies =
            dependencies.map(|(name, sighting)| (name.clone(), sighting.clone())).collect();
        Self { service: service.clone(), dependencies, limit: configured.after_limit }
    }

    /// Returns when the service's host machine may run. Until then, calls `report` repeatedly with
    /// the reason for the wait.
    pub async fn wait(
        mut self,
        ledger: &Ledger,
        supervisor: &dyn Supervisor,
        mut report: impl FnMut(String),
    ) {
        let should_run = ledger.serving.is_some() || ledger.change.is_some();
        if self.dependencies.is_empty() || !should_run || self.missing().is_empty() {
            return;
        }
        if !matches!(timeout(OBSERVE_TIMEOUT, supervisor.observe()).await, Ok(Ok(observation)) if observation.nothing_runs() && observation.side(Side::B).nothing_runs())
        {
            return;
        }
        let service = self.service.clone();
        let limit = self.limit;
        let until = Instant::now() + limit;
        info!(%service, "waiting for {} before starting, for at most {} s", self.missing().join(" and "), limit.as_secs());
        loop {
            let missing = self.missing().join(" and ");
            let left = until.saturating_duration_since(Instant::now());
            if missing.is_empty() {
                info!(%service, "starting: its dependencies are ready");
                return;
            }
            if left.is_zero() {
                warn!(%service, "starting although {missing} is not healthy after {} s", limit.as_secs());
                return;
            }
            report(format!("{missing} to be healthy, for at most {}s more", left.as_secs().max(1)));
            tokio::select! {
                () = self.any_changed() => (),
                () = sleep(left.min(REPORT_INTERVAL)) => (),
            }
        }
    }

    /// The names of the dependencies that are still awaited.
    fn missing(&self) -> Vec<&str> {
        let is_missing = |sighting: &watch::Receiver<Option<Sighting>>| {
            !sighting.borrow().as_ref().is_some_and(is_satisfied)
        };
        self.dependencies
            .iter()
            .filter(|(_, sighting)| is_missing(sighting))
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Waits until the status of any dependency changes.
    async fn any_changed(&mut self) {
        let changes = self.dependencies.values_mut().map(|sighting| Box::pin(sighting.changed()));
        if select_all(changes).await.0.is_err() {
            // The dependency's loop has ended, because the agent is stopping.
            std::future::pending::<()>().await;
        }
    }
}

/// Whether a dependency is usable, or need not be waited for.
fn is_satisfied(sighting: &Sighting) -> bool {
    let healthy = sighting.health.probe.as_ref().is_some_and(|probe| probe.passed);
    // Availability is `Unknown` until the first observation, and then `Out` if there is nothing to
    // run.
    let runs_nothing = sighting.release.is_none() && sighting.availability == Availability::Out;
    healthy
        || sighting.availability == Availability::In
        || runs_nothing
        || sighting.phase == PhaseKind::Parked
}

#[cfg(test)]
mod tests;
