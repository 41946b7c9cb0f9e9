//! A service on one host: its real host machine, with a keeper, a store and a balancer that never
//! fail.

use std::{collections::BTreeSet, time::Duration};

use model::{
    Fence, ReleaseId,
    fleet::{Mutation, Report},
    host::{
        Answer, Denied, Effect, Event, Exit, HostMachine, Ledger, MigrationRun, Observation,
        PrestartResult, ProbeError, Process, ReportId, Setup, TargetHealth,
    },
};

use super::{World, scenario::Flaw};
use crate::{HostIndex, ServiceIndex, SimTime};

/// The balancer's deregistration delay, in milliseconds.
const DRAIN_MS: u64 = 200;
/// The duration of each call, in milliseconds. Faster answers make the host machine poll more
/// often.
const CALL_LATENCY_MS: u64 = 60;

/// The state that outlives an agent.
#[derive(Default)]
pub(super) struct Service {
    pub(super) ledger: Ledger,
    /// The running process: its release, its grant and its start time.
    pub(super) process: Option<(ReleaseId, Fence, SimTime)>,
    /// When the balancer's last request ends. `SimTime::MAX` while the target is registered.
    pub(super) requests_until: SimTime,
    staged: BTreeSet<ReleaseId>,
    migration: Option<(ReleaseId, MigrationRun)>,
    fence: Option<Fence>,
    observations: u64,
}

impl Service {
    pub(super) fn lose_processes(&mut self) {
        self.process = None;
        self.end_migration(Exit::Unknown);
    }

    fn end_migration(&mut self, exit: Exit) {
        if let Some((_, run)) = &mut self.migration
            && let MigrationRun::Running { fence, .. } = *run
        {
            *run = MigrationRun::Ended { fence, exit };
        }
    }

    fn observe(&mut self) -> Observation {
        self.observations += 1;
        let process =
            self.process.clone().map_or(Process::Stopped, |(release, fence, _)| Process::Running {
                release,
                fence,
                pid: 1,
                restarts: 0,
                ready: true,
                status: None,
                readiness_unknown: false,
            });
        let change = self.observations;
        let migration = self.migration.clone();
        Observation {
            change_count: change,
            process,
            migration,
            fence: self.fence,
            instances: Vec::new(),
            beside: None,
        }
    }

    /// Starts a release, or stops the process.
    fn set_process(
        &mut self,
        fence: Fence,
        release: Option<ReleaseId>,
        at: SimTime,
    ) -> Result<Observation, Denied> {
        if let Some(newest) = self.fence.filter(|newest| fence < *newest) {
            return Err(Denied::Stale { newest });
        }
        match (&self.process, release) {
            (Some((running, running_fence, _)), Some(release))
                if (running, *running_fence) == (&release, fence) => {}
            (Some((running, ..)), Some(_)) => {
                return Err(Denied::Occupied { text: format!("{running} runs") });
            }
            (_, release) => self.process = release.map(|release| (release, fence, at)),
        }
        self.fence = Some(fence);
        Ok(self.observe())
    }

    fn health(&self, is_healthy: bool, at: SimTime) -> TargetHealth {
        match self.requests_until {
            SimTime::MAX if is_healthy => TargetHealth::InService,
            SimTime::MAX => TargetHealth::Unhealthy { reason: String::new() },
            until if at < until => TargetHealth::Draining,
            _ => TargetHealth::Absent,
        }
    }
}

/// The agent's part of a service.
pub(super) struct Driver {
    machine: HostMachine,
    wake: SimTime,
    /// The last [`Event::Suspend`] of this run.
    pub(super) suspension: Option<Option<Fence>>,
}

impl Driver {
    pub(super) fn new(number: ServiceIndex, service: &Service) -> Self {
        let setup = Setup {
            has_balancer: number == 0,
            probe: true,
            notifies_ready: false,
            instances: 1,
            instances_at_once: None,
            beside: None,
            seed: 0,
        };
        Self { machine: HostMachine::new(setup, service.ledger.clone()), wake: 0, suspension: None }
    }
}

impl World {
    pub(super) fn is_healthy(&self, host: HostIndex, service: ServiceIndex) -> bool {
        let node = &self.nodes[host];
        let fails = self.flaw(host) == Some(Flaw::BreaksService)
            && service == node.running % node.services.len();
        node.services[service].process.is_some() && !fails
    }

