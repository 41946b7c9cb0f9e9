//! Performs one effect of the host machine, and returns the resulting event.
//!
//! This is where the work under both locks reaches the outside: the balancer, the release store,
//! the keeper and the probe. The host machine makes all decisions except one: whether a start can
//! reuse the result of [`PreVerification`](super::PreVerification).

use std::{sync::atomic::Ordering, time::Duration};

use model::{
    Fence, Release, ReleaseId,
    host::{Denied, Effect, Event, ObservedFault, Ticket},
};
use ports::{
    Fault,
    fault::Chain,
    supervisor::{Observation, SupervisorError},
};
use tokio::time::timeout;

use super::{convert, launch::LaunchPurpose, world::World};
use crate::clock;

/// Timeout for one call to the balancer, including its retries.
const BALANCER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one call to the keeper, in addition to the grace period of a stop.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for one attempt to stage a release.
const STAGE_TIMEOUT: Duration = Duration::from_secs(1800);

/// How much output to read after a failure. This is more than a report holds, so that the error
/// message can be found above a long stack trace.
const TAIL_READ_BYTES: usize = 256 << 10;

impl World {
    /// Performs an effect that has a ticket, the id that pairs it with its result event. Returns
    /// `None` for other effects, which the driver handles itself.
    pub(super) async fn perform(&self, effect: Effect) -> Option<Event> {
        Some(match effect {
            Effect::Persist(_)
            | Effect::Propose { .. }
            | Effect::Log(_)
            | Effect::Beside(_)
            | Effect::Only(..) => return None,
            Effect::Observe { ticket } => {
                let result = self.call_keeper(Duration::ZERO, self.supervisor.observe()).await;
                let result = result.map_err(|error| convert::supervisor_fault(&error));
                Event::Observed { ticket, result }
            }
            Effect::QueryTargetHealth { ticket, age } => self.query_health(ticket, age).await,
            Effect::QueryStaged { ticket } => {
                let result =
                    with_timeout(KEEPER_TIMEOUT, "list staged releases", self.store.staged()).await;
                Event::StagedRead { ticket, result: result.map_err(|error| convert::fault(&error)) }
            }
            Effect::Stage { ticket, release, preflight } => {
                let result = if preflight {
                    self.stage_with_preflight(&release).await
                } else {
                    self.stage(&release).await
                };
                Event::StageEnded { ticket, result: result.map_err(|error| convert::fault(&error)) }
            }
            Effect::Collect { ticket, keep } => {
                self.collect_mirrors(&keep).await;
                let result =
                    with_timeout(STAGE_TIMEOUT, "collect old releases", self.store.collect(&keep))
                        .await;
                Event::Collected { ticket, result: result.map_err(|error| convert::fault(&error)) }
            }
            Effect::PrestartCheck { ticket, releases, first, .. } => {
                let mut obstacles = self.assets_obstacles(&releases).await;
                obstacles.extend(self.balancer_obstacles(&releases).await);
                let mut prestart = self.run_prestart_checks(releases, first).await;
                prestart.releases = obstacles.into_iter().chain(prestart.releases).collect();
                Event::PrestartChecked { ticket, obstacles: prestart }
            }
            Effect::Leave { ticket, next } => {
                if let Some(next) = next {
                    self.preverification.begin(self.store.clone(), &next, clock::now());
                }
                Event::Left { ticket, result: self.leave().await }
            }
            Effect::Join { ticket } => {
                self.preverification.cancel();
                Event::Joined { ticket, result: self.join().await }
            }
            Effect::Stop { ticket, fence, grace, close_socket } => {
                if close_socket && self.programs.holds_socket {
                    self.supervisor.close_socket().await;
                }
                let result = self.call_keeper(grace, self.supervisor.stop(fence, grace)).await;
                if close_socket {
                    self.record_remaining_listeners();
                }
                Event::Stopped { ticket, result: observed(result) }
            }
            Effect::VerifyAndStart { ticket, fence, release } => Event::Started {
                ticket,
                result: self.launch(fence, &release, LaunchPurpose::Serve).await,
            },
            Effect::KeepRunning { ticket, fence, auto_restart: keep } => {
                let result = self
                    .call_keeper(Duration::ZERO, self.supervisor.keep_running(fence, keep))
                    .await;
                Event::KeepRunningSet {
                    ticket,
                    result: result.map(drop).map_err(|error| convert::denied(&error)),
                }
            }
            Effect::Probe { ticket, is_new_release } => {
                Event::Probed { ticket, result: self.probe(is_new_release).await }
            }
            Effect::Migrate { ticket, fence, release, step } => Event::MigrateCalled {
                ticket,
                result: self.launch(fence, &release, LaunchPurpose::Task(step)).await,
            },
            Effect::StopMigration { ticket, fence, grace } => {
                let result =
                    self.call_keeper(grace, self.supervisor.stop_migration(fence, grace)).await;
                Event::MigrationStopped { ticket, result: observed(result) }
            }
            Effect::ReadTail { ticket, fence, migration } => {
                let result = self
                    .call_keeper(
                        Duration::ZERO,
                        self.supervisor.tail(fence, migration, TAIL_READ_BYTES),
                    )
                    .await;
                let result =
                    result.map(|tail| crate::instances::reported_tail(&tail, &self.mask()));
                Event::TailRead {
                    ticket,
                    result: result.map_err(|error| convert::supervisor_fault(&error)),
                }
            }
        })
    }

