//! A service's rollout policy. It is replicated, and the last committed version applies.

mod gates;

use std::{num::NonZeroU32, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::gates::{
    APPROVALS_LIMIT, Alarm, AlarmAction, AlarmSource, CHANGED, DEFAULT_LASTING, FREEZE,
    GATES_LIMIT, Gate, GatePoint, UNCHANGED, Window,
};
use crate::ServiceName;

/// A service's rollout settings. Each duration is measured on the boot-time clock of the agent that
/// waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The limit on unavailable hosts that a rollout respects, and the number of slots.
    pub max_unavailable: NonZeroU32,
    /// The size of the first wave. The number of slots still limits concurrency.
    pub canary: NonZeroU32,
    /// The size of each later wave; `None` for all remaining hosts.
    pub wave: Option<NonZeroU32>,
    /// How long a changed host must stay in service before its slot is released.
    pub soak: Duration,
    /// How long a whole wave must stay in service before the next one starts.
    pub wave_soak: Duration,
    /// The number of hosts that may fail without failing the rollout.
    pub failure_tolerance: u32,
    pub on_failure: OnFailure,
    /// Where `bin/migrate` is run.
    pub migrate: MigratePer,
    /// The number of hosts that a rollback changes at once. `max_unavailable` still applies (P1).
    pub rollback_parallel: NonZeroU32,
    pub deadlines: Deadlines,
    /// The delay between the end of the drain and stopping the old process.
    pub settle: Duration,
    /// Time from SIGTERM to SIGKILL for a process that is stopped.
    pub stop_grace: Duration,
    /// Whether hosts with a second port start the new release beside the old one.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub beside: bool,
    /// Whether to stop all hosts before a push's migration.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub downtime: bool,
    /// When `bin/contract` runs.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub contract_after: ContractAfter,
    /// A service whose database this service shares. Removing `schema_of` does not end the
    /// sharing. To end it, set `schema_of` to this service's own name; that works only if no
    /// other service's `schema_of` names this service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_of: Option<ServiceName>,
    /// Replaces `max_unavailable` with a share of the hosts that count toward capacity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_unavailable_percent: Option<u32>,
    /// Replaces `wave` with a share of the rollout's hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wave_percent: Option<u32>,
    /// The order in which hosts change.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub order: HostOrder,
    /// The pace after the canary wave, and in rollbacks.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub after_canary: AfterCanary,
    /// How long after its completion a push is rolled back if it keeps crashing or hangs.
    #[serde(skip_serializing_if = "Duration::is_zero")]
    pub probation: Duration,
    /// Approvals and time windows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gates: Vec<Gate>,
    /// The alarms that must be quiet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<Alarm>,
}

impl Policy {
    /// Resolves `max_unavailable` for this number of hosts. A percentage is rounded down, to at
    /// least one host.
    #[must_use]
    pub fn unavailable_limit(&self, hosts: usize) -> u32 {
        self.max_unavailable_percent
            .map_or(self.max_unavailable.get(), |percent| (hundredths(hosts, percent) / 100).max(1))
    }

    /// Resolves the size of a later wave for this number of hosts; `None` for all remaining ones. A
    /// percentage is rounded up.
    #[must_use]
    pub fn wave_size(&self, hosts: usize) -> Option<u32> {
        let share =
            self.wave_percent.map(|percent| hundredths(hosts, percent).div_ceil(100).max(1));
        share.or(self.wave.map(NonZeroU32::get))
    }

    /// The policy without gates, alarms, percentages, order, pace and probation, which hosts do not
    /// need in assignments and ledgers.
    pub(crate) fn for_hosts(&self) -> Self {
        Self {
            max_unavailable_percent: None,
            wave_percent: None,
            order: HostOrder::Name,
            after_canary: AfterCanary::Rolling,
            probation: Duration::ZERO,
            gates: Vec::new(),
            alarms: Vec::new(),
            deadlines: self.deadlines.clone(),
            schema_of: self.schema_of.clone(),
            ..*self
        }
    }

    /// Whether the policy has keys that agents below fleet level 3 would drop.
    pub(crate) fn has_database_keys(&self) -> bool {
        self.downtime || self.schema_of.is_some() || !crate::is_default(&self.contract_after)
    }
}

fn hundredths(hosts: usize, percent: u32) -> u32 {
    u32::try_from(hosts).unwrap_or(u32::MAX).saturating_mul(percent)
}

/// The order in which a rollout changes the hosts that serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostOrder {
    /// By host name.
    #[default]
    Name,
    /// One zone after the other.
    Zone,
}

/// How hosts change after the canary wave, and in rollbacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AfterCanary {
    /// Every host waits for a slot, and soaks.
    #[default]
    Rolling,
    /// Hosts that stay in service change at once, and soaks are shorter.
    Together,
}

