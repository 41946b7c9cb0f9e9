//! Presents the keepers of all instances as a single supervisor.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join_all, select_all};
use model::{
    Fence, ReleaseId,
    excerpt::{self, INSTANCE_HEADING},
    host::{TAIL_LIMIT_BYTES, merge_observations},
};
use ports::{
    Fault, FaultKind, Supervisor,
    fault::Chain,
    supervisor::{Launch, Observation, Process, SupervisorError},
};

use super::{
    Count, INSTANCE_VARIABLE, Selection,
    latest::{LatestObservations, LogicalTime},
};

/// Runs all instances of a service. Migrations run through the first.
#[derive(Debug)]
pub struct Supervisors<S> {
    keepers: Arc<[S]>,
    count: Arc<Count>,
    newest: Arc<LatestObservations>,
    /// The instances that are started, stopped and kept running. Observations cover all.
    selected: Selection,
    /// The port of the first instance.
    port: u16,
}

impl<S: Supervisor> Supervisors<S> {
    /// Creates a supervisor for each possible instance. The first listens on `port`.
    pub fn new(make: impl FnMut(usize) -> S, count: Arc<Count>, port: u16) -> Self {
        let newest = Arc::new(LatestObservations::new(count.upper_bound()));
        Self {
            keepers: (0..count.upper_bound()).map(make).collect(),
            count,
            newest,
            selected: Selection::default(),
            port,
        }
    }

    /// The same keepers, limited to `selected`.
    #[must_use]
    pub fn select(&self, selected: Selection) -> Self {
        let keepers = self.keepers.clone();
        let count = self.count.clone();
        let newest = self.newest.clone();
        Self { keepers, count, newest, selected, port: self.port }
    }

    async fn observe_all(&self) -> Result<Vec<Observation>, SupervisorError> {
        let requested_at = self.newest.begin_request();
        let observations = join_all(self.keepers.iter().map(Supervisor::observe)).await;
        self.record_responses(requested_at, observations)
    }

    /// The observations of all keepers for a request made at `requested_at`, or the first error.
    fn record_responses(
        &self,
        requested_at: LogicalTime,
        answers: Vec<Result<Observation, SupervisorError>>,
    ) -> Result<Vec<Observation>, SupervisorError> {
        let record = |(number, answer): (usize, Result<_, SupervisorError>)| match answer {
            Ok(answer) => Ok(self.newest.record_response(number, requested_at, answer)),
            Err(error) => Err(self.with_instance_number(number, error)),
        };
        answers.into_iter().enumerate().map(record).collect()
    }

    /// Adds the instance number to a fault, if there are several instances.
    fn with_instance_number(&self, number: usize, error: SupervisorError) -> SupervisorError {
        match error {
            SupervisorError::Fault(mut fault) if self.keepers.len() > 1 => {
                fault.attempted = format!("instance {number}: {}", fault.attempted);
                SupervisorError::Fault(fault)
            }
            error => error,
        }
    }

    fn combined(&self, observations: &[Observation]) -> Observation {
        merge_observations(observations, self.count.current())
    }

    /// Adapts `launch` to one instance, by setting its fence, port and number.
    fn instance_launch(&self, launch: &Launch, fence: Fence, number: usize) -> Launch {
        let mut launch = Launch { fence, ..launch.clone() };
        let offset = u16::try_from(number).unwrap_or(u16::MAX);
        let port = self.port.saturating_add(offset);
        if let Some(socket) = &mut launch.options.socket {
            socket.set_port(port);
        }
        if self.port != 0 {
            launch.environment.insert("PORT".into(), port.to_string());
        }
        launch.environment.insert(INSTANCE_VARIABLE.into(), number.to_string());
        launch
    }

    fn first(&self) -> &S {
        // The count is at least 1.
        &self.keepers[0]
    }

    /// Extends the first keeper's response to a migration call with the state of all instances.
    async fn with_others(
        &self,
        answer: Result<Observation, SupervisorError>,
    ) -> Result<Observation, SupervisorError> {
        let first = answer.map_err(|error| self.with_instance_number(0, error))?;
        if self.keepers.len() == 1 {
            return Ok(first);
        }
        self.observe().await
    }
}

/// The fence under which to start `count` instances. Fails if the launch is stale, or conflicts
/// with a running instance.
fn start_fence(
    observations: &[Observation],
    count: usize,
    launch: &Launch,
) -> Result<Fence, SupervisorError> {
    let newest = observations.iter().filter_map(|observation| observation.fence).max();
    if let Some(newest) = newest.filter(|newest| launch.fence < *newest) {
        return Err(SupervisorError::Stale { offered: launch.fence, newest });
    }
    let runs: Vec<_> =
        observations.iter().filter_map(|observation| observation.process.started()).collect();
    let Some((fence, _)) = runs.first().copied() else { return Ok(launch.fence) };
    let occupied = |(fence, release): (Fence, &ReleaseId)| {
        Err(SupervisorError::Occupied { release: release.clone(), fence })
    };
    let other = runs.iter().find(|run| **run != (fence, &launch.release));
    if let Some(other) = other {
        return occupied(*other);
    }
    // If a start under the newest fence was interrupted, start the missing instances under that
    // same fence.
    let is_incomplete = runs.len() < count && newest == Some(fence);
    if is_incomplete || fence == launch.fence {
        Ok(fence)
    } else {
        occupied((fence, &launch.release))
    }
}

#[ports::async_trait]
impl<S: Supervisor> Supervisor for Supervisors<S> {
    async fn observe(&self) -> Result<Observation, SupervisorError> {
        Ok(self.combined(&self.observe_all().await?))
    }

