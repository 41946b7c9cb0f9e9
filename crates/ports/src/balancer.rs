//! The balancer that sends requests to a service.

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

use crate::Fault;

/// One host's place behind a balancer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The host.
    pub host: HostId,
    /// Where its service listens.
    pub address: SocketAddr,
}

/// Admits and drains one target of one service. What every implementation owes is written in [`contract`].
#[async_trait]
pub trait Balancer: Send + Sync + 'static {
    /// Registers the target. Doing it twice is doing it once; during a drain it ends the drain.
    async fn join(&self, target: &Target) -> Result<(), Fault>;
    /// Deregisters the target, which starts its drain. Doing it twice is doing it once. Returns how long the drain takes at the most from now,
    /// where the balancer says so.
    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault>;
    /// Asks what the balancer says of the target now.
    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault>;
    /// The same, where an answer that was given to somebody else will do, if it is no older than `age`. Returns how old it is.
    async fn health_within(&self, target: &Target, age: Duration) -> Result<(TargetHealth, Duration), Fault> {
        let _ = age;
        Ok((self.health(target).await?, Duration::ZERO))
    }
    /// Looks whether the target could be admitted and drained, and changes nothing: its group is there and gets requests, and this host may
    /// ask about it. Registered or not makes no difference, nor does the port.
    async fn check(&self, target: &Target) -> Result<(), Fault>;
    /// Why it could not tell the health of two targets of one host apart, with the way out; none if it can.
    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        Ok(None)
    }
}

/// Calls about whole groups of targets, which the leader makes for all hosts because they share a rate limit.
#[async_trait]
pub trait BalancerGroups: Send + Sync + 'static {
    /// A target's health in `group`, from an answer that is at most `age` old, and that answer's age. The target's port is the group's.
    async fn health(
        &self,
        group: &str,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault>;

    /// Deregisters the unhealthy targets that `group` has at `port` of these addresses.
    async fn sweep(&self, group: &str, port: u16, addresses: &BTreeSet<IpAddr>) -> Result<Swept, Fault>;
}

/// The result of [`BalancerGroups::sweep`]. Targets are written `address:port`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Swept {
    /// The targets that were deregistered.
    pub deregistered: Vec<String>,
    /// The targets that stay, because they are not unhealthy.
    pub remaining: Vec<String>,
}

/// What is said of several targets, or of one in several groups, as one: absent only if all are, in service only if all are, and never better
/// than the worst. Each has a name for people, which is left out where there is only one.
#[must_use]
pub fn combine_health<N: std::fmt::Display>(all: &[(N, TargetHealth)]) -> TargetHealth {
    let is = |wanted: &[TargetHealth]| all.iter().all(|(_, one)| wanted.contains(one));
    let named = |name: &N, reason: &str| match all {
        [_] => reason.to_owned(),
        _ => format!("{name}: {reason}"),
    };
    let unhealthy = all.iter().find_map(|(name, one)| match one {
        TargetHealth::Unhealthy { reason } => Some(TargetHealth::Unhealthy { reason: named(name, reason) }),
        _ => None,
    });
    let unused = || {
        all.iter().find_map(|(name, one)| match one {
            TargetHealth::Unused { reason } => Some(TargetHealth::Unused { reason: named(name, reason) }),
            _ => None,
        })
    };
    // That one of them finds it unhealthy is said of what runs there, whatever the others do with it.
    match unhealthy.or_else(unused) {
        Some(bad) => bad,
        None if is(&[TargetHealth::Absent]) => TargetHealth::Absent,
        None if is(&[TargetHealth::InService]) => TargetHealth::InService,
        // None of them gets new requests. With one that does, leaving has not had its effect.
        None if is(&[TargetHealth::Absent, TargetHealth::Draining]) => TargetHealth::Draining,
        None => TargetHealth::Initial,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standing_is_never_better_than_the_worst() {
        let unhealthy = |reason: &str| TargetHealth::Unhealthy { reason: reason.to_owned() };
        let unused = |reason: &str| TargetHealth::Unused { reason: reason.to_owned() };
        let (absent, initial, serves, draining) =
            (TargetHealth::Absent, TargetHealth::Initial, TargetHealth::InService, TargetHealth::Draining);
        for (all, one) in [
            (vec![&absent, &absent], TargetHealth::Absent),
            (vec![&serves, &serves], TargetHealth::InService),
            (vec![&serves, &absent], TargetHealth::Initial),
            (vec![&serves, &initial], TargetHealth::Initial),
            (vec![&serves, &draining], TargetHealth::Initial),
            (vec![&initial, &draining], TargetHealth::Initial),
            (vec![&absent, &draining], TargetHealth::Draining),
            (vec![&draining, &draining], TargetHealth::Draining),
            (vec![&serves, &unhealthy("502")], unhealthy("instance 1: 502")),
            (vec![&unhealthy("502"), &draining], unhealthy("instance 0: 502")),
            (vec![&unhealthy("502")], unhealthy("502")),
            (vec![&unused("no listener")], unused("no listener")),
            (vec![&serves, &unused("no listener")], unused("instance 1: no listener")),
            (vec![&unused("no listener"), &unhealthy("502")], unhealthy("instance 1: 502")),
            (vec![&initial], TargetHealth::Initial),
        ] {
            let named = |(number, one): (usize, &TargetHealth)| (format!("instance {number}"), one.clone());
            let all: Vec<_> = all.into_iter().enumerate().map(named).collect();
            assert_eq!(combine_health(&all), one, "{all:?}");
        }
    }
}
