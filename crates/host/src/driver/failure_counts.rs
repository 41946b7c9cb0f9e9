//! Counts a service's failed effects, for metrics.

use model::host::Event;

/// The failures since the agent loaded the service.
#[derive(Debug, Clone, Copy, Default)]
pub struct FailureCounts {
    /// Failed probes, including those of a process that is still starting.
    pub probe: u64,
    /// Failed calls to the load balancer.
    pub balancer: u64,
    /// Failed attempts to stage, list or delete releases.
    pub store: u64,
}

impl FailureCounts {
    pub(super) fn record(&mut self, event: &Event) {
        match event {
            Event::Probed { result: Err(_), .. } => self.probe += 1,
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