    async fn changed(&self, last_change: u64) -> Result<Observation, SupervisorError> {
        loop {
            let observations = self.observe_all().await?;
            let current = self.combined(&observations);
            if last_change < current.change_count {
                return Ok(current);
            }
            let waits =
                self.keepers.iter().zip(&observations).map(|(keeper, observation)| {
                    Box::pin(keeper.changed(observation.change_count))
                });
            let (changed, number, _) = select_all(waits).await;
            changed.map_err(|error| self.with_instance_number(number, error))?;
        }
    }

    async fn start(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        let observations = self.observe_all().await?;
        if self.selected.is_all()
            && observations.iter().all(|observation| observation.process == Process::Stopped)
        {
            self.count.apply_wanted().map_err(|error| {
                let attempted = "record the number of instances";
                Fault::new(FaultKind::Transient, attempted, Chain(&error).to_string())
            })?;
        }
        let count = self.count.current();
        let keepers: Vec<_> = self.selected.of(self.keepers.iter().take(count)).collect();
        let observations: Vec<_> =
            self.selected.of(observations).map(|(_, observation)| observation).collect();
        let fence = start_fence(&observations, keepers.len(), launch)?;
        let starts = keepers.into_iter().map(|(number, keeper)| async move {
            let launch = self.instance_launch(launch, fence, number);
            // An instance that already runs returns its state, unless it is being stopped.
            keeper.start(&launch).await.map_err(|error| self.with_instance_number(number, error))
        });
        for started in join_all(starts).await {
            started?;
        }
        self.observe().await
    }

    async fn keep_running(
        &self,
        fence: Fence,
        auto_restart: bool,
    ) -> Result<Observation, SupervisorError> {
        let requested_at = self.newest.begin_request();
        let calls =
            self.keepers.iter().take(self.count.current()).enumerate().map(|(number, keeper)| {
                if self.selected.contains(number) {
                    keeper.keep_running(fence, auto_restart)
                } else {
                    keeper.observe()
                }
            });
        self.record_responses(requested_at, join_all(calls).await)?;
        self.observe().await
    }

    async fn stop(&self, fence: Fence, grace: Duration) -> Result<Observation, SupervisorError> {
        let requested_at = self.newest.begin_request();
        let stopped = self.keepers.iter().enumerate().map(|(number, keeper)| {
            if self.selected.contains(number) {
                keeper.stop(fence, grace)
            } else {
                keeper.observe()
            }
        });
        let observations = self.record_responses(requested_at, join_all(stopped).await)?;
        // For a partial stop, observe again: the other instances were last observed before the
        // grace period.
        if self.selected.is_all() { Ok(self.combined(&observations)) } else { self.observe().await }
    }

    async fn close_socket(&self) {
        let closed: Vec<_> = self
            .selected
            .of(self.keepers.iter())
            .map(|(_, keeper)| keeper.close_socket())
            .collect();
        join_all(closed).await;
    }

    /// Starts as many instances as ran before. A new count must be recorded, and the disk may not
    /// be writable.
    async fn rescue(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        for (number, keeper) in self.keepers.iter().enumerate().take(self.count.current()) {
            keeper.rescue(&self.instance_launch(launch, launch.fence, number)).await?;
        }
        self.observe().await
    }

    async fn migrate(&self, launch: &Launch) -> Result<Observation, SupervisorError> {
        let launch = self.instance_launch(launch, launch.fence, 0);
        let answer = self.first().migrate(&launch).await;
        self.with_others(answer).await
    }

    async fn stop_migration(
        &self,
        fence: Fence,
        grace: Duration,
    ) -> Result<Observation, SupervisorError> {
        let answer = self.first().stop_migration(fence, grace).await;
        self.with_others(answer).await
    }

    /// For a service, returns the output of the instances that exited, or of all if none has.
    async fn tail(
        &self,
        fence: Fence,
        migration: bool,
        limit: usize,
    ) -> Result<String, SupervisorError> {
        let count = self.count.current();
        if migration || count == 1 {
            return self.first().tail(fence, migration, limit).await;
        }
        let observations = self.observe_all().await?;
        let ended: Vec<usize> = (0..count)
            .filter(|number| matches!(observations[*number].process, Process::Exited { .. }))
            .collect();
        let instances = if ended.is_empty() { (0..count).collect() } else { ended };
        let heading = |number: usize| format!("{INSTANCE_HEADING}{number} ---\n");
        let share = (limit / instances.len()).saturating_sub(heading(count).len() + 1);
        let tails = join_all(
            instances.iter().map(|number| self.keepers[*number].tail(fence, false, share)),
        )
        .await;
        let mut text = String::new();
        for (number, tail) in instances.into_iter().zip(tails) {
            let tail = tail.map_err(|error| self.with_instance_number(number, error))?;
            if !tail.is_empty() {
                text.push_str(&heading(number));
                text.push_str(tail.trim_end_matches('\n'));
                text.push('\n');
            }
        }
        Ok(text)
    }
}

/// Masks a tail, and shortens it for a report. Each instance's output is handled separately,
/// because it was cut separately.
pub(crate) fn reported_tail(tail: &str, mask: &crate::masking::Mask) -> String {
    let sections = excerpt::sections(tail);
    let share = TAIL_LIMIT_BYTES / sections.len().max(1);
    let mut reported = String::new();
    for (heading, text) in sections {
        reported += &mask.excerpt(heading);
        reported += &excerpt::last_bytes(&mask.excerpt(&text), share.saturating_sub(heading.len()));
    }
    reported
}

#[cfg(test)]
mod tests;
