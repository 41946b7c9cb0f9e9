//! Drains this host when the cloud is about to terminate it, and readmits it if the termination is
//! cancelled.
//!
//! `model::termination` decides which requests go to the fleet and when the host may be terminated.
//! The fleet drains the host as it would for an operator. If it does not do so in time, for example
//! without a quorum, the host deregisters its own targets and leaves its processes running.
//!
//! By design, this module never stops a service before it has drained, and keeps no record of its
//! requests.

mod hook;
mod last_copies;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use model::{
    ServiceName,
    fleet::{Assignment, Mutation, PhaseKind, Reply},
    host::{Retirement, Sighting},
    termination::{self, Initiator, Notice, Remaining},
};
use ports::{Balancer, Fault, FaultKind, Lifecycle, Target, TargetHealth, fault::Chain};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use self::{
    hook::HookState,
    last_copies::{LastCopies, Notify},
};
use crate::{
    cluster::{link::Link, votes::is_vote_needed},
    context::Context,
    distribution::Distribution,
    services::RunningServices,
    tasks::Task,
};

/// Time between polls for a termination notice.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The poll interval while the host is draining.
const DRAINING_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive polls without a notice that count as a cancellation. A single poll may miss the
/// notice.
const POLLS_TO_CANCEL: u32 = 3;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the fleet to drain the host, before the host deregisters itself.
const FLEET_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the leader to move a vote that the cluster needs.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
const BALANCER_TIMEOUT: Duration = Duration::from_secs(10);

/// A service as seen by a drain: its status report, and the balancer target of each side.
#[derive(Clone)]
pub(crate) struct Drainable {
    pub(crate) service: ServiceName,
    pub(crate) sighting: watch::Receiver<Option<Sighting>>,
    pub(crate) targets: Vec<(Arc<dyn Balancer>, Target)>,
}

/// Polls for termination notices for as long as the agent runs. Returns immediately if the host is
/// not a cloud instance.
pub(crate) async fn run(
    task: Task,
    context: Arc<Context>,
    link: Link,
    distribution: Arc<Distribution>,
    assignments: watch::Receiver<Arc<Assignment>>,
    running: watch::Receiver<RunningServices>,
    notify: Notify,
) {
    let Some(cloud) = context.adapters.lifecycle(&context.settings) else { return };
    let (state_sender, state_receiver) = watch::channel(HookState::Idle);
    let copies = LastCopies {
        context,
        link: link.clone(),
        distribution,
        cloud: cloud.clone(),
        notify,
        assignments: assignments.clone(),
    };
    let watcher = NoticeWatcher {
        cloud: cloud.clone(),
        link,
        assignments,
        running,
        terminating: watch::Sender::new(None),
        may_terminate: watch::Sender::new(false),
    };
    tokio::join!(
        watcher.watch(&task, state_sender),
        hook::run(&*cloud, state_receiver),
        copies.run(watcher.terminating.subscribe(), &watcher.may_terminate),
    );
}

struct NoticeWatcher {
    cloud: Arc<dyn Lifecycle>,
    link: Link,
    assignments: watch::Receiver<Arc<Assignment>>,
    running: watch::Receiver<RunningServices>,
    terminating: watch::Sender<Option<Initiator>>,
    /// False while the termination must wait, because this host may have the last copy of a
    /// secret, an upload or data.
    may_terminate: watch::Sender<bool>,
}

impl NoticeWatcher {
    fn drainables(&self) -> Vec<Drainable> {
        self.running.borrow().values().map(|running| running.drainable.clone()).collect()
    }

