//! The keepers of both sides of a service: calls go to one side, and each answer tells of both.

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

use super::latest::Newest;

type Answer = Result<Observation, SupervisorError>;

/// The directory of side B, below the service's own. It is laid out like that one.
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
    newest: Newest,
}

impl<S: Supervisor> OnSide<S> {
    /// That of side A.
    pub fn new(first: S, second: Option<S>) -> Self {
        Self { side: Side::A, both: Arc::new(Both { first, second, newest: Newest::new(2) }) }
    }

    /// That of `side`, with the same keepers.
    #[must_use]
    pub fn on(&self, side: Side) -> Self {
        Self { side, both: self.both.clone() }
    }

    fn mine(&self) -> &S {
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
        let asked = newest.asks();
        let (first, second) = tokio::join!(first.observe(), second.observe());
        Ok(newest.hear(0, asked, first?).with(newest.hear(1, asked, second?)))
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
        self.with_other(self.mine().start(launch).await?).await
    }

    async fn keep_running(&self, fence: Fence, keep: bool) -> Answer {
        self.with_other(self.mine().keep_running(fence, keep).await?).await
    }

    async fn stop(&self, fence: Fence, grace: Duration) -> Answer {
        self.with_other(self.mine().stop(fence, grace).await?).await
    }

    async fn close_socket(&self) {
        self.mine().close_socket().await;
    }

    async fn rescue(&self, launch: &Launch) -> Answer {
        self.with_other(self.mine().rescue(launch).await?).await
    }

    async fn migrate(&self, launch: &Launch) -> Answer {
        self.with_other(self.mine().migrate(launch).await?).await
    }

    async fn stop_migration(&self, fence: Fence, grace: Duration) -> Answer {
        self.with_other(self.mine().stop_migration(fence, grace).await?).await
    }

    async fn tail(&self, fence: Fence, migration: bool, limit: usize) -> Result<String, SupervisorError> {
        self.mine().tail(fence, migration, limit).await
    }
}
