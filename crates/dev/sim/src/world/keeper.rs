//! Simulated keepers, with their durable records and their processes.

use model::{
    Fence, ReleaseId,
    fleet::Task,
    host::{
        Denied, Event, Exit, FaultKind, MigrationProgress, Observation, ObservedFault, Symptom,
        Ticket,
    },
};

use super::{Instance, SimEvent, World, faults::RECOVERY_LIMIT_MS};
use crate::{
    ServiceIndex, SimTime,
    scenario::{Defect, ReleaseSpec},
};

/// The delay before an exited process is restarted, in milliseconds.
const RESTART_DELAY_MS: u64 = 1_000;
/// The time that a process takes to exit on SIGTERM.
const SHUTDOWN_MS: u64 = 50;

/// A service's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProcessState {
    Stopped,
    Running(Process),
    Exited { release: ReleaseId, fence: Fence, exit: Exit, restarts: u32 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) release: ReleaseId,
    pub(crate) fence: Fence,
    pub(crate) pid: u32,
    pub(crate) restarts: u32,
    pub(crate) started: SimTime,
    /// When it first became healthy.
    pub(crate) healthy_since: Option<SimTime>,
    /// It answers its probe now.
    pub(crate) healthy: bool,
    /// It has received SIGTERM.
    pub(crate) stopping: bool,
}

/// A run of `bin/migrate`, `bin/contract` or `before_migrate`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MigrationRun {
    pub(crate) release: ReleaseId,
    pub(crate) fence: Fence,
    pub(crate) number: u64,
    pub(crate) task: Task,
    /// Its exit code, unless it is stopped.
    code: i32,
    /// A replacement keeper has started this backup or contract itself, and so sees its exit
    /// status.
    is_exit_known: bool,
    pub(crate) end: Option<Exit>,
}

/// A keeper's state.
#[derive(Debug, Clone)]
pub(crate) struct Keeper {
    pub(crate) state: ProcessState,
    pub(crate) keep_running: bool,
    pub(crate) newest_fence: Option<Fence>,
    pub(crate) migration: Option<MigrationRun>,
    pub(crate) newest_migration_fence: Option<Fence>,
    pub(crate) change_count: u64,
    /// An earlier keeper started the process, so its exit status is unknown.
    pub(crate) adopted: bool,
    /// The stop calls that wait for the process to exit, each with its agent's run.
    pub(crate) waiting: Vec<(Ticket, u64)>,
    pid: u32,
    migrations: u64,
}

impl Default for Keeper {
    fn default() -> Self {
        Self {
            state: ProcessState::Stopped,
            keep_running: false,
            newest_fence: None,
            migration: None,
            newest_migration_fence: None,
            change_count: 0,
            adopted: false,
            waiting: Vec::new(),
            pid: 100,
            migrations: 0,
        }
    }
}

impl Keeper {
    /// A replacement without a record. It keeps the counters, so that its processes get new ids.
    pub(super) fn without_record(&self) -> Self {
        Self {
            pid: self.pid,
            change_count: self.change_count,
            migrations: self.migrations,
            ..Self::default()
        }
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        match &self.state {
            ProcessState::Running(process) => Some(process),
            ProcessState::Stopped | ProcessState::Exited { .. } => None,
        }
    }

    pub(crate) fn observation(&self) -> Observation {
        let process = match &self.state {
            ProcessState::Stopped => model::host::Process::Stopped,
            ProcessState::Running(process) => model::host::Process::Running {
                release: process.release.clone(),
                fence: process.fence,
                pid: process.pid,
                restarts: process.restarts,
                ready: true,
                status: None,
                readiness_unknown: false,
            },
            ProcessState::Exited { release, fence, exit, restarts } => {
                model::host::Process::Exited {
                    release: release.clone(),
                    fence: *fence,
                    exit: *exit,
                    restarts: *restarts,
                    note: None,
                }
            }
        };
        let migration = self.migration.as_ref().map(|run| {
            let state = match run.end {
                None => model::host::MigrationRun::Running { fence: run.fence, pid: self.pid },
                Some(exit) => model::host::MigrationRun::Ended { fence: run.fence, exit },
            };
            (run.release.clone(), state)
        });
        Observation {
            change_count: self.change_count,
            process,
            migration,
            fence: self.newest_fence,
            instances: Vec::new(),
            beside: None,
        }
    }

