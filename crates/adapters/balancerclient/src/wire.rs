//! The admin API's JSON types. Durations are in milliseconds.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use model::HostId;
use serde::{Deserialize, Serialize};

/// Health check and drain settings of a target group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GroupOptions {
    /// The health check path. Only status 200 is healthy.
    pub health_path: String,
    /// Time from the end of one check to the next.
    #[serde(rename = "health_interval_ms", with = "millis")]
    pub health_interval: Duration,
    #[serde(rename = "health_timeout_ms", with = "millis")]
    pub health_timeout: Duration,
    /// Consecutive passed checks that put a target in service.
    pub healthy_threshold: u32,
    /// Consecutive failed checks that make a target unhealthy.
    pub unhealthy_threshold: u32,
    /// How long a deregistered target may finish its requests before they are aborted.
    #[serde(rename = "deregistration_delay_ms", with = "millis")]
    pub deregistration_delay: Duration,
    /// Whether a drain lasts the whole delay even with no requests in flight, as on an ALB.
    pub drains_in_full: bool,
}

/// Short timers for demos. An ALB's defaults take minutes.
impl Default for GroupOptions {
    fn default() -> Self {
        Self {
            health_path: "/healthz".to_owned(),
            health_interval: Duration::from_millis(100),
            health_timeout: Duration::from_secs(1),
            healthy_threshold: 2,
            unhealthy_threshold: 2,
            deregistration_delay: Duration::from_secs(10),
            drains_in_full: false,
        }
    }
}

/// Identifies a target in a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TargetName {
    pub host: HostId,
    pub address: SocketAddr,
}

/// The status of one target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetView {
    pub host: HostId,
    pub address: SocketAddr,
    pub state: TargetState,
    /// An explanation of the state, if any.
    pub reason: Option<String>,
    /// The number of unfinished requests.
    pub in_flight: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetState {
    /// Not registered, and nothing in flight.
    Absent,
    /// Registered, and waiting for its first health checks.
    Initial,
    /// Healthy and receiving requests.
    InService,
    Unhealthy,
    /// Deregistered, but in-flight requests may finish.
    Draining,
}

/// A target's state transition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub at: SystemTime,
    pub host: HostId,
    /// The new state.
    pub state: TargetState,
}

/// A group's request statistics since the last reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Counters {
    /// All requests received.
    pub requests: u64,
    /// Requests with a complete response from the target, with any status.
    pub completed: u64,
    /// No target was in service: 503.
    pub no_target: u64,
    /// The connection to the target failed: 502.
    pub unreachable: u64,
    /// The target disconnected before sending response headers: 502.
    pub no_answer: u64,
    /// The target disconnected during the response body, so the caller's connection was closed.
    pub broken_answer: u64,
    /// Requests that were aborted because they were still in flight when the target was removed.
    pub cut: u64,
    /// The caller disconnected. Not counted as a failure.
    pub caller_gone: u64,
    /// Targets in service now.
    pub in_service: u32,
    /// Fewest targets in service at any time since the reset.
    pub in_service_min: u32,
}

impl Counters {
    /// Requests that failed because of the balancer or a target.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.no_target + self.unreachable + self.no_answer + self.broken_answer + self.cut
    }
}

/// Faults to inject into the admin API's target calls. Each call consumes at most one counted
/// fault, in field order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Faults {
    /// The number of calls to reject with 429.
    pub throttle_calls: u32,
    /// The number of calls to reject with 500.
    pub error_calls: u32,
    /// The number of calls to reject with 403.
    pub refuse_calls: u32,
    /// The number of calls to reject with 404, as if the group were deleted.
    pub missing_calls: u32,
    /// The number of calls that take effect but return 500.
    pub lose_answers: u32,
    /// A delay before every call.
    pub slow_ms: u64,
    /// Skips draining and aborts in-flight requests. Load tests use this as a control, to show
    /// that they detect failures.
    pub drain_off: bool,
}

/// The body of an error response.
#[derive(Debug, Serialize, Deserialize)]
pub struct ErrorBody {
    pub error: String,
}

/// Group names must be usable as URL path segments.
pub fn is_group_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(duration: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        u64::deserialize(from).map(Duration::from_millis)
    }
}
