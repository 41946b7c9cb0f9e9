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

type Answer = Result<Observation, SupervisorError>;

/// The directory of side B, inside the service's directory and with the same layout.
#[must_use]
pub fn beside_dir(service: &Path) -> PathBuf {
    service.join("beside")
}

/// The supervisor of one side.
#[derive(Debug)]
pub struct OnSide<S> {
    side: Side,
    both: Arc<Both<S>>,
}

#[derive(Debug)]
struct Both<S> {
    first: S,
    second: Option<S>,
    newest: LatestObservations,
}

impl<S: Supervisor> OnSide<S> {
    /// Creates the supervisor of side A.
    pub fn new(first: S, second: Option<S>) -> Self {
        Self { side: Side::A, both: Arc::new(Both { first, second, newest: LatestObservations::new(2) }) }
    }

    /// The supervisor of `side`, which shares the same keepers.
    #[must_use]
    pub fn on(&self, side: Side) -> Self {
        Self { side, both: self.both.clone() }
    }

    fn selected(&self) -> &S {
        self.both.second.as_ref().filter(|_| self.side == Side::B).unwrap_or(&self.both.first)
    }

    async fn with_other(&self, answer: Observation) -> Answer {
        if self.both.second.is_some() { self.observe().await } else { Ok(answer) }
    }
}

#[ports::async_trait]
impl<S: Supervisor> Supervisor for OnSide<S> {
    async fn observe(&self) -> Answer {
        let Both { first, second, newest } = &*self.both;
        let Some(second) = second else { return first.observe().await };
        let asked = newest.begin_request();
        let (first, second) = tokio::join!(first.observe(), second.observe());
        Ok(newest.record_response(0, asked, first?).with(newest.record_response(1, asked, second?)))
    }

    async fn changed(&self, seen: u64) -> Answer {
        let Both { first, second, .. } = &*self.both;
        let Some(second) = second else { return first.changed(seen).await };
        loop {
            let now = self.observe().await?;
            if seen < now.change {
                return Ok(now);
            }
            let of_second = now.of(Side::B).change;
            tokio::select! {
                changed = first.changed(now.change - of_second) => changed?,
                changed = second.changed(of_second) => changed?,
            };
        }
    }

    async fn start(&self, launch: &Launch) -> Answer {
        self.with_other(self.selected().start(launch).await?).await
    }

    async fn keep_running(&self, fence: Fence, keep: bool) -> Answer {
        self.with_other(self.selected().keep_running(fence, keep).await?).await
    }

    async fn stop(&self, fence: Fence, grace: Duration) -> Answer {
        self.with_other(self.selected().stop(fence, grace).await?).await
    }

    async fn close_socket(&self) {
        self.selected().close_socket().await;
    }

    async fn rescue(&self, launch: &Launch) -> Answer {
        self.with_other(self.selected().rescue(launch).await?).await
    }

    async fn migrate(&self, launch: &Launch) -> Answer {
        self.with_other(self.selected().migrate(launch).await?).await
    }

    async fn stop_migration(&self, fence: Fence, grace: Duration) -> Answer {
        self.with_other(self.selected().stop_migration(fence, grace).await?).await
    }

    async fn tail(&self, fence: Fence, migration: bool, limit: usize) -> Result<String, SupervisorError> {
        self.selected().tail(fence, migration, limit).await
    }
}
