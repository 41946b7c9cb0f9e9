//! The keepers of both sides of a service. Calls go to one side, and every observation covers both.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use model::{Fence, host::Side};
use ports::{
    Supervisor,
    supervisor::{Launch, Observation, SupervisorError},
};

use super::latest::LatestObservations;

type ObserveResult = Result<Observation, SupervisorError>;

/// The directory of side B, inside the service's directory and with the same layout.
#[must_use]
pub fn beside_dir(service: &Path) -> PathBuf {
    service.join("beside")
}

/// The supervisor of one side.
#[derive(Debug)]
pub struct SideSupervisor<S> {
    side: Side,
    both: Arc<BothSides<S>>,
}

#[derive(Debug)]
struct BothSides<S> {
    first: S,
    second: Option<S>,
    newest: LatestObservations,
}

impl<S: Supervisor> SideSupervisor<S> {
    /// Creates the supervisor of side A.
    pub fn new(first: S, second: Option<S>) -> Self {
        Self {
            side: Side::A,
            both: Arc::new(BothSides { first, second, newest: LatestObservations::new(2) }),
        }
    }

    /// The supervisor of `side`, which shares the same keepers.
    #[must_use]
    pub fn for_side(&self, side: Side) -> Self {
        Self { side, both: self.both.clone() }
    }

    fn selected(&self) -> &S {
        self.both.second.as_ref().filter(|_| self.side == Side::B).unwrap_or(&self.both.first)
    }

    async fn with_other_side(&self, observation: Observation) -> ObserveResult {
        if self.both.second.is_some() { self.observe().await } else { Ok(observation) }
    }
}

#[ports::async_trait]
impl<S: Supervisor> Supervisor for SideSupervisor<S> {
    async fn observe(&self) -> ObserveResult {
        let BothSides { first, second, newest } = &*self.both;
        let Some(second) = second else { return first.observe().await };
        let requested_at = newest.begin_request();
        let (first, second) = tokio::join!(first.observe(), second.observe());
        Ok(newest.record_response(0, requested_at, first?).with_side_b(newest.record_response(
            1,
            requested_at,
            second?,
        )))
    }

    async fn changed(&self, last_change: u64) -> ObserveResult {
        let BothSides { first, second, .. } = &*self.both;
        let Some(second) = second else { return first.changed(last_change).await };
        loop {
            let current = self.observe().await?;
            if last_change < current.change_count {
                return Ok(current);
            }
            let second_change = current.side(Side::B).change_count;
            tokio::select! {
                changed = first.changed(current.change_count - second_change) => changed?,
                changed = second.changed(second_change) => changed?,
            };
        }
    }

    async fn start(&self, launch: &Launch) -> ObserveResult {
        self.with_other_side(self.selected().start(launch).await?).await
    }

    async fn keep_running(&self, fence: Fence, auto_restart: bool) -> ObserveResult {
        self.with_other_side(self.selected().keep_running(fence, auto_restart).await?).await
    }

    async fn stop(&self, fence: Fence, grace: Duration) -> ObserveResult {
        self.with_other_side(self.selected().stop(fence, grace).await?).await
    }

    async fn close_socket(&self) {
        self.selected().close_socket().await;
    }

    async fn rescue(&self, launch: &Launch) -> ObserveResult {
        self.with_other_side(self.selected().rescue(launch).await?).await
    }

    async fn migrate(&self, launch: &Launch) -> ObserveResult {
        self.with_other_side(self.selected().migrate(launch).await?).await
    }

    async fn stop_migration(&self, fence: Fence, grace: Duration) -> ObserveResult {
        self.with_other_side(self.selected().stop_migration(fence, grace).await?).await
    }

    async fn tail(
        &self,
        fence: Fence,
        migration: bool,
        limit: usize,
    ) -> Result<String, SupervisorError> {
        self.selected().tail(fence, migration, limit).await
    }
}
