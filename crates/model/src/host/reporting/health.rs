//! The service's health, as shown in status reports. The levels are, in rising order: up, ready,
//! healthy, in service.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    ReleaseId, Timestamp,
    host::{
        BalancerRefusal, HostMachine, Instances, OtherSideRelease, Process, Side, Symptom,
        observation::{describe_exit, describe_target_health},
    },
};

/// How long the balancer's queries may fail before its last answer no longer counts.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// The health of a service on one host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Health {
    /// One entry for each instance that the service was started with. Empty until the supervisor
    /// has responded.
    pub instances: Vec<Instance>,
    /// The number of instances from the next start on, if it differs from the current number.
    pub instances_wanted: Option<u32>,
    /// Whether the service has signalled readiness. `None` if it need not do so, or is not
    /// running.
    pub ready: Option<bool>,
    /// The service's last `STATUS=` message.
    pub status: Option<String>,
    /// The last probe of the current processes, if any.
    pub probe: Option<Probe>,
    /// The last target health from the balancer. `None` before its first response, and for a
    /// headless service.
    #[serde(rename = "standing")]
    pub target_health: Option<String>,
    /// The balancer has not answered for a while, so `target_health` may be wrong.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_target_health_stale: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<BalancerRefusal>,
    /// The first port of these processes, if they are on side B.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beside: Option<u16>,
    /// The release that remains on the other side.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<OtherSideRelease>,
    /// The service keeps exiting, though it may be up at the moment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub crash_loop: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<Symptom>,
    /// The last probe got no answer. That ends with an answer or a symptom.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_hang: bool,
    /// There is no probe, or one that only connects. The driver fills this in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub misses_hangs: bool,
    /// Why the probe cannot see the errors of this release, with the remedy. The driver fills this
    /// in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe_warning: Option<String>,
    /// The releases in use whose assets the host has shared. `None` if its release has no `assets`,
    /// or its agent shares them while staging, as 0.5.0 does. The driver fills this in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_assets: Option<BTreeSet<ReleaseId>>,
    /// The number of instances that serve, even if the host as a whole is out of service. The
    /// driver fills this in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<u32>,
    /// The memory of all instances and their child processes. The agent fills this in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
}

/// One process of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// `None` if the process is not running.
    pub pid: Option<u32>,
    /// The number of restarts by the keeper.
    pub restarts: u32,
    /// A description of the exit, if it was unexpected.
    pub ended: Option<String>,
}

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub passed: bool,
    /// The age of the result.
    pub ago: Duration,
    /// Empty if the probe passed.
    pub reason: String,
}

impl Health {
    /// The number of running instances.
    #[must_use]
    pub fn up(&self) -> usize {
        self.instances.iter().filter(|instance| instance.pid.is_some()).count()
    }
}

impl HostMachine {
    /// The instances that are up and ready, and not in a crash loop.
    #[must_use]
    pub fn stable_instances(&self, now: Timestamp) -> Instances {
        // A loop is detected for the whole service. It is attributed to the instances with the most
        // restarts.
        let max_restarts =
            self.processes().map(|(_, process)| instance(process).restarts).max().unwrap_or(0);
        let is_looping =
            |restarts| self.watch.restarts.is_loop(now) && max_restarts.div_ceil(2) <= restarts;
        self.instances_where(|process| match process {
            Process::Running { ready, restarts, .. } => {
                (*ready || !self.setup.notifies_ready) && !is_looping(*restarts)
            }
            Process::Stopped | Process::Exited { .. } => false,
        })
    }

    pub(crate) fn health(&self, now: Timestamp) -> Health {
        let Some(observed) = self.front() else { return Health::default() };
        let processes = observed.processes();
        let wanted = self.setup.instances;
        let (ready, status) = match &observed.process {
            Process::Running { ready, status, .. } => (Some(*ready), status.clone()),
            Process::Stopped | Process::Exited { .. } => (None, None),
        };
        let failing_since = self.calls.target_health.failing_since();
        // A host that has stopped asking cannot know whether the refusal has ended.
        let refusal =
            self.latest.refusals.lasting().filter(|_| self.calls.target_health.is_active());
        Health {
            refusal: refusal.cloned(),
            serving: None,
            memory_bytes: None,
            crash_loop: self.watch.restarts.is_loop(now),
            symptom: self.symptom(now),
            may_hang: self.wait.unanswered_since.is_some(),
            misses_hangs: false,
            probe_warning: None,
            shared_assets: None,
            instances: processes.iter().map(instance).collect(),
            instances_wanted: (wanted as usize != processes.len()).then_some(wanted),
            ready: ready.filter(|_| self.setup.notifies_ready),
            status,
            probe: self.latest.probe.as_ref().map(|(at, result)| Probe {
                passed: result.is_ok(),
                ago: now.since(*at),
                reason: result.clone().err().unwrap_or_default(),
            }),
            target_health: self.latest.target_health.as_ref().map(describe_target_health),
            is_target_health_stale: failing_since.is_some_and(|at| now.since(at) >= STALE_AFTER),
            beside: self
                .ledger
                .sides
                .as_ref()
                .filter(|sides| sides.front == Side::B)
                .map(|sides| sides.port),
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
            Instance { pid: None, restarts: *restarts, ended: Some(describe_exit(*exit)) }
        }
    }
}
