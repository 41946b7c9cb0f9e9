//! The service's process under the fake supervisor.

use std::time::Duration;

use super::{
    balancer::Registration,
    world::{Scheduled, World},
};
use crate::{
    Fence, ReleaseId, Timestamp,
    host::{Event, Exit, Observation, ProbeError, Process},
};

/// How a release behaves once it is started.
#[derive(Debug, Clone, Copy)]
pub(super) struct Behaviour {
    /// The delay and the exit code.
    pub(super) exits_after: Option<(Duration, i32)>,
    pub(super) healthy_after: Option<Duration>,
    pub(super) in_service_after: Option<Duration>,
}

pub(super) const HEALTHY: Behaviour = Behaviour {
    exits_after: None,
    healthy_after: Some(Duration::from_millis(300)),
    in_service_after: Some(Duration::from_secs(1)),
};

/// A process that runs and is ready.
pub(super) fn running(release: ReleaseId, fence: Fence, pid: u32, restarts: u32) -> Process {
    Process::Running {
        release,
        fence,
        pid,
        restarts,
        ready: true,
        status: None,
        readiness_unknown: false,
    }
}

impl World {
    pub(super) fn set_running(&mut self, id: &str, fence: Fence) {
        self.pid += 1;
        self.process = running(id.parse().unwrap(), fence, self.pid, 0);
        self.keep_running = true;
        self.newest_fence = Some(fence);
        self.started = Timestamp(0);
        self.registration = if self.setup.has_balancer {
            Registration::Joined(Timestamp(0))
        } else {
            Registration::Absent
        };
    }

    /// Reboots the host. The process is gone, with an unknown exit status.
    pub(super) fn reboot(&mut self) {
        if let Process::Running { release, fence, .. } = self.process.clone() {
            self.process =
                Process::Exited { release, fence, exit: Exit::Unknown, restarts: 0, note: None };
        }
        self.change_count += 1;
        self.keep_running = false;
        self.crash();
    }

    /// Stalls the host and its service for `length`. The balancer then reports the host unhealthy
    /// for `unhealthy_for`.
    pub(super) fn stall(&mut self, length: Duration, unhealthy_for: Duration) {
        self.now = self.now + length;
        self.started = self.started + length;
        self.unhealthy_until = self.now + unhealthy_for;
    }

    pub(super) fn exit_process(&mut self, target_pid: u32) {
        if let Process::Running { release, fence, pid, restarts, .. } = self.process.clone()
            && pid == target_pid
        {
            let code = self.behaviour(&release).exits_after.map_or(1, |(_, code)| code);
            self.process = Process::Exited {
                release,
                fence,
                exit: Exit::Code(code),
                restarts,
                note: self.note.clone(),
            };
            self.schedule_auto_restart();
            self.notify();
        }
    }

    pub(super) fn restart_process(&mut self, target_pid: u32) {
        if let Process::Exited { release, fence, restarts, .. } = self.process.clone()
            && target_pid == self.pid
            && self.keep_running
        {
            // A release that is missing from the store cannot start, so the keeper retries.
            match self.staged.contains(&release) {
                true => self.run_process(release, fence, restarts + 1),
                false => self.schedule_auto_restart(),
            }
            self.notify();
        }
    }

    pub(super) fn schedule_auto_restart(&mut self) {
        if self.keep_running && matches!(self.process, Process::Exited { .. }) {
            let pid = self.pid;
            self.schedule(self.now + Duration::from_millis(500), Scheduled::Restart(pid));
        }
    }

    pub(super) fn exit_now(&mut self) {
        let pid = self.pid;
        self.schedule(self.now, Scheduled::Exit(pid));
    }

    pub(super) fn run_process(&mut self, release: ReleaseId, fence: Fence, restarts: u32) {
        self.pid += 1;
        self.started = self.now;
        if let Some((after, _)) = self.behaviour(&release).exits_after {
            let pid = self.pid;
            self.schedule(self.now + after, Scheduled::Exit(pid));
        }
        self.process = running(release, fence, self.pid, restarts);
    }

    /// Sends the current state of the process to the host machine.
    pub(super) fn notify(&mut self) {
        self.change_count += 1;
        let observed = self.observed();
        self.send_after(1, Event::ProcessChanged(observed));
    }

    pub(super) fn observed(&self) -> Observation {
        Observation {
            change_count: self.change_count,
            process: self.process.clone(),
            migration: self.migration.clone(),
            fence: self.newest_fence,
            beside: None,
            instances: self.instances.clone(),
        }
    }

    pub(super) fn behaviour(&self, release: &ReleaseId) -> Behaviour {
        self.behaviours.get(release.as_str()).copied().unwrap_or(HEALTHY)
    }

    pub(super) fn running(&self) -> Option<&str> {
        match &self.process {
            Process::Running { release, .. } => Some(release.as_str()),
            _ => None,
        }
    }

    pub(super) fn is_healthy(&self) -> bool {
        match &self.process {
            Process::Running { release, .. } => self
                .behaviour(release)
                .healthy_after
                .is_some_and(|after| self.started + after <= self.now),
            _ => false,
        }
    }

    pub(super) fn probe(&self) -> Result<(), ProbeError> {
        if let Some(error) = &self.probe_error {
            return Err(error.clone());
        }
        match self.keeper_is_unresponsive {
            true => {
                Err(ProbeError::NotRun("observe through the keeper of web: no answer".to_owned()))
            }
            false if self.is_healthy() => Ok(()),
            false => Err(ProbeError::Unreachable("connection refused".to_owned())),
        }
    }
}
