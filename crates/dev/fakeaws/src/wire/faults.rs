//! Injected faults, rate limits and call counts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A fault to inject into matching calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// An IAM action pattern: `elasticloadbalancing:RegisterTargets`, `ec2:*` or `*`. For the
    /// metadata service, use `imds:` and the path without `latest/`, such as
    /// `imds:meta-data/instance-id`.
    pub action: String,
    /// An instance id or access key id. The default is all callers.
    #[serde(default)]
    pub caller: Option<String>,
    /// The number of matching calls to skip first.
    #[serde(default)]
    pub after: u32,
    /// The number of calls to affect. The default is unlimited.
    #[serde(default)]
    pub calls: Option<u32>,
    /// The fault's duration. By default it lasts until faults are cleared.
    #[serde(default)]
    pub for_ms: Option<u64>,
    /// The effect on a call.
    pub kind: FaultKind,
}

impl Fault {
    /// A fault that affects all callers of `action` until it is cleared.
    #[must_use]
    pub fn new(action: &str, kind: FaultKind) -> Self {
        Self { action: action.to_owned(), caller: None, after: 0, calls: None, for_ms: None, kind }
    }

    /// Limits the number of affected calls.
    #[must_use]
    pub fn calls(self, calls: u32) -> Self {
        Self { calls: Some(calls), ..self }
    }

    /// Skips the first matching calls.
    #[must_use]
    pub fn after(self, calls: u32) -> Self {
        Self { after: calls, ..self }
    }

    /// Limits the duration.
    #[must_use]
    pub fn lasting(self, time: Duration) -> Self {
        Self { for_ms: Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)), ..self }
    }

    /// Limits the fault to one instance or access key.
    #[must_use]
    pub fn for_caller(self, caller: &str) -> Self {
        Self { caller: Some(caller.to_owned()), ..self }
    }
}

/// The effect of a fault on a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// The service's throttling error, without effect.
    Throttle,
    /// 500, without effect.
    Error,
    /// 503, without effect.
    Unavailable,
    /// 502 with a page of HTML, without effect.
    Html,
    /// Executes the call after a delay.
    Slow {
        /// How long, in milliseconds.
        ms: u64,
    },
    /// Reads from an old snapshot. Writes are applied normally.
    Stale {
        /// How long ago, in milliseconds.
        ms: u64,
    },
    /// Executes the call, then closes the connection in the middle of the response.
    CutAnswer,
    /// Executes the call, then closes the connection without a response.
    LoseAnswer,
    /// Closes the connection without executing the call.
    Drop,
    /// The credentials have expired.
    Expired,
    /// The access key is unknown.
    Invalid,
    /// The caller lacks permission.
    Denied,
}

/// A rate limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rate {
    /// Action patterns, as in a [`Fault`]. All matching calls of all callers share the limit.
    pub actions: Vec<String>,
    /// The bucket size.
    pub burst: u32,
    /// The refill rate.
    pub per_second: u32,
}

impl Rate {
    /// A limit that these actions share.
    #[must_use]
    pub fn new(actions: &[&str], burst: u32, per_second: u32) -> Self {
        Self {
            actions: actions.iter().map(|action| (*action).to_owned()).collect(),
            burst,
            per_second,
        }
    }

    /// AWS's limits per account and region. Before 2026, ELB allowed a burst of 40 reads and 10 per
    /// second.
    #[must_use]
    pub fn aws_defaults() -> Vec<Self> {
        let changes =
            ["elasticloadbalancing:RegisterTargets", "elasticloadbalancing:DeregisterTargets"];
        vec![
            Self::new(&["elasticloadbalancing:Describe*"], 200, 50),
            Self::new(&changes, 20, 4),
            Self::new(&["elasticloadbalancing:Modify*"], 20, 3),
            Self::new(&["ec2:Describe*"], 100, 20),
            Self::new(&["ssm:GetParameter*"], 40, 40),
        ]
    }
}

/// The kind of role credentials that the metadata service issues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Credentials {
    /// Valid credentials.
    #[default]
    Valid,
    /// Expired credentials. Those issued earlier expire too.
    Expired,
    /// None, as if the instance had no role.
    Missing,
}

/// How often a caller made a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallCount {
    /// Instance id, access key id, or address.
    pub caller: String,
    /// The action, as in an IAM policy.
    pub action: String,
    /// All calls.
    pub calls: u64,
    /// Calls that got an injected fault.
    pub faulted: u64,
    /// Calls that exceeded a rate limit.
    pub throttled: u64,
    /// Calls with expired credentials.
    #[serde(default)]
    pub expired: u64,
}