    /// The pid of the latest process.
    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    pub(crate) fn is_migrating(&self) -> bool {
        self.migration.as_ref().is_some_and(|run| run.end.is_none())
    }
}

impl World {
    /// How a release of a service behaves.
    pub(crate) fn release_spec(&self, service: ServiceIndex, release: &ReleaseId) -> &ReleaseSpec {
        let releases = &self.scenario.service(service).releases;
        releases
            .iter()
            .find(|release_spec| release_spec.id == release.as_str())
            .unwrap_or(&releases[0])
    }

    /// The release's defect, if it affects this instance.
    pub(super) fn defect(&self, instance: Instance, release: &ReleaseId) -> Option<Defect> {
        let is_affected = self
            .scenario
            .service(instance.service)
            .faulty_instance
            .is_none_or(|only| only == instance.index);
        self.release_spec(instance.service, release)
            .defect_on(instance.host)
            .filter(|_| is_affected)
    }

    /// Whether requests that come to this host are answered.
    pub(crate) fn serves(&self, instance: Instance) -> bool {
        let node = &self.hosts[instance.host];
        node.has_power
            && node.host_stalls == 0
            && self
                .keeper(instance)
                .process()
                .is_some_and(|process| process.healthy && !process.stopping)
    }

    /// Checks the invariants on traffic after a change of this instance.
    pub(super) fn check_traffic(&mut self, instance: Instance) {
        self.check_invariants(|invariants, world| {
            invariants.batches.update(world, instance);
            invariants.users.update(world, instance)
        });
    }

    /// Records a failure that deployinator did not cause.
    pub(super) fn record_service_failure(&mut self, instance: Instance) {
        self.check_invariants(|invariants, _| {
            invariants.users.record_failure(instance);
            Ok(())
        });
    }

    /// Starts a process, and schedules its health changes and exit.
    pub(super) fn spawn(
        &mut self,
        instance: Instance,
        release: &ReleaseId,
        fence: Fence,
        restarts: u32,
    ) {
        let release_spec = self.release_spec(instance.service, release).clone();
        self.check_invariants(|invariants, world| invariants.check_spawn(world, instance, release));
        let started = self.at;
        let keeper = self.keeper_mut(instance);
        keeper.pid += 1;
        let pid = keeper.pid;
        keeper.adopted = false;
        keeper.state = ProcessState::Running(Process {
            release: release.clone(),
            fence,
            pid,
            restarts,
            started,
            healthy_since: None,
            healthy: false,
            stopping: false,
        });
        self.trace(|| format!("{instance}: {release} runs, pid {pid}"));
        let healthy_after = release_spec.healthy_after.ms() + 1;
        let has_conflict = self.scenario.service(instance.service).singleton
            && self.keeper(instance.other_side()).process().is_some();
        let exits_at_once = self.has_wrong_variable(instance, release, fence) || has_conflict;
        match exits_at_once.then_some(Defect::Exits).or(self.defect(instance, release)) {
            Some(Defect::Exits) => self.schedule(20, SimEvent::Exit { instance, pid }),
            Some(Defect::ExitsLater(delay)) => {
                self.schedule(healthy_after, SimEvent::Health { instance, pid, healthy: true });
                self.schedule(healthy_after + delay.ms(), SimEvent::Exit { instance, pid });
            }
            Some(Defect::FailsLate { symptom: Symptom::CrashLoop, after, .. }) => {
                // Once it has begun to crash, it does so sooner.
                let lifetime = if restarts == 0 { after.ms() } else { after.ms() / 5 };
                self.schedule(healthy_after, SimEvent::Health { instance, pid, healthy: true });
                self.schedule(healthy_after + lifetime, SimEvent::Exit { instance, pid });
            }
            Some(Defect::NeverHealthy) => (),
            Some(Defect::TurnsUnhealthy(delay) | Defect::FailsLate { after: delay, .. }) => {
                self.schedule(healthy_after, SimEvent::Health { instance, pid, healthy: true });
                self.schedule(
                    healthy_after + delay.ms() + 1,
                    SimEvent::Health { instance, pid, healthy: false },
                );
            }
            Some(Defect::FailsBalancerCheck | Defect::NoExec) | None => {
                self.schedule(healthy_after, SimEvent::Health { instance, pid, healthy: true });
            }
        }
        self.apply_outage(instance);
        self.notify_agent(instance);
    }

