//! The state of a fake supervisor, and its transitions.

use std::{collections::BTreeMap, path::PathBuf, task::Waker};

use model::{Fence, ReleaseId};

use super::Program;
use crate::supervisor::{
    Exit, Launch, MigrationRun, Observation, Process, Readiness, SupervisorError,
};

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) change_count: u64,
    pub(super) programs: BTreeMap<PathBuf, Program>,
    next_pid: u32,
    pub(super) fence: Option<Fence>,
    pub(super) migration_fence: Option<Fence>,
    pub(super) service: Option<Service>,
    migrations: Vec<(Launch, MigrationRun)>,
    pub(super) outputs: BTreeMap<(bool, Fence), String>,
    pub(super) started: Vec<Launch>,
    pub(super) migrated: Vec<Launch>,
    pub(super) failures: u32,
    pub(super) lost_answers: u32,
    pub(super) waiting: Vec<Waker>,
}

#[derive(Debug, Clone)]
pub(super) struct Service {
    pub(super) launch: Launch,
    pub(super) auto_restart: bool,
    restarts: u32,
    /// The process id while it runs, or how it exited.
    pub(super) run: Result<u32, Exit>,
    pub(super) ready: bool,
    pub(super) status: Option<String>,
}

impl Service {
    /// A service that has just started, and has sent no notification yet.
    fn new(launch: Launch, auto_restart: bool, restarts: u32, run: Result<u32, Exit>) -> Self {
        let ready = launch.options.readiness == Readiness::Up;
        Self { launch, auto_restart, restarts, run, ready, status: None }
    }
}

/// Refuses a fence older than the newest.
fn check_fence(newest: Option<Fence>, offered: Fence) -> Result<(), SupervisorError> {
    match newest {
        Some(newest) if offered < newest => Err(SupervisorError::Stale { offered, newest }),
        _ => Ok(()),
    }
}

/// Refuses a fence older than the newest, and remembers it otherwise.
pub(super) fn accept_fence(
    newest: &mut Option<Fence>,
    offered: Fence,
) -> Result<(), SupervisorError> {
    check_fence(*newest, offered)?;
    *newest = Some(offered);
    Ok(())
}

impl State {
    /// Increments the change counter and wakes all waiters.
    pub(super) fn notify_change(&mut self) {
        self.change_count += 1;
        self.waiting.drain(..).for_each(Waker::wake);
    }

    pub(super) fn observation(&self) -> Observation {
        let process = match &self.service {
            None => Process::Stopped,
            Some(Service { launch, restarts, run, ready, status, .. }) => {
                let release = launch.release.clone();
                let fence = launch.fence;
                let restarts = *restarts;
                match run {
                    Ok(pid) => Process::Running {
                        release,
                        fence,
                        pid: *pid,
                        restarts,
                        ready: *ready,
                        status: status.clone(),
                        readiness_unknown: false,
                    },
                    Err(exit) => {
                        Process::Exited { release, fence, exit: *exit, restarts, note: None }
                    }
                }
            }
        };
        let migration = self.migrations.last().map(|(launch, run)| (launch.release.clone(), *run));
        let change_count = self.change_count;
        let fence = self.fence;
        Observation { change_count, process, migration, fence, beside: None, instances: Vec::new() }
    }

    /// Runs the program. Returns its process id, or how it exited.
    fn run(
        &mut self,
        launch: &Launch,
        migration: bool,
    ) -> Result<Result<u32, Exit>, SupervisorError> {
        self.next_pid += 1;
        let pid = 1000 + self.next_pid;
        match self.programs.get(&launch.program).cloned().unwrap_or_default() {
            Program::Runs => Ok(Ok(pid)),
            Program::Exits { exit, output } => {
                self.outputs.entry((migration, launch.fence)).or_default().push_str(&output);
                Ok(Err(exit))
            }
            Program::Missing => Err(SupervisorError::Exec {
                program: launch.program.clone(),
                source: std::io::Error::from(std::io::ErrorKind::NotFound),
            }),
        }
    }

    /// Restarts the service if it has exited and automatic restarts are enabled. Makes only one
    /// attempt, because the fake has no clock for a backoff.
    pub(super) fn restart(&mut self) {
        let Some(service) =
            self.service.clone().filter(|service| service.auto_restart && service.run.is_err())
        else {
            return;
        };
        if let Ok(run) = self.run(&service.launch, false) {
            self.service = Some(Service::new(service.launch, true, service.restarts + 1, run));
            self.notify_change();
        }
    }

    pub(super) fn start(&mut self, launch: &Launch) -> Result<Observation, SupervisorError> {
        check_fence(self.fence, launch.fence)?;
        if let Some(Service { launch: old, run: Ok(_), .. }) = &self.service {
            if (old.fence, &old.release) == (launch.fence, &launch.release) {
                return Ok(self.observation());
            }
            return Err(occupied(&old.release, old.fence));
        }
        self.fence = Some(launch.fence);
        self.service = None;
        let run = self.run(launch, false);
        self.notify_change();
        let run = run?;
        self.started.push(launch.clone());
        self.service = Some(Service::new(launch.clone(), false, 0, run));
        Ok(self.observation())
    }

    pub(super) fn migrate(&mut self, launch: &Launch) -> Result<Observation, SupervisorError> {
        check_fence(self.migration_fence, launch.fence)?;
        if let Some((old, run)) = self.migrations.last() {
            if (old.fence, &old.release) == (launch.fence, &launch.release) {
                return Ok(self.observation());
            }
            if old.fence == launch.fence || matches!(run, MigrationRun::Running { .. }) {
                return Err(occupied(&old.release, old.fence));
            }
        }
        self.migration_fence = Some(launch.fence);
        let run = match self.run(launch, true)? {
            Ok(pid) => MigrationRun::Running { fence: launch.fence, pid },
            Err(exit) => MigrationRun::Ended { fence: launch.fence, exit },
        };
        self.migrated.push(launch.clone());
        self.migrations.push((launch.clone(), run));
        self.notify_change();
        Ok(self.observation())
    }

    pub(super) fn end_migration(&mut self, exit: Exit) {
        if let Some((launch, run @ MigrationRun::Running { .. })) = self.migrations.last_mut() {
            *run = MigrationRun::Ended { fence: launch.fence, exit };
            self.notify_change();
        }
    }
}

fn occupied(release: &ReleaseId, fence: Fence) -> SupervisorError {
    SupervisorError::Occupied { release: release.clone(), fence }
}
