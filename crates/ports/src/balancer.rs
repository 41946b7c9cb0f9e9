//! The load balancer that routes requests to a service.

pub mod contract;
pub mod fake;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use async_trait::async_trait;
use model::HostId;
pub use model::host::TargetHealth;

use crate::{Fault, FaultKind};

/// One host's entry in a balancer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub host: HostId,
    /// The service's listen address.
    pub address: SocketAddr,
}

/// Admits and drains the targets of one service. [`contract`] tests the requirements for every
/// implementation.
#[async_trait]
pub trait Balancer: Send + Sync + 'static {
    /// Registers the target. Idempotent. During a drain, it cancels the drain.
    async fn join(&self, target: &Target) -> Result<(), Fault>;
    /// Deregisters the target, which starts its drain. Idempotent. Returns the longest remaining
    /// drain time, if the balancer reports one. The target is in service for as long as it may
    /// still receive new requests.
    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault>;
    /// Queries the target's current health.
    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault>;
    /// Like [`Self::health`], but may reuse another caller's response if it is at most `age` old.
    /// Also returns the response's age.
    ///
    /// Only a host without a change in progress passes an `age` above one second. In that case, a
    /// balancer whose queries are costly may also return its own last good response again.
    async fn health_within(
        &self,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let _ = age;
        Ok((self.health(target).await?, Duration::ZERO))
    }
    /// Checks that the target could be admitted and drained: its group exists and receives
    /// requests, and this host may query it. Changes nothing. The result depends neither on the
    /// port nor on whether the target is registered.
    async fn check(&self, target: &Target) -> Result<(), Fault>;
    /// Why the balancer cannot track two targets on one host separately, and how to fix that.
    /// `None` if it can.
    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        Ok(None)
    }
    /// Whether every call ends within a time limit that the user has set. The caller must then not
    /// impose its own.
    fn has_own_timeout(&self) -> bool {
        false
    }
}

/// Operations on whole target groups. The leader performs them for all hosts, because the hosts
/// share a rate limit.
#[async_trait]
pub trait BalancerGroups: Send + Sync + 'static {
    /// Returns a target's health in `group`, from a response that is at most `age` old, and that
    /// response's age. The port in `target` must be the one that is registered in this group.
    async fn health(
        &self,
        group: &str,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault>;

    /// Deregisters from `group` each unhealthy target that has one of these `addresses` and this
    /// `port`.
    async fn sweep(
        &self,
        group: &str,
        port: u16,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<SweepResult, Fault>;
}

/// The result of [`BalancerGroups::sweep`]. Targets are written `address:port`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SweepResult {
    /// The targets that were deregistered.
    pub deregistered: Vec<String>,
    /// The targets that stay registered, because they are not unhealthy.
    pub remaining: Vec<String>,
}

/// Combines the health of several targets, or of one target in several groups. The result is absent
/// only if all are, in service only if all are, and never better than the worst. A reason is
/// prefixed with the entry's name, unless there is only one entry.
#[must_use]
pub fn combine_health<N: std::fmt::Display>(all: &[(N, TargetHealth)]) -> TargetHealth {
    let all_in = |wanted: &[TargetHealth]| all.iter().all(|(_, health)| wanted.contains(health));
    let named = |name: &N, reason: &str| match all {
        [_] => reason.to_owned(),
        _ => format!("{name}: {reason}"),
    };
    let unhealthy = all.iter().find_map(|(name, health)| match health {
        TargetHealth::Unhealthy { reason } => {
            Some(TargetHealth::Unhealthy { reason: named(name, reason) })
        }
        _ => None,
    });
    let unused = || {
        all.iter().find_map(|(name, health)| match health {
            TargetHealth::Unused { reason } => {
                Some(TargetHealth::Unused { reason: named(name, reason) })
            }
            _ => None,
        })
    };
    // Unhealthy takes precedence: it describes the process, whatever state the other entries are
    // in.
    match unhealthy.or_else(unused) {
        Some(bad) => bad,
        None if all_in(&[TargetHealth::Absent]) => TargetHealth::Absent,
        None if all_in(&[TargetHealth::InService]) => TargetHealth::InService,
        // No target receives new requests. If one still does, the deregistration has not taken
        // effect.
        None if all_in(&[TargetHealth::Absent, TargetHealth::Draining]) => TargetHealth::Draining,
        None => TargetHealth::Initial,
    }
}