/// When `bin/contract` runs, provided that no older generation is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContractAfter {
    /// This long after the rollout has completed.
    Wait(Duration),
    /// Only on request.
    Manual,
}

impl Default for ContractAfter {
    fn default() -> Self {
        DEFAULTS.contract_after
    }
}

/// The timeout of each step, measured from the step's start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deadlines {
    /// Until the release is staged on all hosts.
    pub stage: Duration,
    /// For `bin/migrate`, from its exec to its exit.
    pub migrate: Duration,
    /// Until the balancer reports the drain as finished. On timeout, the host registers again.
    pub drain: Duration,
    /// From exec until the probe passes.
    pub healthy: Duration,
    /// From registration until the balancer reports the host as in service.
    pub join: Duration,
}

/// The action to take when a rollout fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// The fleet rolls back to the last completed release.
    Rollback,
    /// The rollout halts with a mixed fleet, and an operator decides.
    Pause,
}

/// Where `bin/migrate` is run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigratePer {
    /// Once per release in the whole fleet.
    Fleet,
    /// Once per release on each host, one after the other.
    Host,
}

/// The maximum for any host count in a policy.
pub const HOSTS_LIMIT: u32 = 10_000;
/// The maximum for any wait or deadline, so that a rollout ends in reasonable time.
pub const WAIT_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// Longest `contract_after`.
pub const CONTRACT_LIMIT: Duration = Duration::from_secs(90 * 24 * 3600);
/// Longest time from SIGTERM to SIGKILL.
pub const GRACE_LIMIT: Duration = Duration::from_secs(3600);

/// The values of keys that a policy omits.
pub const DEFAULTS: Policy = Policy {
    max_unavailable: NonZeroU32::MIN,
    canary: NonZeroU32::MIN,
    wave: None,
    soak: Duration::from_secs(5),
    wave_soak: Duration::ZERO,
    failure_tolerance: 0,
    on_failure: OnFailure::Rollback,
    migrate: MigratePer::Fleet,
    rollback_parallel: NonZeroU32::MIN,
    deadlines: Deadlines {
        stage: Duration::from_secs(600),
        migrate: Duration::from_secs(600),
        drain: Duration::from_secs(330),
        healthy: Duration::from_secs(60),
        join: Duration::from_secs(120),
    },
    settle: Duration::ZERO,
    stop_grace: Duration::from_secs(10),
    beside: true,
    downtime: false,
    contract_after: ContractAfter::Wait(Duration::from_secs(24 * 3600)),
    schema_of: None,
    max_unavailable_percent: None,
    wave_percent: None,
    order: HostOrder::Name,
    after_canary: AfterCanary::Rolling,
    probation: Duration::ZERO,
    gates: Vec::new(),
    alarms: Vec::new(),
};

impl Default for Policy {
    fn default() -> Self {
        DEFAULTS
    }
}

impl Default for Deadlines {
    fn default() -> Self {
        DEFAULTS.deadlines
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fleet::{Command, Request};

    /// The keys known to Deployinator's first release, which rejects log entries with any other
    /// key.
    const FIRST_RELEASE_KEYS: [&str; 12] = [
        "canary",
        "deadlines",
        "failure_tolerance",
        "max_unavailable",
        "migrate",
        "on_failure",
        "rollback_parallel",
        "settle",
        "soak",
        "stop_grace",
        "wave",
        "wave_soak",
    ];

    fn keys(value: &Value) -> Vec<&String> {
        value.as_object().expect("the value should be an object").keys().collect()
    }

    #[test]
    fn unset_keys_are_not_serialized() {
        let written = serde_json::to_value(DEFAULTS).unwrap();
        assert_eq!(keys(&written), FIRST_RELEASE_KEYS);
        assert_eq!(keys(&written["deadlines"]), ["drain", "healthy", "join", "migrate", "stage"]);
    }

    #[test]
    fn unknown_keys_in_the_log_are_ignored() {
        let mut policy = serde_json::to_value(DEFAULTS).unwrap();
        policy["hooks"] = json!([{ "kind": "window" }]);
        policy["deadlines"]["gate"] = json!(5);
        let entry = json!({ "proposer": "h1", "sequence": 1, "at": 0, "act": { "ask": {
            "service": "web", "by": { "name": "", "reason": "" }, "request": { "set_policy": { "policy": policy } },
        } } });
        let read: Command = serde_json::from_value(entry).unwrap();
        let sets_default_policy = |mutation| matches!(mutation, crate::fleet::Mutation::Request { request: Request::SetPolicy { policy }, .. } if policy == DEFAULTS);
        assert!(sets_default_policy(read.mutation));
    }
}