    async fn check_balancer(&self) -> Result<(), Fault> {
        let Some((balancer, target)) = &self.balancer else { return Ok(()) };
        let checked =
            with_timeout(timeout_of(&**balancer), "check the target", balancer.check(target)).await;
        self.context.is_balancer_usable.store(checked.is_ok(), Ordering::Relaxed);
        checked.map_err(|fault| Fault {
            attempted: format!("the balancer cannot be used: {}", fault.attempted),
            ..fault
        })
    }

    /// Stages the release and checks the balancer, so that no host is changed unless every host can
    /// be drained and readmitted (promise P9).
    async fn stage_with_preflight(&self, release: &Release) -> Result<(), Fault> {
        if release.is_uploaded() {
            // An uploaded release is staged before the check. Until it is staged, it is lost if the
            // agent restarts or the upload expires (promise P11).
            self.stage(release).await?;
            return self.check_balancer().await;
        }
        self.check_balancer().await?;
        self.stage(release).await
    }

    /// Repeats the balancer check for uploads that are not yet reported as staged. An upload is
    /// staged before that check, so a restarted agent would otherwise report it as staged
    /// although the check never passed.
    async fn balancer_obstacles(&self, releases: &[Release]) -> Vec<(ReleaseId, String)> {
        let assignment = self.context.assignments.borrow().clone();
        let assigned =
            self.definitions.service.as_ref().and_then(|name| assignment.services.get(name));
        let is_waiting = |release: &&Release| {
            release.is_uploaded()
                && !assignment.completed.contains(&release.id)
                && assigned.is_some_and(|it| {
                    it.stage.contains(release) && !it.staged.contains(&release.id)
                })
        };
        let waiting: Vec<&Release> = releases.iter().filter(is_waiting).collect();
        if waiting.is_empty() || self.context.is_balancer_usable.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let Err(fault) = self.check_balancer().await else { return Vec::new() };
        waiting.iter().map(|release| (release.id.clone(), Chain(&fault).to_string())).collect()
    }

    /// Stages a release and publishes its progress.
    async fn stage(&self, release: &Release) -> Result<(), Fault> {
        let progress = self.staging.begin(&release.id);
        let result =
            with_timeout(STAGE_TIMEOUT, "stage the release", self.store.stage(release, &progress))
                .await;
        self.staging.end();
        result?;
        self.prepare_staged(release).await?;
        // The prestart check shares a release's static assets. They are shared here too, because
        // during a change the host reports a release as staged without that check.
        self.share_assets(None).await;
        Ok(())
    }

    async fn query_health(&self, ticket: Ticket, age: Duration) -> Event {
        let result = match &self.balancer {
            Some((balancer, target)) => {
                with_timeout(
                    timeout_of(&**balancer),
                    "ask the balancer",
                    balancer.health_within(target, age),
                )
                .await
            }
            None => Err(no_balancer()),
        };
        match result {
            Ok((health, age)) => Event::TargetHealthRead { ticket, age, result: Ok(health) },
            Err(error) => Event::TargetHealthRead {
                ticket,
                age: Duration::ZERO,
                result: Err(convert::fault(&error)),
            },
        }
    }

