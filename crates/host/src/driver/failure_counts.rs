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
    /// Failed probes, without those of a process that the agent has started and that has not passed one yet.
    pub probe_after_start: u64,
    /// Failed calls to the load balancer.
    pub balancer: u64,
    /// Failed attempts to stage, list or delete releases.
    pub store: u64,
    /// Whether the current processes have passed a probe.
    has_passed: bool,
}

impl FailureCounts {
    /// `before` is the machine's status before the event. `is_returning` is set while it starts the service outside a
    /// change, as after a reboot.
    pub(super) fn record(&mut self, event: &Event, before: Option<&Sighting>, is_returning: bool) {
        // The phase alone is not enough: it does not move back for each batch of instances.
        let last_probe = before.and_then(|it| it.health.probe.as_ref());
        self.has_passed = last_probe.is_some_and(|probe| probe.passed || self.has_passed);
        let is_steady = !is_returning && before.is_some_and(|it| it.phase == PhaseKind::Steady);
        match event {
            Event::Probed { result: Err(error), .. } => {
                self.probe += 1;
                if matches!(error, ProbeError::Service(_)) && (self.has_passed || is_steady) {
                    self.probe_after_start += 1;
                }
            }
            Event::Joined { result: Err(_), .. }
            | Event::Left { result: Err(_), .. }
            | Event::StandingRead { result: Err(_), .. } => self.balancer += 1,
            Event::StageEnded { result: Err(_), .. }
            | Event::StagedRead { result: Err(_), .. }
            | Event::Collected { result: Err(_), .. } => self.store += 1,
            _ => (),
        }
    }
}
