//! Deregisters the load balancer targets that terminated hosts left behind.
//!
//! A target is removed only if its host is proven terminated, no current host has its address, a
//! current host uses its target group, and the balancer reports it unhealthy. This is only cleanup:
//! a leftover target gets no requests while another is healthy.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use model::fleet::{Evidence, Fleet};
use ports::{BalancerGroups, fault::Chain};
use tracing::{info, warn};

use crate::{
    adapters::target_groups_in,
    cluster::{
        leadership::{HostProfiles, Leadership},
        link::Link,
    },
    tasks::Periodic,
};

/// A target that is still not unhealthy after this many checks is assumed to belong to something
/// else.
const MAX_CHECKS: u32 = 60;

/// The leader's task that deregisters the targets of terminated hosts.
pub(super) struct Sweep {
    link: Link,
    leadership: Leadership,
    balancer: Arc<dyn BalancerGroups>,
    /// The target groups that `checks` applies to.
    groups: BTreeSet<(String, u16)>,
    /// The number of checks so far, by address.
    checks: BTreeMap<IpAddr, u32>,
}

impl Sweep {
    pub(super) fn new(
        link: Link,
        leadership: Leadership,
        balancer: Arc<dyn BalancerGroups>,
    ) -> Self {
        Self { link, leadership, balancer, groups: BTreeSet::new(), checks: BTreeMap::new() }
    }
}

impl Periodic for Sweep {
    const NAME: &'static str = "target sweep";
    const INTERVAL: Duration = Duration::from_secs(10);

    async fn run_once(&mut self) -> Result<(), String> {
        let fleet = self.link.node().state().borrow().clone();
        let mut terminated = terminated_addresses(&fleet);
        let groups = groups(&fleet, &self.leadership.profiles(&fleet));
        // A new leader learns of target groups gradually, as hosts report. Start over whenever a
        // new group appears.
        if !groups.is_subset(&self.groups) {
            self.checks.clear();
        }
        self.groups.clone_from(&groups);
        terminated.retain(|ip| self.checks.get(ip).is_none_or(|count| *count < MAX_CHECKS));
        if terminated.is_empty() || groups.is_empty() {
            return Ok(());
        }
        let remaining = sweep(&*self.balancer, &groups, &terminated)
            .await
            .map_err(|error| Chain(&error).to_string())?;
        for ip in terminated {
            let prefix = format!("{ip}:");
            let count = self.checks.entry(ip).or_default();
            let targets: Vec<&String> =
                remaining.iter().filter(|target| target.starts_with(&prefix)).collect();
            *count = if targets.is_empty() { MAX_CHECKS } else { *count + 1 };
            for target in targets.into_iter().filter(|_| *count == MAX_CHECKS) {
                warn!(%target, "a target at the address of a terminated host is not unhealthy; leaving it registered");
            }
        }
        Ok(())
    }
}

/// Deregisters the unhealthy targets at the `terminated` addresses in each group. Returns the
/// targets at those addresses that stay registered.
async fn sweep(
    balancer: &dyn BalancerGroups,
    groups: &BTreeSet<(String, u16)>,
    terminated: &BTreeSet<IpAddr>,
) -> Result<Vec<String>, ports::Fault> {
    let mut all_remaining = Vec::new();
    for (group, port) in groups {
        let ports::balancer::SweepResult { deregistered, remaining } =
            balancer.sweep(group, *port, terminated).await?;
        if !deregistered.is_empty() {
            info!(
                group,
                targets = deregistered.join(", "),
                "deregistered targets of terminated hosts"
            );
        }
        all_remaining.extend(remaining);
    }
    Ok(all_remaining)
}

/// Addresses of hosts that are proven terminated, and of no other host.
fn terminated_addresses(fleet: &Fleet) -> BTreeSet<IpAddr> {
    let present: BTreeSet<IpAddr> = fleet.present().map(|(_, host)| host.address.ip()).collect();
    let terminated =
        fleet.hosts.values().filter(|host| host.departed == Some(Evidence::Terminated));
    terminated.map(|host| host.address.ip()).filter(|ip| !present.contains(ip)).collect()
}

/// The target groups in use on the hosts that have reported to this leader.
fn groups(fleet: &Fleet, profiles: &HostProfiles) -> BTreeSet<(String, u16)> {
    let mut groups = BTreeSet::new();
    for (host, record) in fleet.present() {
        let Some(profile) = profiles.0.get(host) else { continue };
        for (service, host_service) in &record.services {
            for (arn, port) in profile
                .applied_balancer(service, host_service)
                .into_iter()
                .flat_map(target_groups_in)
            {
                groups.extend(
                    host_service
                        .overlap
                        .port
                        .into_iter()
                        .chain([port])
                        .map(|port| (arn.clone(), port)),
                );
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{fixtures::fleet_behind, leadership::HostProfile};

    #[test]
    fn sweep_uses_active_groups_not_configured_ones() {
        let fleet = fleet_behind("arn:aws:new at 80");
        let swept = |applied: Option<&str>| -> Vec<String> {
            let applied = applied.map(|text| ("web".parse().unwrap(), text.to_owned()));
            let profile = HostProfile {
                applied_balancers: applied.into_iter().collect(),
                ..HostProfile::default()
            };
            let profiles = HostProfiles(BTreeMap::from([("h1".parse().unwrap(), profile)]));
            groups(&fleet, &profiles).into_iter().map(|(arn, _)| arn).collect()
        };
        assert_eq!(swept(Some("arn:aws:old at 80")), ["arn:aws:old"]);
        assert!(swept(Some("")).is_empty(), "the running service has no balancer");
        assert_eq!(swept(None), ["arn:aws:new"], "an older agent declares the balancer in use");
        assert!(groups(&fleet, &HostProfiles::default()).is_empty(), "the host has not reported");
    }
}
