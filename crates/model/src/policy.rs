//! How a service is rolled: a replicated object, one per service. The last commit sticks.

mod gates;

use std::{num::NonZeroU32, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::gates::{
    APPROVALS_LIMIT, Alarm, AlarmAction, AlarmSource, CHANGED, DEFAULT_LASTING, FREEZE, GATES_LIMIT, Gate,
    GatePoint, UNCHANGED, Window,
};
use crate::ServiceName;

/// How a service is rolled. All durations are measured by whoever waits, on its boot-time clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// Most hosts of the service that may be out because of us, and the number of slots.
    pub max_unavailable: NonZeroU32,
    /// Hosts in the first wave. Never more at once than there are slots.
    pub canary: NonZeroU32,
    /// Hosts in each later wave; all that are left when absent.
    pub wave: Option<NonZeroU32>,
    /// How long a changed host must stay in service before its slot passes on.
    pub soak: Duration,
    /// How long a whole wave must stay in service before the next one starts.
    pub wave_soak: Duration,
    /// Changed hosts that may fail before the rollout does.
    pub failure_tolerance: u32,
    /// What a failed rollout does.
    pub on_failure: OnFailure,
    /// Where `bin/migrate` is run.
    pub migrate: MigratePer,
    /// Hosts that a roll back changes at once; P1's sum holds all the same.
    pub rollback_parallel: NonZeroU32,
    /// Longest wait for each step.
    pub deadlines: Deadlines,
    /// Wait after the drain is over, before the old process is stopped.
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
    /// A service whose database this one uses. Omitting it later does not separate them; the service's own name does, unless
    /// another service's policy names this one.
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
    /// Approvals and time windows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gates: Vec<Gate>,
    /// The alarms that must be quiet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<Alarm>,
}

impl Policy {
    /// How many of so many hosts may be out. A percentage is rounded down, to at least one host.
    #[must_use]
    pub fn unavailable_limit(&self, hosts: usize) -> u32 {
        self.max_unavailable_percent
            .map_or(self.max_unavailable.get(), |percent| (hundredths(hosts, percent) / 100).max(1))
    }

    /// The size of a later wave in a rollout of so many hosts; `None` for all that are left. A percentage is rounded up.
    #[must_use]
    pub fn wave_size(&self, hosts: usize) -> Option<u32> {
        let share = self.wave_percent.map(|percent| hundredths(hosts, percent).div_ceil(100).max(1));
        share.or(self.wave.map(NonZeroU32::get))
    }

    /// The policy without gates, alarms, percentages and order, which hosts do not need in assignments and ledgers.
    pub(crate) fn for_hosts(&self) -> Self {
        Self {
            max_unavailable_percent: None,
            wave_percent: None,
            order: HostOrder::Name,
            gates: Vec::new(),
            alarms: Vec::new(),
            deadlines: self.deadlines.clone(),
            schema_of: self.schema_of.clone(),
            ..*self
        }
    }

    /// Whether it has keys that agents below fleet level 3 would drop.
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

/// When `bin/contract` runs, once no older generation does.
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

/// Longest wait for each step, from the step's start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deadlines {
    /// Until the release is staged on all hosts.
    pub stage: Duration,
    /// For `bin/migrate`, from its exec to its exit.
    pub migrate: Duration,
    /// Until the balancer says that the drain is over; then the host joins again.
    pub drain: Duration,
    /// From exec until the probe passes.
    pub healthy: Duration,
    /// From registration until the balancer says in service.
    pub join: Duration,
}

/// What a failed rollout does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// The fleet goes back to the last completed release.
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

/// Most hosts that a number in a policy may mean.
pub const HOSTS_LIMIT: u32 = 10_000;
/// Longest wait and longest deadline: a rollout is to end while somebody remembers why it was started.
pub const WAIT_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// Longest `contract_after`.
pub const CONTRACT_LIMIT: Duration = Duration::from_secs(90 * 24 * 3600);
/// Longest time from SIGTERM to SIGKILL.
pub const GRACE_LIMIT: Duration = Duration::from_secs(3600);

/// What holds where a policy is silent.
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

    /// What the first release writes and reads. It refuses an entry of the log that has any other key.
    const FIRST: [&str; 12] = [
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
        value.as_object().expect("a table").keys().collect()
    }

    #[test]
    fn a_key_that_is_not_set_is_not_written() {
        let written = serde_json::to_value(DEFAULTS).unwrap();
        assert_eq!(keys(&written), FIRST);
        assert_eq!(keys(&written["deadlines"]), ["drain", "healthy", "join", "migrate", "stage"]);
    }

    #[test]
    fn keys_of_a_later_release_do_no_harm_in_the_log() {
        let mut policy = serde_json::to_value(DEFAULTS).unwrap();
        policy["hooks"] = json!([{ "kind": "window" }]);
        policy["deadlines"]["gate"] = json!(5);
        let entry = json!({ "proposer": "h1", "sequence": 1, "at": 0, "act": { "ask": {
            "service": "web", "by": { "name": "", "reason": "" }, "request": { "set_policy": { "policy": policy } },
        } } });
        let read: Command = serde_json::from_value(entry).unwrap();
        let asks = |act| matches!(act, crate::fleet::Act::Ask { request: Request::SetPolicy { policy }, .. } if policy == DEFAULTS);
        assert!(asks(read.act));
    }
}
