//! Compares the supervisor's last observation with the processes that should be running.

use crate::{
    Fence, ReleaseId,
    host::{Exit, HostMachine, Instances, Observation, Process, observation::describe_exit},
};

/// The state of the processes that should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    Running,
    Exited(Exit),
    /// The process is stopped, or a different one has replaced it.
    Missing,
    /// The supervisor has yet to confirm the state.
    Unconfirmed,
}

impl HostMachine {
    /// The merged state of the front side's instances.
    pub(crate) fn process(&self) -> Option<&Process> {
        self.front().map(|observed| &observed.process)
    }

    /// The process of each instance, with its number.
    pub(crate) fn processes(&self) -> impl Iterator<Item = (u32, &Process)> {
        (0..).zip(self.front().map_or(&[][..], Observation::processes))
    }

    /// The processes of the given instances, or of all if `None`.
    fn processes_of(&self, instances: Option<&Instances>) -> impl Iterator<Item = (u32, &Process)> {
        self.processes()
            .filter(move |(number, _)| instances.is_none_or(|only| only.contains(number)))
    }

    /// The processes in an observation that the current step applies to.
    pub(crate) fn in_batch<'a>(
        &'a self,
        observed: Option<&'a Observation>,
    ) -> impl Iterator<Item = &'a Process> {
        let all = (0..).zip(observed.map_or(&[][..], Observation::processes));
        all.filter(|(number, _)| self.batch().is_none_or(|batch| batch.contains(number)))
            .map(|(_, it)| it)
    }

    pub(crate) fn instances_where(&self, matches: impl Fn(&Process) -> bool) -> Instances {
        self.processes().filter(|(_, process)| matches(process)).map(|(number, _)| number).collect()
    }

    /// The instances that are not running.
    pub(crate) fn down(&self) -> Instances {
        self.instances_where(|process| !process.is_running())
    }

    /// Whether no instance runs, in the current batch or outside it.
    pub(crate) fn is_all_down(&self) -> bool {
        self.front().is_some_and(Observation::nothing_runs)
    }

    /// Whether all instances that the current step applies to are known to be down.
    pub(crate) fn nothing_runs(&self) -> bool {
        self.front().is_some() && !self.in_batch(self.front()).any(Process::is_running)
    }

    /// The state of `release` in the current batch. If `fence` is given, only processes started
    /// under it count.
    pub(crate) fn liveness(&self, release: &ReleaseId, fence: Option<Fence>) -> Liveness {
        self.liveness_of(self.batch(), release, fence)
    }

    /// The state of `release` on the given instances, or on all: running if all are running, exited
    /// if any has exited.
    pub(crate) fn liveness_of(
        &self,
        instances: Option<&Instances>,
        release: &ReleaseId,
        fence: Option<Fence>,
    ) -> Liveness {
        if self.front().is_none() {
            return Liveness::Unconfirmed;
        }
        let is_expected = |process_release: &ReleaseId, process_fence: &Fence| {
            process_release == release && fence.is_none_or(|fence| fence == *process_fence)
        };
        let mut liveness = Liveness::Running;
        for (_, process) in self.processes_of(instances) {
            match process {
                Process::Running { release: process_release, fence: process_fence, .. }
                    if is_expected(process_release, process_fence) => {}
                Process::Exited {
                    release: process_release, fence: process_fence, exit, ..
                } if is_expected(process_release, process_fence) => {
                    return Liveness::Exited(*exit);
                }
                _ => {
                    liveness = if self.latest.confirmed {
                        Liveness::Missing
                    } else {
                        Liveness::Unconfirmed
                    }
                }
            }
        }
        liveness
    }

    /// Describes the exit. In a batched change, the text names the instance.
    pub(crate) fn describe_process_exit(&self, exit: Exit) -> String {
        let ended =
            self.processes_of(self.batch()).find(|(_, it)| matches!(it, Process::Exited { .. }));
        match ended {
            Some((number, _)) if self.batches().is_some() => {
                format!("instance {number}: {}", self.describe_instance_exit(number, exit))
            }
            Some((number, _)) => self.describe_instance_exit(number, exit),
            None => describe_exit(exit),
        }
    }

    /// Describes one instance's exit, including the supervisor's note.
    pub(crate) fn describe_instance_exit(&self, instance: u32, exit: Exit) -> String {
        match self.processes().nth(instance as usize) {
            Some((_, Process::Exited { note: Some(note), .. })) => {
                format!("{}; {note}", describe_exit(exit))
            }
            _ => describe_exit(exit),
        }
    }
}