    pub(super) fn deliver_event(&mut self, host: HostIndex, service: ServiceIndex, event: Event) {
        let now = self.now(host);
        let Some(agent) = &mut self.nodes[host].agent else { return };
        let driver = &mut agent.drivers[service];
        let effects = driver.machine.handle(event, now);
        let due = driver.machine.deadline().map(|due| self.at + due.0.saturating_sub(now.0));
        let due = due.filter(|due| *due < driver.wake || driver.wake <= self.at);
        driver.wake = due.unwrap_or(driver.wake);
        let name = &self.scenario.services[service];
        let status = driver.machine.status();
        if let Some(previous) = agent.statuses.get_mut(name).filter(|previous| **previous != status)
        {
            previous.clone_from(&status);
            self.trace(|| format!("h{host} service {service}: {status:?}"));
            self.wake_agent(host);
        }
        if let Some(due) = due {
            self.schedule_for_agent(host, due - self.at, move |world| {
                if world.nodes[host]
                    .agent
                    .as_ref()
                    .is_some_and(|agent| agent.drivers[service].wake == due)
                {
                    world.deliver_event(host, service, Event::DeadlinePassed);
                }
            });
        }
        for effect in effects {
            self.check_service_effect(host, service, &effect);
            if let Some(answer) = self.execute_effect(host, service, effect) {
                if let Event::Started { result: Ok(observation), .. }
                | Event::Stopped { result: Ok(observation), .. } = &answer
                {
                    let changed = Event::ProcessChanged(observation.clone());
                    self.schedule_for_agent(host, CALL_LATENCY_MS, move |world| {
                        world.deliver_event(host, service, changed);
                    });
                }
                self.schedule_for_agent(host, CALL_LATENCY_MS, move |world| {
                    world.deliver_event(host, service, answer);
                });
            }
        }
    }

    fn execute_effect(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        effect: Effect,
    ) -> Option<Event> {
        let at = self.at;
        let is_healthy = self.is_healthy(host, service);
        let local = &mut self.nodes[host].services[service];
        Some(match effect {
            Effect::Persist(ledger) => {
                local.ledger = *ledger;
                return None;
            }
            Effect::Propose { id, report } => {
                self.report(host, service, id, report);
                return None;
            }
            Effect::Log(_) | Effect::Beside(_) | Effect::Only(..) => return None,
            Effect::Observe { ticket } => Event::Observed { ticket, result: Ok(local.observe()) },
            Effect::QueryTargetHealth { ticket, .. } => Event::TargetHealthRead {
                ticket,
                age: Duration::ZERO,
                result: Ok(local.health(is_healthy, at)),
            },
            Effect::QueryStaged { ticket } => {
                Event::StagedRead { ticket, result: Ok(local.staged.clone()) }
            }
            Effect::Stage { ticket, release, .. } => {
                local.staged.insert(release.id);
                Event::StageEnded { ticket, result: Ok(()) }
            }
            Effect::Collect { ticket, .. } => Event::Collected { ticket, result: Ok(Vec::new()) },
            Effect::PrestartCheck { ticket, .. } => {
                Event::PrestartChecked { ticket, obstacles: PrestartResult::default() }
            }
            Effect::Leave { ticket, .. } => {
                local.requests_until = local.requests_until.min(at + DRAIN_MS);
                Event::Left { ticket, result: Ok(Some(Duration::from_millis(DRAIN_MS))) }
            }
            Effect::Join { ticket } => {
                local.requests_until = SimTime::MAX;
                Event::Joined { ticket, result: Ok(()) }
            }
            Effect::Stop { ticket, fence, .. } => {
                Event::Stopped { ticket, result: local.set_process(fence, None, at) }
            }
            Effect::VerifyAndStart { ticket, fence, release } => {
                Event::Started { ticket, result: local.set_process(fence, Some(release.id), at) }
            }
            Effect::KeepRunning { ticket, .. } => Event::KeepRunningSet { ticket, result: Ok(()) },
            Effect::Probe { ticket, .. } => {
                let result = is_healthy
                    .then_some(())
                    .ok_or_else(|| ProbeError::Service("status 503".into()));
                Event::Probed { ticket, result }
            }
            Effect::Migrate { ticket, fence, release, .. } => Event::MigrateCalled {
                ticket,
                result: Ok(self.migrate(host, service, fence, release.id)),
            },
            Effect::StopMigration { ticket, .. } => {
                local.end_migration(Exit::Signal(15));
                Event::MigrationStopped { ticket, result: Ok(local.observe()) }
            }
            Effect::ReadTail { ticket, .. } => {
                Event::TailRead { ticket, result: Ok(String::new()) }
            }
        })
    }

    fn report(&mut self, host: HostIndex, service: ServiceIndex, id: ReportId, report: Report) {
        let name = self.scenario.services[service].clone();
        let began = self.at;
        let mutation =
            Mutation::Report { host: self.cluster.names[host].clone(), service: name, report };
        self.propose(host, mutation, move |world, is_accepted| {
            let answer =
                if is_accepted { Answer::Accepted } else { Answer::Refused(String::new()) };
            let elapsed = Duration::from_millis(world.at - began);
            world.deliver_event(host, service, Event::ReportAnswered { id, answer, took: elapsed });
        });
    }

    fn migrate(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        fence: Fence,
        release: ReleaseId,
    ) -> Observation {
        match self.history.migrations.insert(release.clone(), fence) {
            Some(first) => {
                self.require(first == fence, "P2", || format!("{release} migrates twice"));
            }
            None => {
                self.hit("migration");
                self.nodes[host].services[service].migration =
                    Some((release, MigrationRun::Running { fence, pid: 2 }));
                let delay = self.rng.between(100, 4000);
                self.schedule_for_boot(host, delay, move |world| {
                    let local = &mut world.nodes[host].services[service];
                    local.end_migration(Exit::Code(0));
                    let event = Event::ProcessChanged(local.observe());
                    world.deliver_event(host, service, event);
                });
            }
        }
        self.nodes[host].services[service].observe()
    }
}
