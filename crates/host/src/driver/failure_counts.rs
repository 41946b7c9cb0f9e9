//! Counts a service's failed effects, for metrics.

use model::{
    fleet::PhaseKind,
    host::{Event, ProbeError, Sighting},
};

/// The failures since the agent loaded the service.
#[derive(Debug, Clone, Copy, Default)]
pub struct FailureCounts {
    /// Failed probes, including those of a process that is still starting.
    pub probe: u64,
    /// Failed probes, not counting those between a start by the agent and the process's first
    /// passed probe.
    pub probe_after_start: u64,
    /// Failed calls to the load balancer.
    pub balancer: u64,
    /// Failed attempts to stage, list or delete releases.
    pub store: u64,
    /// Whether the current processes have passed a probe.
    has_passed: bool,
}

impl FailureCounts {
    /// `before` is the machine's status before the event. `is_restoring` is set while the machine
    /// starts the service outside a change, as after a reboot.
    pub(super) fn record(&mut self, event: &Event, before: Option<&Sighting>, is_restoring: bool) {
        // The phase alone does not show whether processes are still starting, because it is not
        // reset for each batch of instances.
        let last_probe = before.and_then(|it| it.health.probe.as_ref());
        self.has_passed = last_probe.is_some_and(|probe| probe.passed || self.has_passed);
        let is_steady = !is_restoring && before.is_some_and(|it| it.phase == PhaseKind::Steady);
        match event {
            Event::Probed { result: Err(error), .. } => {
                self.probe += 1;
                if !matches!(error, ProbeError::NotRun(_)) && (self.has_passed || is_steady) {
                    self.probe_after_start += 1;
                }
            }
            Event::Joined { result: Err(_), .. }
            | Event::Left { result: Err(_), .. }
            | Event::TargetHealthRead { result: Err(_), .. } => self.balancer += 1,
            Event::StageEnded { result: Err(_), .. }
            | Event::StagedRead { result: Err(_), .. }
            | Event::Collected { result: Err(_), .. } => self.store += 1,
            _ => (),
        }
    }
}