    pub(super) fn set_health(&mut self, instance: Instance, pid: u32, healthy: bool) {
        let at = self.at;
        let ProcessState::Running(process) = &mut self.keeper_mut(instance).state else { return };
        if process.pid != pid {
            return;
        }
        process.healthy = healthy;
        if healthy {
            process.healthy_since.get_or_insert(at);
        } else {
            self.record_service_failure(instance);
        }
        self.check_traffic(instance);
        self.trace(|| format!("{instance}: {}", if healthy { "healthy" } else { "unhealthy" }));
        self.schedule_health_check(instance);
    }

    pub(super) fn exit(&mut self, instance: Instance, pid: u32) {
        self.exit_unexpectedly(instance, pid, Exit::Code(1));
    }

    pub(super) fn exit_unexpectedly(&mut self, instance: Instance, pid: u32, exit: Exit) {
        let keeper = self.keeper_mut(instance);
        let ProcessState::Running(process) = &keeper.state else { return };
        if process.pid != pid || process.stopping {
            return;
        }
        let exit = if keeper.adopted { Exit::Unknown } else { exit };
        let process = process.clone();
        self.record_service_failure(instance);
        let keeper = self.keeper_mut(instance);
        keeper.state = ProcessState::Exited {
            release: process.release,
            fence: process.fence,
            exit,
            restarts: process.restarts,
        };
        if keeper.keep_running {
            self.schedule(RESTART_DELAY_MS, SimEvent::Restart { instance, pid });
        }
        self.trace(|| format!("{instance}: pid {pid} exits unexpectedly"));
        self.notify_agent(instance);
        self.schedule_health_check(instance);
    }

    pub(super) fn restart(&mut self, instance: Instance, pid: u32) {
        let keeper = self.keeper(instance);
        let ProcessState::Exited { release, fence, restarts, .. } = keeper.state.clone() else {
            return;
        };
        if keeper.keep_running && keeper.pid == pid && self.hosts[instance.host].has_power {
            self.spawn(instance, &release, fence, restarts + 1);
        }
    }

    /// Sends SIGTERM to the process.
    pub(super) fn terminate(&mut self, instance: Instance, grace: u64) {
        let ProcessState::Running(process) = &mut self.keeper_mut(instance).state else { return };
        process.stopping = true;
        let pid = process.pid;
        let release = process.release.clone();
        self.check_traffic(instance);
        let delay = if self.release_spec(instance.service, &release).ignores_sigterm {
            grace + 1
        } else {
            SHUTDOWN_MS.min(grace + 1)
        };
        self.trace(|| format!("{instance}: pid {pid} gets SIGTERM"));
        self.schedule(delay, SimEvent::Stopped { instance, pid });
    }

    pub(super) fn on_stopped(&mut self, instance: Instance, pid: u32) {
        let keeper = self.keeper_mut(instance);
        if keeper.process().is_some_and(|process| process.pid == pid) {
            keeper.state = ProcessState::Stopped;
            self.notify_agent(instance);
        }
        let keeper = self.keeper_mut(instance);
        let waiting = std::mem::take(&mut keeper.waiting);
        let observation = self.observation(instance);
        for (ticket, run) in waiting {
            if self
                .instances(instance)
                .any(|sibling| self.keeper(sibling).waiting.contains(&(ticket, run)))
            {
                continue;
            }
            let event = Box::new(Event::Stopped { ticket, result: Ok(observation.clone()) });
            self.schedule(
                2,
                SimEvent::ToMachine { host: instance.host, service: instance.service, run, event },
            );
        }
    }

