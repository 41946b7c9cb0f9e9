//! Deregisters the targets that terminated hosts left behind.
//!
//! Instance targets disappear with their instance, but IP targets stay registered and unhealthy.
//! Only unhealthy targets are removed, because a responding address may have been reassigned to
//! another machine.

use std::{collections::BTreeSet, net::IpAddr};

use aws_sdk_elasticloadbalancingv2::types::TargetDescription;
use ports::{Fault, TargetHealth};

use super::{
    Session,
    group_state::{TargetType, kind_of},
    targets::health_of,
};
use crate::{Group, permissions::Action};

/// Maximum number of instances per service. They use consecutive ports.
const MAX_INSTANCES: i32 = 64;

/// The result of a sweep, as `address:port` strings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SweepReport {
    pub deregistered: Vec<String>,
    /// Targets that stay registered because they are not reported unhealthy.
    pub remaining: Vec<String>,
}

impl Session {
    /// Deregisters the unhealthy IP targets whose address is in `terminated` and whose port is in
    /// the service's range, which starts at `group.port`.
    ///
    /// # Errors
    /// A request failed.
    pub async fn sweep(
        &self,
        region: &str,
        group: &Group,
        terminated: &BTreeSet<IpAddr>,
    ) -> Result<SweepReport, Fault> {
        let targets = self.target_groups(region, vec![group.clone()], group.port);
        let mut swept = SweepReport::default();
        let target_group = targets.describe(group).await?;
        if !kind_of(group, &target_group).is_ok_and(|kind| kind.target_type == TargetType::Ip) {
            return Ok(swept);
        }
        let mut dead: Vec<TargetDescription> = Vec::new();
        for entry in &targets.list_targets(group).await? {
            let Some(target) =
                entry.target().filter(|target| is_orphaned(target, group, terminated))
            else {
                continue;
            };
            let description = format!(
                "{}:{}",
                target.id().unwrap_or_default(),
                target.port().unwrap_or_default()
            );
            match health_of(entry, false).target_health() {
                Ok(TargetHealth::Unhealthy { .. }) => {
                    swept.deregistered.push(description);
                    dead.push(target.clone());
                }
                Ok(TargetHealth::Absent | TargetHealth::Draining) => {}
                // Even an unused target may be alive.
                Ok(
                    TargetHealth::Initial | TargetHealth::InService | TargetHealth::Unused { .. },
                )
                | Err(_) => {
                    swept.remaining.push(description);
                }
            }
        }
        if !dead.is_empty() {
            let call = targets
                .client
                .deregister_targets()
                .target_group_arn(&group.arn)
                .set_targets(Some(dead));
            let response = self.api.call(Action::DeregisterTargets, call.send()).await;
            let attempted = || {
                format!(
                    "deregister from target group {} {}",
                    group.name,
                    swept.deregistered.join(", ")
                )
            };
            response.map_err(|error| error.into_fault(Action::DeregisterTargets, attempted()))?;
        }
        Ok(swept)
    }
}

fn is_orphaned(target: &TargetDescription, group: &Group, terminated: &BTreeSet<IpAddr>) -> bool {
    let is_terminated =
        target.id().and_then(|id| id.parse().ok()).is_some_and(|ip| terminated.contains(&ip));
    let first = i32::from(group.port);
    is_terminated
        && target.port().is_some_and(|port| (first..first + MAX_INSTANCES).contains(&port))
}
