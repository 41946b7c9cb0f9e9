//! Deregisters the load balancer targets that terminated hosts left behind.
//!
//! A target is removed only if its host is proven terminated, no current host has its address, the fleet declares its
//! target group, and the balancer reports it unhealthy. This is only cleanup: a leftover target gets no requests while
//! another is healthy.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use model::fleet::{Evidence, Fleet};
use ports::{BalancerGroups, fault::Chain};
use tracing::{info, warn};

use crate::{adapters::target_groups_in, cluster::link::Link, tasks::Periodic};

/// A target that is still not unhealthy after this many checks is assumed to belong to something else.
const MAX_CHECKS: u32 = 60;

/// The leader's task that deregisters the targets of terminated hosts.
pub(super) struct Sweep {
    link: Link,
    balancer: Arc<dyn BalancerGroups>,
    /// The number of checks so far, by address.
    checks: BTreeMap<IpAddr, u32>,
}

impl Sweep {
    pub(super) fn new(link: Link, balancer: Arc<dyn BalancerGroups>) -> Self {
        Self { link, balancer, checks: BTreeMap::new() }
    }
}

impl Periodic for Sweep {
    const NAME: &'static str = "target sweep";
    const INTERVAL: Duration = Duration::from_secs(10);

    async fn run_once(&mut self) -> Result<(), String> {
        let fleet = self.link.node().state().borrow().clone();
        let (mut gone, groups) = (terminated_addresses(&fleet), groups(&fleet));
        gone.retain(|ip| self.checks.get(ip).is_none_or(|count| *count < MAX_CHECKS));
        if gone.is_empty() || groups.is_empty() {
            return Ok(());
        }
        let remaining =
            sweep(&*self.balancer, &groups, &gone).await.map_err(|error| Chain(&error).to_string())?;
        for ip in gone {
            let (prefix, count) = (format!("{ip}:"), self.checks.entry(ip).or_default());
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

/// Deregisters in each group; returns the targets that are not unhealthy.
async fn sweep(
    balancer: &dyn BalancerGroups,
    groups: &BTreeSet<(String, u16)>,
    gone: &BTreeSet<IpAddr>,
) -> Result<Vec<String>, ports::Fault> {
    let mut all_remaining = Vec::new();
    for (group, port) in groups {
        let ports::balancer::Swept { deregistered, remaining } = balancer.sweep(group, *port, gone).await?;
        if !deregistered.is_empty() {
            info!(group, targets = deregistered.join(", "), "deregistered targets of terminated hosts");
        }
        all_remaining.extend(remaining);
    }
    Ok(all_remaining)
}

/// Addresses of hosts that are proven terminated, and of no other host.
fn terminated_addresses(fleet: &Fleet) -> BTreeSet<IpAddr> {
    let present: BTreeSet<IpAddr> = fleet.present().map(|(_, host)| host.address.ip()).collect();
    let terminated = fleet.hosts.values().filter(|host| host.departed == Some(Evidence::Terminated));
    terminated.map(|host| host.address.ip()).filter(|ip| !present.contains(ip)).collect()
}

/// All target groups that the fleet's hosts declare.
fn groups(fleet: &Fleet) -> BTreeSet<(String, u16)> {
    let services = fleet.present().flat_map(|(_, host)| host.services.values());
    let mut groups = BTreeSet::new();
    for here in services {
        for (arn, port) in here.declaration.balancer.iter().flat_map(|balancer| target_groups_in(balancer)) {
            groups.extend(here.overlap.port.into_iter().chain([port]).map(|port| (arn.clone(), port)));
        }
    }
    groups
}
