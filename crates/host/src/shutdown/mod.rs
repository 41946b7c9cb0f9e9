//! Drains and stops all services when the host shuts down. It runs after the agent has exited, and
//! needs no other host.
//!
//! Nothing is reported, and the ledger only records that the service must join again. So the next
//! agent resumes as after a power cut: it starts what the ledger allows (P14), and registers it.

mod order;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use futures_util::future::join_all;
use model::{
    ServiceName,
    host::{Ledger, MigrationRun, Observation, Process},
};
use ports::{Balancer, Fault, FaultKind, Target, TargetHealth, fault::Chain};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::{
    driver::{World, Worlds},
    ledger,
    runs::jobs,
};

/// The time for all drains and running migrations. `TimeoutStopSec` in the agent's unit must exceed
/// this plus [`STOP_LIMIT`].
const DRAIN_LIMIT: Duration = Duration::from_secs(60);
/// The time for running jobs to finish. The rest of [`DRAIN_LIMIT`] is for stopping them.
const JOB_LIMIT: Duration = Duration::from_secs(45);
/// The sum of the grace periods of all waves.
const STOP_LIMIT: Duration = Duration::from_secs(90);
/// Timeout for a keeper's answer, in addition to a grace period.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A service whose host machine is not running.
pub struct Service {
    pub name: ServiceName,
    /// The services that start before this one.
    pub after: BTreeSet<ServiceName>,
    pub ledger: Ledger,
    pub worlds: Worlds,
}

/// Drains all services at once, and then stops them in order. Returns whether all have stopped.
pub async fn run(services: &[Service]) -> bool {
    let drains =
        services.iter().flat_map(|service| service.sides().map(|side| service.drain(side)));
    tokio::join!(
        join_all(drains),
        join_all(services.iter().map(Service::await_migration)),
        join_all(services.iter().map(Service::end_jobs))
    );

    let waves =
        order::waves(services.iter().map(|service| (&service.name, &service.after)).collect());
    let deadline = Instant::now() + STOP_LIMIT;
    let mut all_stopped = true;
    for (done, wave) in waves.iter().enumerate() {
        let waves_left = u32::try_from(waves.len() - done).unwrap_or(u32::MAX);
        let limit = deadline.saturating_duration_since(Instant::now()) / waves_left;
        let members = services.iter().filter(|service| wave.contains(&&service.name));
        let stops =
            members.flat_map(|service| service.sides().map(move |side| service.stop(side, limit)));
        all_stopped &= !join_all(stops).await.contains(&false);
    }
    all_stopped
}

impl Service {
    /// Undoes a shutdown's drain, for a service that was started although the agent cannot run.
    pub async fn rejoin(&self) {
        let front = self.sides().find(|side| side.context.side == self.ledger.front());
        let Some((balancer, target)) = front.and_then(|side| side.balancer.as_ref()) else {
            return;
        };
        match with_timeout(JOIN_TIMEOUT, "join the balancer", balancer.join(target)).await {
            Ok(()) => ledger::unmark_returning(&self.dir()),
            Err(fault) => {
                warn!(service = %self.name, error = %Chain(&fault), "the service gets no requests yet; the agent's next start tries again");
            }
        }
    }

    fn dir(&self) -> PathBuf {
        ledger::service_dir(&self.worlds.first.context.directories.state, &self.name)
    }

    fn sides(&self) -> impl Iterator<Item = &World> {
        std::iter::once(&*self.worlds.first).chain(self.worlds.second.as_deref())
    }

    async fn drain(&self, side: &World) {
        let Some((balancer, target)) = &side.balancer else { return };
        // A service may run although its keeper does not answer.
        if observe(side).await.is_ok_and(|observation| is_stopped(&observation)) {
            return;
        }
        let policy = &self.ledger.policy;
        let deadline = Instant::now() + DRAIN_LIMIT;
        info!(service = %self.name, "draining for the shutdown");
        ledger::mark_returning(&self.dir());
        match with_timeout(
            policy.deadlines.drain.min(DRAIN_LIMIT),
            "drain",
            leave(&**balancer, target),
        )
        .await
        {
            Ok(()) => {
                sleep(policy.settle.min(deadline.saturating_duration_since(Instant::now()))).await;
            }
            Err(fault) => {
                warn!(service = %self.name, error = %Chain(&fault), "stopping without a complete drain");
            }
        }
    }

