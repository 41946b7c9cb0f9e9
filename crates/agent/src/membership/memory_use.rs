//! Measures the services' memory in the background, so that a slow measurement never delays a
//! status report.

use std::{collections::BTreeMap, time::Duration};

use futures_util::FutureExt as _;
use model::host::Health;
use tokio::{task::JoinHandle, time::Instant};

use crate::cluster::leadership::ServiceReports;

const INTERVAL: Duration = Duration::from_secs(5);

/// Bytes by the pid of an instance's main process.
type Sample = BTreeMap<u32, u64>;

#[derive(Default)]
pub(super) struct MemoryUse {
    last: Sample,
    measuring: Option<JoinHandle<Sample>>,
    started_at: Option<Instant>,
}

impl MemoryUse {
    /// The sum over the running instances that have been measured.
    pub(super) fn total_bytes(&self, health: &Health) -> Option<u64> {
        pids(health).filter_map(|pid| self.last.get(&pid).copied()).reduce(u64::saturating_add)
    }

    /// Takes the result of a finished measurement, and starts the next one when it is due.
    pub(super) fn refresh(&mut self, reports: &ServiceReports) {
        if let Some(measuring) = &mut self.measuring {
            let Some(result) = measuring.now_or_never() else { return };
            self.last = result.unwrap_or_default();
            self.measuring = None;
        }
        let running: Vec<u32> = reports.values().flat_map(|report| pids(&report.health)).collect();
        if running.is_empty() || self.started_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }
        self.started_at = Some(Instant::now());
        self.measuring = Some(tokio::task::spawn_blocking(move || {
            running
                .into_iter()
                .filter_map(|pid| Some((pid, supervisor::memory::of_instance(pid)?)))
                .collect()
        }));
    }
}

fn pids(health: &Health) -> impl Iterator<Item = u32> {
    health.instances.iter().filter_map(|instance| instance.pid)
}
