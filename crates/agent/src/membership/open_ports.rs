//! Detects unassigned ports that services listen on. Runs in the background, so that it never
//! delays a status report.

use std::{collections::BTreeMap, time::Duration};

use futures_util::FutureExt as _;
use host::checks::{
    definition::assigned_ports,
    open_ports::{Instances, PortScan},
};
use model::ServiceName;
use tokio::{task::JoinHandle, time::Instant};

use crate::services::{RunningService, RunningServices};

/// The first interval between scans, which then doubles. A service opens most of its ports soon
/// after it starts.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct OpenPorts {
    services: BTreeMap<ServiceName, Instances>,
    last: PortScan,
    surveying: Option<JoinHandle<PortScan>>,
    started_at: Option<Instant>,
    interval: Duration,
}

impl OpenPorts {
    pub(super) fn notices(&self) -> &[String] {
        &self.last.notices
    }

    /// Takes the result of a finished survey, and starts the next one when it is due.
    pub(super) fn refresh(&mut self, running_services: &RunningServices) {
        if let Some(surveying) = &mut self.surveying {
            let Some(result) = surveying.now_or_never() else { return };
            self.last = result.unwrap_or_default();
            self.surveying = None;
        }
        let services: BTreeMap<_, _> = running_services
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), instances(it)?)))
            .collect();
        if services != self.services {
            self.services.clone_from(&services);
            self.interval = Duration::ZERO;
        }
        if self.started_at.is_some_and(|at| at.elapsed() < self.interval) {
            return;
        }
        self.started_at = Some(Instant::now());
        self.interval = (self.interval * 2).clamp(MIN_INTERVAL, MAX_INTERVAL);
        let last = self.last.clone();
        self.surveying = Some(tokio::task::spawn_blocking(move || last.updated(services)));
    }
}

fn instances(running: &RunningService) -> Option<Instances> {
    let pids: Vec<u32> = running
        .drainable
        .sighting
        .borrow()
        .as_ref()?
        .health
        .instances
        .iter()
        .filter_map(|it| it.pid)
        .collect();
    let assigned = assigned_ports(&running.table.settings);
    // A service without a configured `port` is expected to choose its own ports, so it is not
    // watched. A container image is always watched, because it was built on the assumption that
    // its ports are private.
    let is_watched = !assigned.is_empty() || running.world.definitions.front()?.0.id.is_image();
    (is_watched && !pids.is_empty()).then_some(Instances { pids, assigned })
}
