//! Carries out one effect, and says what came of it. The host machine chooses; the one choice made here is whether what [`PreVerification`] has
//! verified serves a start.

use std::time::Duration;

use model::{
    Fence, Release,
    host::{Denied, Effect, Event, FaultSeen, Miss, TAIL_LIMIT_BYTES, Ticket},
};
use ports::{
    Fault,
    fault::Chain,
    supervisor::{Observation, Readiness, SupervisorError},
};
use tokio::time::timeout;

use super::{convert, world::World};
use crate::clock;

/// Longest time for one call to the balancer, its own retries included.
const BALANCER_LIMIT: Duration = Duration::from_secs(10);
/// Longest time for one call to the keeper, besides what stopping a process may take.
const KEEPER_LIMIT: Duration = Duration::from_secs(15);
/// Longest time for one attempt to stage a release.
const STAGE_LIMIT: Duration = Duration::from_secs(1800);

impl World {
    /// Carries out one effect that has a ticket; none of the others comes here.
    pub(super) async fn perform(&self, effect: Effect) -> Option<Event> {
        Some(match effect {
            Effect::Persist(_) | Effect::Propose { .. } | Effect::Log(_) | Effect::Beside(_) => return None,
            Effect::Observe { ticket } => {
                let result = self.keeper(Duration::ZERO, self.supervisor.observe()).await;
                let result = result.map_err(|error| convert::supervisor_fault(&error));
                Event::Observed { ticket, result }
            }
            Effect::QueryStanding { ticket, age } => self.query_standing(ticket, age).await,
            Effect::QueryStaged { ticket } => {
                let result = limited(KEEPER_LIMIT, "list staged releases", self.store.staged()).await;
                Event::StagedRead { ticket, result: result.map_err(|error| convert::fault(&error)) }
            }
            Effect::Stage { ticket, release, preflight } => {
                // Nothing is touched anywhere while one host could not be drained, or admitted again (P9).
                let usable = if preflight { self.check_balancer().await } else { Ok(()) };
                let result = match usable {
                    Ok(()) => self.stage(&release).await,
                    unusable => unusable,
                };
                Event::StageEnded { ticket, result: result.map_err(|error| convert::fault(&error)) }
            }
            Effect::Collect { ticket, keep } => {
                let result = limited(STAGE_LIMIT, "collect old releases", self.store.collect(&keep)).await;
                Event::Collected { ticket, result: result.map_err(|error| convert::fault(&error)) }
            }
            Effect::LookAhead { ticket, releases, first, .. } => {
                Event::LookedAhead { ticket, outlook: self.look_ahead(releases, first).await }
            }
            Effect::Leave { ticket, next } => {
                if let Some(next) = next {
                    self.ahead.begin(self.store.clone(), &next, clock::now());
                }
                Event::Left { ticket, result: self.leave().await }
            }
            Effect::Join { ticket } => {
                self.ahead.forget();
                Event::Joined { ticket, result: self.join().await }
            }
            Effect::Stop { ticket, fence, grace, close_socket } => {
                if close_socket && self.programs.holds_socket {
                    self.supervisor.close_socket().await;
                }
                let result = self.keeper(grace, self.supervisor.stop(fence, grace)).await;
                Event::Stopped { ticket, result: observed(result) }
            }
            Effect::VerifyAndStart { ticket, fence, release } => {
                Event::Started { ticket, result: self.launch(fence, &release, false).await }
            }
            Effect::KeepRunning { ticket, fence, keep } => {
                let result = self.keeper(Duration::ZERO, self.supervisor.keep_running(fence, keep)).await;
                Event::Kept { ticket, result: result.map(drop).map_err(|error| convert::denied(&error)) }
            }
            Effect::Probe { ticket } => Event::Probed { ticket, result: self.probe().await },
            Effect::Migrate { ticket, fence, release } => {
                Event::MigrateCalled { ticket, result: self.launch(fence, &release, true).await }
            }
            Effect::StopMigration { ticket, fence, grace } => {
                let result = self.keeper(grace, self.supervisor.stop_migration(fence, grace)).await;
                Event::MigrationStopped { ticket, result: observed(result) }
            }
            Effect::ReadTail { ticket, fence, migration } => {
                let result = self
                    .keeper(Duration::ZERO, self.supervisor.tail(fence, migration, TAIL_LIMIT_BYTES))
                    .await;
                let result = result.map(|tail| self.mask().excerpt(&tail));
                Event::TailRead { ticket, result: result.map_err(|error| convert::supervisor_fault(&error)) }
            }
        })
    }

    async fn check_balancer(&self) -> Result<(), Fault> {
        let Some((balancer, target)) = &self.balancer else { return Ok(()) };
        let checked = limited(BALANCER_LIMIT, "ask it", balancer.check(target)).await;
        checked.map_err(|fault| Fault {
            attempted: format!("the balancer cannot be used: {}", fault.attempted),
            ..fault
        })
    }

