//! The keepers and the processes that they run. A keeper's word is durable; a process is what it is.

use model::{
    Fence, ReleaseId,
    fleet::Task,
    host::{Denied, Event, Exit, FaultKind, MigrationProgress, Observation, ObservedFault, Ticket},
};

use super::{Happening, Spot, World, faults::SERVES_AGAIN};
use crate::{
    At, ServiceNo,
    scenario::{Ill, Traits},
};

/// Pause before what has ended is started again, in milliseconds.
const RESTART_PAUSE: u64 = 1_000;
/// From SIGTERM to the end of a process that obeys, in milliseconds.
const OBEYS: u64 = 50;

/// A service's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Runs {
    Nothing,
    Running(Process),
    Exited { release: ReleaseId, fence: Fence, exit: Exit, restarts: u32 },
}

/// A process that runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) release: ReleaseId,
    pub(crate) fence: Fence,
    pub(crate) pid: u32,
    pub(crate) restarts: u32,
    /// When it was started.
    pub(crate) started: At,
    /// When it was healthy first.
    pub(crate) healthy_since: Option<At>,
    /// It answers its probe now.
    pub(crate) healthy: bool,
    /// It was told to stop.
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
    /// The keeper that replaced a dead one has started this backup or contract, and so sees its end.
    is_own: bool,
    pub(crate) end: Option<Exit>,
}

/// What a keeper knows.
#[derive(Debug, Clone)]
pub(crate) struct Keeper {
    pub(crate) runs: Runs,
    pub(crate) keep: bool,
    pub(crate) newest: Option<Fence>,
    pub(crate) migration: Option<MigrationRun>,
    pub(crate) newest_migration: Option<Fence>,
    pub(crate) change: u64,
    /// Another keeper started what runs: its end is not seen.
    pub(crate) adopted: bool,
    /// Who waits until the process is gone: the call, and the run of the agent.
    pub(crate) waiting: Vec<(Ticket, u64)>,
    pid: u32,
    migrations: u64,
}

impl Default for Keeper {
    fn default() -> Self {
        Self {
            runs: Runs::Nothing,
            keep: false,
            newest: None,
            migration: None,
            newest_migration: None,
            change: 0,
            adopted: false,
            waiting: Vec::new(),
            pid: 100,
            migrations: 0,
        }
    }
}

impl Keeper {
    /// One that knows nothing of this one. What it starts can be told from what this one has started.
    pub(super) fn blank(&self) -> Self {
        Self { pid: self.pid, change: self.change, migrations: self.migrations, ..Self::default() }
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        match &self.runs {
            Runs::Running(process) => Some(process),
            Runs::Nothing | Runs::Exited { .. } => None,
        }
    }

    pub(crate) fn observed(&self) -> Observation {
        let process = match &self.runs {
            Runs::Nothing => model::host::Process::Stopped,
            Runs::Running(process) => model::host::Process::Running {
                release: process.release.clone(),
                fence: process.fence,
                pid: process.pid,
                restarts: process.restarts,
                ready: true,
                status: None,
                unheard: false,
            },
            Runs::Exited { release, fence, exit, restarts } => model::host::Process::Exited {
                release: release.clone(),
                fence: *fence,
                exit: *exit,
                restarts: *restarts,
                note: None,
            },
        };
        let migration = self.migration.as_ref().map(|run| {
            let seen = match run.end {
                None => model::host::MigrationRun::Running { fence: run.fence, pid: self.pid },
                Some(exit) => model::host::MigrationRun::Ended { fence: run.fence, exit },
            };
            (run.release.clone(), seen)
        });
        Observation {
            change: self.change,
            process,
            migration,
            fence: self.newest,
            instances: Vec::new(),
            beside: None,
        }
    }

    /// The last process's.
    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    pub(crate) fn migrates(&self) -> bool {
        self.migration.as_ref().is_some_and(|run| run.end.is_none())
    }
}

impl World {
    /// How a release of a service behaves.
    pub(crate) fn traits(&self, service: ServiceNo, release: &ReleaseId) -> &Traits {
        let releases = &self.scenario.service(service).releases;
        releases.iter().find(|traits| traits.id == release.as_str()).unwrap_or(&releases[0])
    }

    /// The illness that a release shows at this spot.
    pub(super) fn ill(&self, spot: Spot, release: &ReleaseId) -> Option<Ill> {
        let shows = self.scenario.service(spot.service).frail.is_none_or(|only| only == spot.instance);
        self.traits(spot.service, release).ill_on(spot.host).filter(|_| shows)
    }

    /// Whether requests that come to this host are answered.
    pub(crate) fn serves(&self, spot: Spot) -> bool {
        let here = &self.hosts[spot.host];
        here.power
            && here.stopped == 0
            && self.keeper(spot).process().is_some_and(|process| process.healthy && !process.stopping)
    }