    async fn join(&self) -> Result<(), ObservedFault> {
        let Some((balancer, target)) = &self.balancer else {
            return Err(convert::fault(&no_balancer()));
        };
        self.pass_domain_to_responder();
        let joined =
            with_timeout(timeout_of(&**balancer), "join the balancer", balancer.join(target)).await;
        joined.map_err(|error| convert::fault(&error))
    }

    async fn leave(&self) -> Result<Option<Duration>, ObservedFault> {
        let Some((balancer, target)) = &self.balancer else {
            return Err(convert::fault(&no_balancer()));
        };
        let result =
            with_timeout(timeout_of(&**balancer), "leave the balancer", balancer.leave(target))
                .await;
        result.map_err(|error| convert::fault(&error))
    }

    /// Verifies the release, and asks the keeper to start its service or its migration.
    async fn launch(
        &self,
        fence: Fence,
        release: &Release,
        purpose: LaunchPurpose<'_>,
    ) -> Result<Observation, Denied> {
        let migrate = matches!(purpose, LaunchPurpose::Task(_));
        let verified = async {
            let root = if migrate {
                None
            } else {
                self.preverification.end(&release.id, clock::now()).await
            };
            let root = match root {
                Some(root) => Ok(root),
                None => self.store.verify(&release.id).await,
            }?;
            if migrate {
                let checked = self.context.release_variables.check_schema(release, &root);
                checked.map_err(|why| {
                    Fault::new(ports::FaultKind::Permanent, "check the release", why)
                })?;
            }
            self.store.prepare_start(&release.id).await.map(|()| root)
        };
        let root = with_timeout(STAGE_TIMEOUT, "verify the release", verified).await;
        let root = root.map_err(|error| Denied::Fault(convert::fault(&error)))?;

        let launch = self
            .prepare_launch(fence, release, root, purpose)
            .await
            .map_err(|fault| Denied::Fault(convert::fault(&fault)))?;
        if !migrate {
            self.record_foreign_listeners().await?;
        }
        let result = if migrate {
            self.call_keeper(Duration::ZERO, self.supervisor.migrate(&launch)).await
        } else {
            self.call_keeper(Duration::ZERO, self.supervisor.start(&launch)).await
        };
        observed(result)
    }

    /// Starts a release that has served on this host, even if the start cannot be recorded.
    pub(crate) async fn rescue(
        &self,
        fence: Fence,
        release: &Release,
    ) -> Result<Observation, Denied> {
        let root =
            with_timeout(STAGE_TIMEOUT, "verify the release", self.store.verify(&release.id)).await;
        let root = root.map_err(|error| Denied::Fault(convert::fault(&error)))?;
        let launch = self
            .prepare_launch(fence, release, root, LaunchPurpose::Serve)
            .await
            .map_err(|fault| Denied::Fault(convert::fault(&fault)))?;
        observed(self.call_keeper(Duration::ZERO, self.supervisor.rescue(&launch)).await)
    }

    /// Calls the keeper with a timeout.
    pub(super) async fn call_keeper<T>(
        &self,
        grace: Duration,
        call: impl Future<Output = Result<T, SupervisorError>>,
    ) -> Result<T, SupervisorError> {
        let limit = KEEPER_TIMEOUT + grace;
        timeout(limit, call).await.unwrap_or_else(|_| {
            let text = format!("no answer within {} s", limit.as_secs());
            Err(Fault::new(ports::FaultKind::Transient, "call the supervisor", text).into())
        })
    }
}

fn observed(result: Result<Observation, SupervisorError>) -> Result<Observation, Denied> {
    result.map_err(|error| convert::denied(&error))
}

fn timeout_of(balancer: &dyn ports::Balancer) -> Duration {
    if balancer.has_own_timeout() { Duration::MAX } else { BALANCER_TIMEOUT }
}

fn no_balancer() -> Fault {
    Fault::new(ports::FaultKind::Permanent, "call the balancer", "the service has no balancer")
}

async fn with_timeout<T>(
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