    /// Waits for a running migration. If it ends in time, the keeper records the result, and the
    /// next agent reports it.
    async fn await_migration(&self) {
        let migrates = |observation: Observation| {
            matches!(observation.migration, Some((_, MigrationRun::Running { .. })))
        };
        let ended = async {
            while observe(&self.worlds.first).await.is_ok_and(migrates) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(DRAIN_LIMIT, ended).await.is_err() {
            warn!(service = %self.name, "the shutdown will interrupt a migration");
        }
    }

    /// Waits for running jobs, and stops them after [`JOB_LIMIT`]. Jobs must end before the
    /// services that they may use. The next agent reports their results.
    async fn end_jobs(&self) {
        let began = Instant::now();
        while let Ok(running) =
            jobs::running(&self.worlds.first.context.directories.state, &self.name)
            && !running.is_empty()
            && began.elapsed() < DRAIN_LIMIT
        {
            if began.elapsed() >= JOB_LIMIT
                && let Err(error) = running.iter().try_for_each(|(run, _)| run.stop())
            {
                warn!(service = %self.name, %error, "cannot stop a job");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the side has stopped.
    async fn stop(&self, side: &World, limit: Duration) -> bool {
        let grace = self.ledger.policy.stop_grace.min(limit);
        let stop = async {
            let observation = observe(side).await?;
            let Some(fence) =
                observation.fence.max(self.ledger.fence).filter(|_| !is_stopped(&observation))
            else {
                return Ok(());
            };
            if side.programs.holds_socket {
                side.supervisor.close_socket().await;
            }
            side.supervisor.stop(fence, grace).await.map_err(keeper_fault)?;
            info!(service = %self.name, "stopped for the shutdown");
            Ok(())
        };
        let stopped = with_timeout(grace + KEEPER_TIMEOUT, "stop", stop).await;
        stopped
            .inspect_err(
                |fault| warn!(service = %self.name, error = %Chain(fault), "cannot stop the service"),
            )
            .is_ok()
    }
}

/// Deregisters the target, and waits until the balancer has drained it or its own drain time has
/// passed.
async fn leave(balancer: &dyn Balancer, target: &Target) -> Result<(), Fault> {
    let drain_time = loop {
        match balancer.leave(target).await {
            Err(fault) if !fault.kind.is_permanent() => {
                warn!(error = %Chain(&fault), "retrying the drain");
            }
            result => break result?,
        }
        sleep(POLL_INTERVAL).await;
    };
    let drained = async {
        while !matches!(balancer.health(target).await, Ok(TargetHealth::Absent)) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    with_timeout(drain_time.map_or(DRAIN_LIMIT, |time| time + 2 * POLL_INTERVAL), "drain", drained)
        .await
}

async fn observe(side: &World) -> Result<Observation, Fault> {
    let observed = async { side.supervisor.observe().await.map_err(keeper_fault) };
    Ok(with_timeout(KEEPER_TIMEOUT, "call the supervisor", observed)
        .await?
        .side(side.context.side)
        .clone())
}

/// A process that has exited does not count, because its keeper may restart it.
fn is_stopped(observation: &Observation) -> bool {
    observation.processes().iter().all(|process| *process == Process::Stopped)
}

fn keeper_fault(error: ports::supervisor::SupervisorError) -> Fault {
    Fault::new(FaultKind::Transient, "call the supervisor", error)
}

async fn with_timeout<T>(
    limit: Duration,
    attempted: &str,
    call: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    timeout(limit, call).await.unwrap_or_else(|_| {
        Err(Fault::new(
            FaultKind::Transient,
            attempted,
            format!("not finished within {} s", limit.as_secs()),
        ))
    })
}
