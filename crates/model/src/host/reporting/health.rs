//! How well a service is, as its host sees it. Each word is more than the one before: up, ready, healthy, in service.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;
use crate::host::{
    Host, Other, Process, Side,
    observation::{exit_words, standing_words},
};

/// How well a service is on one host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Health {
    /// Its processes: one for each instance that it was started with. None before the supervisor has said what runs.
    pub instances: Vec<Instance>,
    /// How many instances it is to have from its next start on, where that is another number.
    pub instances_wanted: Option<u32>,
    /// Whether it has said that it is ready; none where that is not asked of it, or where it does not run.
    pub ready: Option<bool>,
    /// What it said of itself last.
    pub status: Option<String>,
    /// The last probe of these processes; none before the first, and where there is nothing to probe.
    pub probe: Option<Probe>,
    /// What the balancer said last, in its words; none before its first answer, and for a headless service.
    pub standing: Option<String>,
    /// The first port of these processes, if they are on side B.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beside: Option<u16>,
    /// What is left on the other side.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<Other>,
    /// It keeps exiting, though it may be up at this moment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub crash_loop: bool,
}

/// One process of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// Its process id, while it is up.
    pub pid: Option<u32>,
    /// How often the keeper restarted it.
    pub restarts: u32,
    /// How it ended, in words, if it did so unasked.
    pub ended: Option<String>,
}

/// What a probe came to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// It passed: the service is healthy.
    pub passed: bool,
    /// How long ago that was.
    pub ago: Duration,
    /// Why it did not pass; empty when it did.
    pub reason: String,
}

impl Health {
    /// How many of its instances are up.
    #[must_use]
    pub fn up(&self) -> usize {
        self.instances.iter().filter(|instance| instance.pid.is_some()).count()
    }
}

impl Host {
    pub(crate) fn health(&self, now: Timestamp) -> Health {
        let Some(observed) = self.front() else { return Health::default() };
        let processes = observed.processes();
        let wanted = self.setup.instances;
        let (ready, status) = match &observed.process {
            Process::Running { ready, status, .. } => (Some(*ready), status.clone()),
            Process::Stopped | Process::Exited { .. } => (None, None),
        };
        Health {
            crash_loop: self.watch.restarts.is_loop(now),
            instances: processes.iter().map(instance).collect(),
            instances_wanted: (wanted as usize != processes.len()).then_some(wanted),
            ready: ready.filter(|_| self.setup.asks_ready),
            status,
            probe: self.seen.probe.as_ref().map(|(at, result)| Probe {
                passed: result.is_ok(),
                ago: now.since(*at),
                reason: result.clone().err().unwrap_or_default(),
            }),
            standing: self.seen.standing.as_ref().map(standing_words),
            beside: self.ledger.sides.as_ref().filter(|sides| sides.front == Side::B).map(|sides| sides.port),
            other: self.ledger.other().cloned(),
        }
    }
}

fn instance(process: &Process) -> Instance {
    match process {
        Process::Stopped => Instance { pid: None, restarts: 0, ended: None },
        Process::Running { pid, restarts, .. } => {
            Instance { pid: Some(*pid), restarts: *restarts, ended: None }
        }
        Process::Exited { exit, restarts, .. } => {
            Instance { pid: None, restarts: *restarts, ended: Some(exit_words(*exit)) }
        }
    }
}