    /// Starts a program under the migration lock.
    pub(super) fn spawn_migration(
        &mut self,
        instance: Instance,
        release: &ReleaseId,
        fence: Fence,
        task: Task,
    ) {
        self.on_program_start(instance, release, task);
        let (duration, code) = self.draw_task_result(task, instance, release);
        let keeper = self.keeper_mut(instance);
        keeper.migrations += 1;
        let number = keeper.migrations;
        let is_exit_known = keeper.adopted && task != Task::Migrate;
        keeper.migration = Some(MigrationRun {
            release: release.clone(),
            fence,
            number,
            task,
            code,
            is_exit_known,
            end: None,
        });
        self.trace(|| format!("{instance}: {task} of {release} runs"));
        self.schedule(duration.ms() + 1, SimEvent::MigrationEnds { instance, run: number });
        self.notify_agent(instance);
    }

    pub(super) fn on_migration_exit(&mut self, instance: Instance, run: u64) {
        let keeper = self.keeper(instance);
        let Some(migration) = keeper.migration.clone() else { return };
        if migration.number != run
            || migration.end.is_some()
            || !self.hosts[instance.host].has_power
        {
            return;
        }
        let code = migration.code;
        let exit = if keeper.adopted && !migration.is_exit_known {
            Exit::Unknown
        } else {
            Exit::Code(code)
        };
        self.end_migration(instance, exit, code == 0);
    }

    pub(super) fn end_migration(&mut self, instance: Instance, exit: Exit, succeeded: bool) {
        let Some(migration) = &mut self.keeper_mut(instance).migration else { return };
        if migration.end.is_some() {
            return;
        }
        migration.end = Some(exit);
        let release = migration.release.clone();
        let task = migration.task;
        let fence = migration.fence;
        if succeeded && self.scenario.has_advice {
            self.storage.record_success(
                &self.release_spec(instance.service, &release).release(),
                task,
                fence,
            );
        }
        self.trace(|| format!("{instance}: {task} of {release} ends: {exit:?}"));
        self.check_invariants(|invariants, world| {
            if succeeded {
                invariants.on_task_success(world, instance, &release, task);
            }
            Ok(())
        });
        self.notify_agent(instance);
    }

    /// Replaces a keeper, losing its record and processes. This is skipped if a migration has
    /// started but the agent's ledger does not say so yet, because no evidence of the start
    /// would remain.
    pub(super) fn lose_record(&mut self, instance: Instance) {
        let note = self.hosts[instance.host].disks[instance.service].ledger.migration.as_ref();
        if note.is_some_and(|note| note.state == MigrationProgress::Called) {
            return;
        }
        self.hosts[instance.host].disturbed_at = self.at;
        let boot = self.hosts[instance.host].boots;
        self.schedule(RECOVERY_LIMIT_MS, SimEvent::CheckServing { host: instance.host, boot });
        self.end_migration(instance, Exit::Unknown, false);
        self.record_service_failure(instance);
        let keeper = self.keeper_mut(instance);
        let waiting = std::mem::take(&mut keeper.waiting);
        *keeper = keeper.without_record();
        for (ticket, run) in waiting {
            let fault = ObservedFault {
                kind: FaultKind::Transient,
                text: "ask the keeper: it is gone".to_owned(),
            };
            let event = Box::new(Event::Stopped { ticket, result: Err(Denied::Fault(fault)) });
            self.schedule(
                1,
                SimEvent::ToMachine { host: instance.host, service: instance.service, run, event },
            );
        }
        self.notify_agent(instance);
        self.schedule_health_check(instance);
    }

    /// Notifies the agent of a change in the keeper's state.
    pub(super) fn notify_agent(&mut self, instance: Instance) {
        self.check_traffic(instance);
        let keeper = self.keeper_mut(instance);
        keeper.change_count += 1;
        let event = Box::new(Event::ProcessChanged(self.observation(instance)));
        let run = self.hosts[instance.host].run_count;
        if self.hosts[instance.host].agent.is_some() {
            let delay = self.rng.between(1, 5);
            self.schedule(
                delay,
                SimEvent::ToMachine { host: instance.host, service: instance.service, run, event },
            );
        }
    }
}
