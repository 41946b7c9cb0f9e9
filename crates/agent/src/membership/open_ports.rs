//! Looks for the services' further ports in the background, so that this never delays a status report.

use std::{collections::BTreeMap, time::Duration};

use futures_util::FutureExt as _;
use host::checks::{
    definition::assigned_ports,
    open_ports::{Instances, Survey},
};
use model::ServiceName;
use tokio::{task::JoinHandle, time::Instant};

use crate::services::{Running, RunningServices};

/// Most ports are opened soon after a start, so the interval begins here, and doubles.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct OpenPorts {
    services: BTreeMap<ServiceName, Instances>,
    last: Survey,
    surveying: Option<JoinHandle<Survey>>,
    started_at: Option<Instant>,
    interval: Duration,
}

impl OpenPorts {
    pub(super) fn notices(&self) -> &[String] {
        &self.last.notices
    }

    /// Takes the result of a finished survey, and starts the next one when it is due.
    pub(super) fn refresh(&mut self, roster: &RunningServices) {
        if let Some(surveying) = &mut self.surveying {
            let Some(result) = surveying.now_or_never() else { return };
            self.last = result.unwrap_or_default();
            self.surveying = None;
        }
        let services: BTreeMap<_, _> =
            roster.iter().filter_map(|(name, it)| Some((name.clone(), instances(it)?))).collect();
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

fn instances(running: &Running) -> Option<Instances> {
    let pids: Vec<u32> =
        running.exit.seen.borrow().as_ref()?.health.instances.iter().filter_map(|it| it.pid).collect();
    let assigned = assigned_ports(&running.table.settings);
    // A program without `port` chooses its own. An image, however, was built to keep its ports private.
    let is_watched = !assigned.is_empty() || running.world.definitions.front()?.0.id.is_image();
    (is_watched && !pids.is_empty()).then_some(Instances { pids, assigned })
}
