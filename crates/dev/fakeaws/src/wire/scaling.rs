//! Auto Scaling groups and lifecycle hooks.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::millis;

/// The tag by which an instance belongs to an Auto Scaling group: its value is the group's name.
pub const SCALING_TAG: &str = "aws:autoscaling:groupName";

/// The settings of an Auto Scaling group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScalingOptions {
    /// The hooks that delay an instance's termination.
    pub hooks: Vec<TerminationHook>,
    /// The hooks that delay a new instance before it is in service.
    pub launch_hooks: Vec<LaunchHook>,
    /// The delay before the termination hooks start. On AWS, the group uses this time to drain the
    /// instance's targets.
    #[serde(rename = "before_hooks_ms", with = "millis")]
    pub before_hooks: Duration,
    /// Whether the health check type is ELB.
    pub checks_balancer: bool,
    /// How long before the start of this server the group was created.
    #[serde(rename = "age_ms", with = "millis")]
    pub age: Duration,
}

/// A lifecycle hook of the transition `autoscaling:EC2_INSTANCE_TERMINATING`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TerminationHook {
    pub name: String,
    /// How long an instance waits after the last heartbeat.
    #[serde(rename = "timeout_ms", with = "millis")]
    pub timeout: Duration,
    /// The ARN of the notification target.
    pub notifies: Option<String>,
}

/// A lifecycle hook of the transition `autoscaling:EC2_INSTANCE_LAUNCHING`, with the default result
/// `ABANDON`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LaunchHook {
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
