//! The account's state, shared by all endpoints.
//!
//! Guarantees: no I/O and no clock; the time since the server's start is an argument.
//! Time-dependent states, such as `pending` and `draining`, are computed on each query, so an old
//! snapshot can be queried at its own time.

mod balancers;
mod groups;
mod instances;
mod objects;
mod scaling;
mod targets;
#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};

pub(crate) use self::{
    balancers::{Balancer, Listener, balancer_not_found},
    groups::{Check, CheckStep, Group, group_not_found},
    instances::{Instance, is_instance_id, malformed_id, unknown_instances},
    objects::Objects,
    scaling::{HookAnswer, ScalingGroup},
    targets::{Failure, Health, MemberId, RegistrationId, Target, TargetAttributes, TargetState},
};
use crate::wire::Settings;

/// Time since the server was started.
pub(crate) type Uptime = Duration;

#[derive(Debug, Clone)]
pub(crate) struct Cloud {
    pub(crate) settings: Settings,
    /// When the server was started.
    pub(crate) started_at: SystemTime,
    /// In the order in which they were launched.
    pub(crate) instances: Vec<Instance>,
    pub(crate) groups: Vec<Group>,
    pub(crate) balancers: Vec<Balancer>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) scaling: Vec<ScalingGroup>,
    pub(crate) objects: Objects,
    /// Zones with an outage.
    pub(crate) disrupted_zones: Vec<String>,
    counter: u64,
}

impl Cloud {
    pub(crate) fn new(settings: Settings, started_at: SystemTime) -> Self {
        Self {
            settings,
            started_at,
            instances: Vec::new(),
            groups: Vec::new(),
            balancers: Vec::new(),
            listeners: Vec::new(),
            scaling: Vec::new(),
            objects: Objects::default(),
            disrupted_zones: Vec::new(),
            counter: 0,
        }
    }

    /// Whether [`Cloud::advance`] has something to do.
    pub(crate) fn is_due(&self, now: Uptime) -> bool {
        let mut targets = self.groups.iter().flat_map(|group| &group.targets);
        let is_due = targets.any(|target| {
            target.is_drained(now)
                || target.deregistration.is_none()
                    && is_instance_terminating(&self.instances, target, now)
        });
        is_due || self.has_finished_termination_hooks(now) || self.abandoned(now).next().is_some()
    }

    /// Terminates instances whose lifecycle hooks have ended, drains the targets of terminated
    /// instances, and removes fully drained targets. Returns the removed targets.
    pub(crate) fn advance(&mut self, now: Uptime) -> Vec<MemberId> {
        self.terminate_abandoned(now);
        self.finish_scaling_in(now);
        let instances = &self.instances;
        let mut removed = Vec::new();
        for group in &mut self.groups {
            group.deregister_where(now, |target| is_instance_terminating(instances, target, now));
            removed.extend(group.expire(now));
        }
        removed
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Sixteen unique hex digits, for the last part of an ARN.
    fn next_arn_suffix(&mut self) -> String {
        let number = self.next_number();
        hex(format!("{}/{number}", self.settings.account).as_bytes(), 8)
    }
}

/// Whether a target's instance is shutting down or terminated.
fn is_instance_terminating(instances: &[Instance], target: &Target, now: Uptime) -> bool {
    instances.iter().any(|instance| instance.id == target.id && instance.is_terminating(now))
}

/// The first `bytes` bytes of the input's SHA-256, in hex.
pub(crate) fn hex(input: &[u8], bytes: usize) -> String {
    ports::format::hex(&Sha256::digest(input)[..bytes])
}
