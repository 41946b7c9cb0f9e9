//! Auto Scaling groups, and other ways in which instances are taken away.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::millis;

/// The tag by which an instance belongs to an Auto Scaling group: its value is the group's name.
pub const SCALING_TAG: &str = "aws:autoscaling:groupName";

/// How an Auto Scaling group treats its instances.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScalingOptions {
    /// What an instance waits for before it is terminated.
    pub hooks: Vec<TerminationHook>,
    /// The hooks that delay a new instance before it is in service.
    pub launch_hooks: Vec<LaunchHook>,
    /// How long it takes until an instance waits, as where the group drains targets that it has registered itself.
    #[serde(rename = "before_hooks_ms", with = "millis")]
    pub before_hooks: Duration,
    /// Its health check type is ELB.
    pub checks_balancer: bool,
}

/// A lifecycle hook of the transition `autoscaling:EC2_INSTANCE_TERMINATING`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TerminationHook {
    /// Its name.
    pub name: String,
    /// How long an instance waits after the last heartbeat.
    #[serde(rename = "timeout_ms", with = "millis")]
    pub timeout: Duration,
    /// The ARN of who is notified.
    pub notifies: Option<String>,
}

/// A lifecycle hook of the transition `autoscaling:EC2_INSTANCE_LAUNCHING`, with the default result `ABANDON`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LaunchHook {
    /// Its name.
    pub name: String,
    /// How long an instance waits after its launch or the last heartbeat.
    #[serde(rename = "timeout_ms", with = "millis")]
    pub timeout: Duration,
}

/// The state of an instance in its Auto Scaling group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LifecycleState {
    /// It waits for a launch hook.
    Pending,
    /// It counts as healthy.
    InService,
    /// It waits for a termination hook.
    Terminating,
    /// It is shutting down or has been terminated.
    Terminated,
}