/// Collects the results of one call for several groups or targets. A missing group is the error
/// only if nothing else has failed, because callers take it to mean that no requests arrive.
pub fn combine_results<T>(results: Vec<Result<T, Fault>>) -> Result<Vec<T>, Fault> {
    let mut values = Vec::new();
    let mut missing = None;
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(fault) if fault.kind == FaultKind::MissingGroup => {
                missing = missing.or(Some(fault));
            }
            Err(fault) => return Err(fault),
        }
    }
    missing.map_or(Ok(values), Err)
}

/// Like [`combine_health`], for a target's groups that may fail to answer. While another group has
/// the target, a missing group is only a permanent error.
pub fn combine_groups<N: std::fmt::Display>(
    groups: Vec<Result<(N, TargetHealth), Fault>>,
) -> Result<TargetHealth, Fault> {
    let is_registered = groups.iter().flatten().any(|(_, health)| *health != TargetHealth::Absent);
    match combine_results(groups) {
        Ok(all) => Ok(combine_health(&all)),
        Err(fault) if fault.kind == FaultKind::MissingGroup && is_registered => {
            Err(Fault { kind: FaultKind::Permanent, ..fault })
        }
        Err(fault) => Err(fault),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_counts_as_missing_only_if_no_other_has_the_target() {
        use FaultKind::{MissingGroup, Permanent, Throttled};
        let fault = |kind| Fault::new(kind, "ask", "no");
        for (other, expected) in [
            (Ok(TargetHealth::Absent), MissingGroup),
            (Err(MissingGroup), MissingGroup),
            (Ok(TargetHealth::InService), Permanent),
            (Ok(TargetHealth::Draining), Permanent),
            (Err(Throttled), Throttled),
        ] {
            let answer = other.clone().map(|health| ("api", health)).map_err(fault);
            let combined = combine_groups(vec![Err(fault(MissingGroup)), answer]);
            assert_eq!(combined.unwrap_err().kind, expected, "{other:?}");
        }
    }

    #[test]
    fn combined_health_is_the_worst_health() {
        let unhealthy = |reason: &str| TargetHealth::Unhealthy { reason: reason.to_owned() };
        let unused = |reason: &str| TargetHealth::Unused { reason: reason.to_owned() };
        let absent = TargetHealth::Absent;
        let initial = TargetHealth::Initial;
        let in_service = TargetHealth::InService;
        let draining = TargetHealth::Draining;
        for (all, expected) in [
            (vec![&absent, &absent], TargetHealth::Absent),
            (vec![&in_service, &in_service], TargetHealth::InService),
            (vec![&in_service, &absent], TargetHealth::Initial),
            (vec![&in_service, &initial], TargetHealth::Initial),
            (vec![&in_service, &draining], TargetHealth::Initial),
            (vec![&initial, &draining], TargetHealth::Initial),
            (vec![&absent, &draining], TargetHealth::Draining),
            (vec![&draining, &draining], TargetHealth::Draining),
            (vec![&in_service, &unhealthy("502")], unhealthy("instance 1: 502")),
            (vec![&unhealthy("502"), &draining], unhealthy("instance 0: 502")),
            (vec![&unhealthy("502")], unhealthy("502")),
            (vec![&unused("no listener")], unused("no listener")),
            (vec![&in_service, &unused("no listener")], unused("instance 1: no listener")),
            (vec![&unused("no listener"), &unhealthy("502")], unhealthy("instance 1: 502")),
            (vec![&initial], TargetHealth::Initial),
        ] {
            let named = |(number, health): (usize, &TargetHealth)| {
                (format!("instance {number}"), health.clone())
            };
            let all: Vec<_> = all.into_iter().enumerate().map(named).collect();
            assert_eq!(combine_health(&all), expected, "{all:?}");
        }
    }
}