    /// Users send requests, whatever has changed.
    pub(super) fn users_see(&mut self, spot: Spot) {
        self.watch(|invariants, world| {
            invariants.batches.look(world, spot);
            invariants.users.look(world, spot)
        });
    }

    /// Not by our doing a host no longer answers, if it did.
    pub(super) fn service_fails(&mut self, spot: Spot) {
        self.watch(|invariants, _| {
            invariants.users.fails(spot);
            Ok(())
        });
    }

    /// A process is started. Returns its pid.
    pub(super) fn spawn(&mut self, spot: Spot, release: &ReleaseId, fence: Fence, restarts: u32) {
        let traits = self.traits(spot.service, release).clone();
        self.watch(|invariants, world| invariants.spawns(world, spot, release));
        let started = self.at;
        let keeper = self.keeper_mut(spot);
        keeper.pid += 1;
        let pid = keeper.pid;
        keeper.adopted = false;
        keeper.runs = Runs::Running(Process {
            release: release.clone(),
            fence,
            pid,
            restarts,
            started,
            healthy_since: None,
            healthy: false,
            stopping: false,
        });
        self.told(|| format!("{spot}: {release} runs, pid {pid}"));
        let healthy = traits.healthy_after.ms() + 1;
        let locked =
            self.scenario.service(spot.service).singleton && self.keeper(spot.other()).process().is_some();
        match (self.has_wrong_variable(spot, release, fence) || locked)
            .then_some(Ill::Exits)
            .or(self.ill(spot, release))
        {
            Some(Ill::Exits) => self.later(20, Happening::Exit { spot, pid }),
            Some(Ill::ExitsLater(after)) => {
                self.later(healthy, Happening::Health { spot, pid, healthy: true });
                self.later(healthy + after.ms(), Happening::Exit { spot, pid });
            }
            Some(Ill::NeverHealthy) => (),
            Some(Ill::FallsSick(after)) => {
                self.later(healthy, Happening::Health { spot, pid, healthy: true });
                self.later(healthy + after.ms() + 1, Happening::Health { spot, pid, healthy: false });
            }
            Some(Ill::Sick | Ill::NoExec) | None => {
                self.later(healthy, Happening::Health { spot, pid, healthy: true });
            }
        }
        self.keeper_news(spot);
    }

    pub(super) fn health(&mut self, spot: Spot, pid: u32, healthy: bool) {
        let at = self.at;
        let Runs::Running(process) = &mut self.keeper_mut(spot).runs else { return };
        if process.pid != pid {
            return;
        }
        process.healthy = healthy;
        if healthy {
            process.healthy_since.get_or_insert(at);
        } else {
            self.service_fails(spot);
        }
        self.users_see(spot);
        self.told(|| format!("{spot}: {}", if healthy { "healthy" } else { "sick" }));
        self.balancer_will_look(spot);
    }

    pub(super) fn exit(&mut self, spot: Spot, pid: u32) {
        self.ends_unasked(spot, pid, Exit::Code(1));
    }

    pub(super) fn ends_unasked(&mut self, spot: Spot, pid: u32, exit: Exit) {
        let keeper = self.keeper_mut(spot);
        let Runs::Running(process) = &keeper.runs else { return };
        if process.pid != pid || process.stopping {
            return;
        }
        let exit = if keeper.adopted { Exit::Unknown } else { exit };
        let process = process.clone();
        self.service_fails(spot);
        let keeper = self.keeper_mut(spot);
        keeper.runs =
            Runs::Exited { release: process.release, fence: process.fence, exit, restarts: process.restarts };
        if keeper.keep {
            self.later(RESTART_PAUSE, Happening::Restart { spot, pid });
        }
        self.told(|| format!("{spot}: pid {pid} ends by itself"));
        self.keeper_news(spot);
        self.balancer_will_look(spot);
    }

    pub(super) fn restart(&mut self, spot: Spot, pid: u32) {
        let keeper = self.keeper(spot);
        let Runs::Exited { release, fence, restarts, .. } = keeper.runs.clone() else { return };
        if keeper.keep && keeper.pid == pid && self.hosts[spot.host].power {
            self.spawn(spot, &release, fence, restarts + 1);
        }
    }

    /// The process is told to stop.
    pub(super) fn terminate(&mut self, spot: Spot, grace: u64) {
        let Runs::Running(process) = &mut self.keeper_mut(spot).runs else { return };
        process.stopping = true;
        let pid = process.pid;
        let release = process.release.clone();
        self.users_see(spot);
        let after = if self.traits(spot.service, &release).deaf { grace + 1 } else { OBEYS.min(grace + 1) };
        self.told(|| format!("{spot}: pid {pid} is told to stop"));
        self.later(after, Happening::Gone { spot, pid });
    }