    /// Stages, and has everybody know how far it is meanwhile.
    async fn stage(&self, release: &Release) -> Result<(), Fault> {
        let progress = self.stages.begin(&release.id);
        let result = limited(STAGE_LIMIT, "stage the release", self.store.stage(release, &progress)).await;
        self.stages.end();
        result
    }

    async fn query_standing(&self, ticket: Ticket, age: Duration) -> Event {
        let read = match &self.balancer {
            Some((balancer, target)) => {
                limited(BALANCER_LIMIT, "ask the balancer", balancer.health_within(target, age)).await
            }
            None => Err(headless()),
        };
        match read {
            Ok((standing, age)) => Event::StandingRead { ticket, age, result: Ok(standing) },
            Err(error) => {
                Event::StandingRead { ticket, age: Duration::ZERO, result: Err(convert::fault(&error)) }
            }
        }
    }

    async fn join(&self) -> Result<(), FaultSeen> {
        let Some((balancer, target)) = &self.balancer else { return Err(convert::fault(&headless())) };
        let joined = limited(BALANCER_LIMIT, "join the balancer", balancer.join(target)).await;
        joined.map_err(|error| convert::fault(&error))
    }

    async fn leave(&self) -> Result<Option<Duration>, FaultSeen> {
        let Some((balancer, target)) = &self.balancer else { return Err(convert::fault(&headless())) };
        let left = limited(BALANCER_LIMIT, "leave the balancer", balancer.leave(target)).await;
        left.map_err(|error| convert::fault(&error))
    }

    /// Healthy is ready and more: a service that is asked to say so is not probed before it has.
    async fn probe(&self) -> Result<(), Miss> {
        if self.readiness == Readiness::Notify {
            let seen = self.keeper(Duration::ZERO, self.supervisor.observe()).await;
            let seen = seen.map_err(|error| Miss::Unasked(Chain(&error).to_string()))?;
            convert::readiness(&seen.of(self.site.side).process, |status| self.mask().excerpt(status))?;
        }
        let Some((prober, spec)) = &self.prober else { return Ok(()) };
        self.check_answerer()?;
        prober.probe(spec, self.address).await.map_err(|failure| convert::miss(failure, &self.mask()))
    }

    async fn launch(&self, fence: Fence, release: &Release, migrate: bool) -> Result<Observation, Denied> {
        let verified = async {
            let root = if migrate { None } else { self.ahead.end(&release.id, clock::now()).await };
            let root = match root {
                Some(root) => Ok(root),
                None => self.store.verify(&release.id).await,
            }?;
            self.store.begin(&release.id).await.map(|()| root)
        };
        let root = limited(STAGE_LIMIT, "verify the release", verified).await;
        let root = root.map_err(|error| Denied::Fault(convert::fault(&error)))?;
        let launch = self.describe(fence, release, root, migrate).await?;
        if !migrate {
            self.note_strangers().await?;
        }
        let result = if migrate {
            self.keeper(Duration::ZERO, self.supervisor.migrate(&launch)).await
        } else {
            self.keeper(Duration::ZERO, self.supervisor.start(&launch)).await
        };
        observed(result)
    }

    /// Starts a release that has served here, whether or not that can be recorded.
    pub(crate) async fn rescue(&self, fence: Fence, release: &Release) -> Result<Observation, Denied> {
        let root = limited(STAGE_LIMIT, "verify the release", self.store.verify(&release.id)).await;
        let root = root.map_err(|error| Denied::Fault(convert::fault(&error)))?;
        let launch = self.describe(fence, release, root, false).await?;
        observed(self.keeper(Duration::ZERO, self.supervisor.rescue(&launch)).await)
    }

    /// A call to the keeper, in bounded time.
    async fn keeper<T>(
        &self,
        grace: Duration,
        call: impl Future<Output = Result<T, SupervisorError>>,
    ) -> Result<T, SupervisorError> {
        let limit = KEEPER_LIMIT + grace;
        timeout(limit, call).await.unwrap_or_else(|_| {
            let text = format!("no answer within {} s", limit.as_secs());
            Err(Fault::new(ports::FaultKind::Transient, "call the keeper", text).into())
        })
    }
}

fn observed(result: Result<Observation, SupervisorError>) -> Result<Observation, Denied> {
    result.map_err(|error| convert::denied(&error))
}

fn headless() -> Fault {
    Fault::new(ports::FaultKind::Permanent, "call the balancer", "the service has none")
}

async fn limited<T>(
    limit: Duration,
    attempted: &str,
    call: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    timeout(limit, call).await.unwrap_or_else(|_| {
        let text = format!("no answer within {} s", limit.as_secs());
        Err(Fault::new(ports::FaultKind::Transient, attempted, text))
    })
}

#[cfg(test)]
mod tests;
