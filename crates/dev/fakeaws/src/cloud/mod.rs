//! The account's state, shared by all endpoints.
//!
//! Guarantees: no I/O and no clock; the time since the server's start is an argument. Time-dependent states, such as
//! `pending` and `draining`, are computed on each query, so an old snapshot can be queried at its own time.

mod balancers;
mod groups;
mod instances;
mod objects;
mod scaling;
mod targets;
#[cfg(test)]
mod tests;

use std::{
    fmt::Write,
    time::{Duration, SystemTime},
};

use sha2::{Digest, Sha256};

pub(crate) use self::{
    balancers::{Balancer, Listener, no_balancer},
    groups::{Check, Group, Plan, no_group},
    instances::{Instance, is_instance_id, malformed, unknown_instances},
    objects::Objects,
    scaling::{HookAnswer, ScalingGroup},
    targets::{Failure, Health, Member, RegistrationId, Target, TargetAttributes, TargetState},
};
use crate::wire::Settings;

/// Time since the server was started.
pub(crate) type Now = Duration;

#[derive(Debug, Clone)]
pub(crate) struct Cloud {
    pub(crate) settings: Settings,
    /// When the server was started.
    pub(crate) began: SystemTime,
    /// In the order in which they were launched.
    pub(crate) instances: Vec<Instance>,
    pub(crate) groups: Vec<Group>,
    pub(crate) balancers: Vec<Balancer>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) scaling: Vec<ScalingGroup>,
    pub(crate) objects: Objects,
    /// Zones with an outage.
    pub(crate) disrupted: Vec<String>,
    counter: u64,
}

impl Cloud {
    pub(crate) fn new(settings: Settings, began: SystemTime) -> Self {
        Self {
            settings,
            began,
            instances: Vec::new(),
            groups: Vec::new(),
            balancers: Vec::new(),
            listeners: Vec::new(),
            scaling: Vec::new(),
            objects: Objects::default(),
            disrupted: Vec::new(),
            counter: 0,
        }
    }

    /// Whether [`Cloud::advance`] has something to do.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        let mut targets = self.groups.iter().flat_map(|group| &group.targets);
        let is_due = targets.any(|target| {
            target.is_gone(now) || target.leaving.is_none() && has_ended(&self.instances, target, now)
        });
        is_due || self.is_scaling_in(now) || self.abandoned(now).next().is_some()
    }

    /// Terminates instances whose lifecycle hooks have ended, drains the targets of terminated instances, and removes
    /// fully drained targets. Returns the removed targets.
    pub(crate) fn advance(&mut self, now: Now) -> Vec<Member> {
        self.terminate_abandoned(now);
        self.finish_scaling_in(now);
        let instances = &self.instances;
        let mut gone = Vec::new();
        for group in &mut self.groups {
            group.leave_where(now, |target| has_ended(instances, target, now));
            gone.extend(group.expire(now));
        }
        gone
    }

    fn number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Sixteen unique hex digits, for the last part of an ARN.
    fn digits(&mut self) -> String {
        let number = self.number();
        hex(format!("{}/{number}", self.settings.account).as_bytes(), 8)
    }
}

/// Whether a target's instance is shutting down or terminated.
fn has_ended(instances: &[Instance], target: &Target, now: Now) -> bool {
    instances.iter().any(|instance| instance.id == target.id && instance.is_ending(now))
}

/// The first `bytes` bytes of the input's SHA-256, in hex.
pub(crate) fn hex(input: &[u8], bytes: usize) -> String {
    Sha256::digest(input).iter().take(bytes).fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