    pub(super) fn gone(&mut self, spot: Spot, pid: u32) {
        let keeper = self.keeper_mut(spot);
        if keeper.process().is_some_and(|process| process.pid == pid) {
            keeper.runs = Runs::Nothing;
            self.keeper_news(spot);
        }
        let keeper = self.keeper_mut(spot);
        let waiting = std::mem::take(&mut keeper.waiting);
        let observed = self.observed(spot);
        for (ticket, run) in waiting {
            if self.instances(spot).any(|one| self.keeper(one).waiting.contains(&(ticket, run))) {
                continue;
            }
            let event = Box::new(Event::Stopped { ticket, result: Ok(observed.clone()) });
            self.later(2, Happening::ToMachine { host: spot.host, service: spot.service, run, event });
        }
    }

    /// A program is started under the migration lock.
    pub(super) fn spawn_migration(&mut self, spot: Spot, release: &ReleaseId, fence: Fence, task: Task) {
        self.program_starts(spot, release, task);
        let (takes, code) = self.course_of(task, spot, release);
        let keeper = self.keeper_mut(spot);
        keeper.migrations += 1;
        let number = keeper.migrations;
        let is_own = keeper.adopted && task != Task::Migrate;
        keeper.migration =
            Some(MigrationRun { release: release.clone(), fence, number, task, code, is_own, end: None });
        self.told(|| format!("{spot}: {task} of {release} runs"));
        self.later(takes.ms() + 1, Happening::MigrationEnds { spot, run: number });
        self.keeper_news(spot);
    }

    pub(super) fn migration_ends(&mut self, spot: Spot, run: u64) {
        let keeper = self.keeper(spot);
        let Some(migration) = keeper.migration.clone() else { return };
        if migration.number != run || migration.end.is_some() || !self.hosts[spot.host].power {
            return;
        }
        let code = migration.code;
        let exit = if keeper.adopted && !migration.is_own { Exit::Unknown } else { Exit::Code(code) };
        self.end_migration(spot, exit, code == 0);
    }

    pub(super) fn end_migration(&mut self, spot: Spot, exit: Exit, well: bool) {
        let Some(migration) = &mut self.keeper_mut(spot).migration else { return };
        if migration.end.is_some() {
            return;
        }
        migration.end = Some(exit);
        let release = migration.release.clone();
        let task = migration.task;
        let fence = migration.fence;
        if well && self.scenario.has_advice {
            self.storage.succeed(&self.traits(spot.service, &release).release(), task, fence);
        }
        self.told(|| format!("{spot}: {task} of {release} ends: {exit:?}"));
        self.watch(|invariants, world| {
            if well {
                invariants.task_succeeded(world, spot, &release, task);
            }
            Ok(())
        });
        self.keeper_news(spot);
    }

    /// A keeper is gone with its record and with what it ran; another one is there, which knows nothing. Not between the start of a migration and
    /// the agent's note that it runs: after that moment nobody could know that it was started.
    pub(super) fn record_lost(&mut self, spot: Spot) {
        let note = self.hosts[spot.host].disks[spot.service].ledger.migration.as_ref();
        if note.is_some_and(|note| note.state == MigrationProgress::Called) {
            return;
        }
        self.hosts[spot.host].disturbed = self.at;
        let boot = self.hosts[spot.host].boots;
        self.later(SERVES_AGAIN, Happening::Serves { host: spot.host, boot });
        self.end_migration(spot, Exit::Unknown, false);
        self.service_fails(spot);
        let keeper = self.keeper_mut(spot);
        let waiting = std::mem::take(&mut keeper.waiting);
        *keeper = keeper.blank();
        for (ticket, run) in waiting {
            let gone =
                ObservedFault { kind: FaultKind::Transient, text: "ask the keeper: it is gone".to_owned() };
            let event = Box::new(Event::Stopped { ticket, result: Err(Denied::Fault(gone)) });
            self.later(1, Happening::ToMachine { host: spot.host, service: spot.service, run, event });
        }
        self.keeper_news(spot);
        self.balancer_will_look(spot);
    }

    /// The keeper tells the agent, unasked, that something has changed.
    pub(super) fn keeper_news(&mut self, spot: Spot) {
        self.users_see(spot);
        let keeper = self.keeper_mut(spot);
        keeper.change += 1;
        let event = Box::new(Event::ProcessChanged(self.observed(spot)));
        let run = self.hosts[spot.host].runs;
        if self.hosts[spot.host].agent.is_some() {
            let after = self.chance.between(1, 5);
            self.later(after, Happening::ToMachine { host: spot.host, service: spot.service, run, event });
        }
    }
}