    async fn watch(&self, task: &Task, state_sender: watch::Sender<HookState>) {
        // The notice that the host is draining for, and when it arrived.
        let mut draining: Option<(Notice, Instant)> = None;
        // Whether this host has removed itself from the balancer. If so, the drain continues even
        // after a cancellation: only the fleet can register the host again, and only after
        // draining it.
        let mut self_deregistered = false;
        let mut is_failing = false;
        let mut empty_polls = 0;
        loop {
            let polled = self.cloud.notice().await;
            task.record(polled.as_ref().err().map(|fault| Chain(fault)));
            if let Err(fault) = &polled
                && !is_failing
            {
                warn!(error = %Chain(fault), "cannot check for a termination notice");
            }
            is_failing = polled.is_err();
            if let Ok(active) = polled {
                empty_polls = if active.is_some() { 0 } else { empty_polls + 1 };
                let previous_notice = draining
                    .as_ref()
                    .filter(|_| empty_polls < POLLS_TO_CANCEL)
                    .map(|(notice, _)| notice.clone());
                let active = active.or(previous_notice);
                self_deregistered &= !self.drainables().iter().all(Drainable::is_drained);
                let before = draining.filter(|_| active.is_some() || self_deregistered);
                let since = before.as_ref().map(|(_, since)| *since);
                if let Some(Notice { initiator, reason }) =
                    active.as_ref().filter(|_| since.is_none())
                {
                    info!(
                        by = initiator.name(),
                        reason, "received a termination notice; draining this host"
                    );
                }
                let notice = active.clone().or(before.map(|(notice, _)| notice));
                draining = notice.map(|notice| (notice, since.unwrap_or_else(Instant::now)));
                if draining.is_some() || empty_polls >= POLLS_TO_CANCEL {
                    self.propose_requests(draining.as_ref().map(|(notice, _)| notice)).await;
                }
                self.terminating.send_replace(active.as_ref().map(|notice| notice.initiator));
                let mut hook_state = HookState::Idle;
                if let Some((_, since)) = &draining {
                    let remaining = self
                        .drain_all(since.elapsed() < FLEET_DRAIN_TIMEOUT, self_deregistered)
                        .await;
                    self_deregistered |= remaining.contains(&Remaining::Deregister);
                    let is_drained =
                        remaining.iter().all(|remaining| *remaining == Remaining::Nothing)
                            && *self.may_terminate.borrow()
                            && (since.elapsed() >= HANDOVER_TIMEOUT || !is_vote_needed(&self.link));
                    hook_state = active.map_or(HookState::Idle, |notice| {
                        HookState::of(notice.initiator, is_drained)
                    });
                }
                state_sender.send_if_modified(|current| {
                    std::mem::replace(current, hook_state) != hook_state
                });
            }
            sleep(if draining.is_some() { DRAINING_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Proposes the requests that follow from the notice. Failed ones are retried at the next poll.
    async fn propose_requests(&self, notice: Option<&Notice>) {
        let assignment = self.assignments.borrow().clone();
        for (service, by, request) in termination::requests(notice, self.link.host(), &assignment) {
            let mutation = Mutation::Request { service: service.clone(), by, request };
            let why = match self.link.propose(mutation, PROPOSAL_TIMEOUT).await {
                Ok((_, Reply::Refused(refusal))) => refusal.to_string(),
                Ok(_) => continue,
                Err(error) => Chain(&error).to_string(),
            };
            warn!(%service, why, "cannot drain or readmit this host through the fleet");
            return;
        }
    }

    /// Drains every service, and returns the remaining step of each. While `awaits_fleet` is set,
    /// the host waits for the fleet to drain it instead of deregistering itself.
    async fn drain_all(&self, awaits_fleet: bool, has_deregistered: bool) -> Vec<Remaining> {
        let assignment = self.assignments.borrow().clone();
        let drainables = self.drainables();
        let remaining = drainables.iter().map(|drainable| {
            let service_assignment = assignment.services.get(&drainable.service);
            // Termination would interrupt a migration or job, and leave its result unknown.
            let migrates = service_assignment
                .is_some_and(|service_assignment| service_assignment.migrate.is_some());
            let runs_job =
                assignment.jobs.values().flat_map(|jobs| &jobs.runs).any(|run| run.started);
            let remaining =
                drainable.drain(awaits_fleet && service_assignment.is_some(), has_deregistered);
            async move {
                match remaining.await {
                    Remaining::Nothing if migrates || runs_job => Remaining::Wait,
                    remaining => remaining,
                }
            }
        });
        join_all(remaining).await
    }
}

impl Drainable {
    fn is_drained(&self) -> bool {
        self.sighting.borrow().as_ref().is_some_and(|sighting| sighting.phase == PhaseKind::Parked)
    }

    async fn drain(&self, awaits_fleet: bool, has_deregistered: bool) -> Remaining {
        let Some(sighting) = self.sighting.borrow().clone() else { return Remaining::Wait };
        // In a blue-green update, the old release serves until the new one has joined the balancer,
        // which may never happen on a terminating host. So drain the old release as if no
        // update were in progress.
        let old_is_serving =
            sighting.health.other.is_some_and(|other| other.step == Retirement::Serving);
        let phase = if old_is_serving { PhaseKind::Steady } else { sighting.phase };
        let leaving = termination::TerminatingService {
            phase,
            drain_requested: awaits_fleet,
            has_balancer: !self.targets.is_empty(),
            target_health: None,
        };
        if leaving.remaining() != Remaining::AskBalancer {
            return leaving.remaining();
        }
        let remaining = join_all(self.targets.iter().map(|(balancer, target)| {
            self.drain_target(leaving, &**balancer, target, has_deregistered)
        }))
        .await;
        [Remaining::Deregister, Remaining::Wait]
            .into_iter()
            .find(|step| remaining.contains(step))
            .unwrap_or(Remaining::Nothing)
    }

    async fn drain_target(
        &self,
        leaving: termination::TerminatingService<'_>,
        balancer: &dyn Balancer,
        target: &Target,
        has_deregistered: bool,
    ) -> Remaining {
        let log_fault = |fault: &Fault| {
            warn!(service = %self.service, error = %Chain(fault), "cannot deregister from the balancer");
        };
        let health = with_timeout(balancer.health(target)).await;
        let is_unknown = health.is_err();
        let target_health = match health {
            Ok(target_health) => target_health,
            Err(fault) if fault.kind == FaultKind::MissingGroup => TargetHealth::Absent,
            // One group may be missing while another still has the target.
            Err(fault) if fault.kind.is_permanent() && !has_deregistered => TargetHealth::InService,
            Err(fault) => {
                log_fault(&fault);
                return Remaining::Wait;
            }
        };
        let remaining =
            termination::TerminatingService { target_health: Some(&target_health), ..leaving }
                .remaining();
        if remaining == Remaining::Deregister {
            info!(service = %self.service, "deregistering from the balancer, because the fleet has not drained this host");
            // A failure is retried at the next poll. Without a reading, that needs
            // `has_deregistered` to stay unset.
            let left = with_timeout(balancer.leave(target)).await.inspect_err(log_fault);
            if is_unknown && left.is_err_and(|fault| fault.kind != FaultKind::MissingGroup) {
                return Remaining::Wait;
            }
        }
        remaining
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let timed_out =
        |_| Err(Fault::new(FaultKind::Transient, "ask the balancer", "no answer in time"));
    timeout(BALANCER_TIMEOUT, call).await.unwrap_or_else(timed_out)
}
