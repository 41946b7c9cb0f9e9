//! Deregisters the targets that terminated hosts left behind.
//!
//! Instance targets disappear with their instance, but IP targets stay registered and unhealthy. Only unhealthy targets
//! are removed, because a responding address may have been reassigned to another machine.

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
pub struct Swept {
    pub deregistered: Vec<String>,
    /// Targets that stay registered because they are not reported unhealthy.
    pub left: Vec<String>,
}

impl Session {
    /// Deregisters the unhealthy IP targets whose address is in `gone` and whose port is in the service's range, which
    /// starts at `group.port`.
    ///
    /// # Errors
    /// A request failed.
    pub async fn sweep(&self, region: &str, group: &Group, gone: &BTreeSet<IpAddr>) -> Result<Swept, Fault> {
        let targets = self.target_groups(region, vec![group.clone()], group.port);
        let mut swept = Swept::default();
        let found = targets.describe(group).await?;
        if !kind_of(group, &found).is_ok_and(|kind| kind.target_type == TargetType::Ip) {
            return Ok(swept);
        }
        let mut dead: Vec<TargetDescription> = Vec::new();
        for found in &targets.all(group).await? {
            let Some(target) = found.target().filter(|target| is_orphaned(target, group, gone)) else {
                continue;
            };
            let description =
                format!("{}:{}", target.id().unwrap_or_default(), target.port().unwrap_or_default());
            match health_of(found, false).target_health() {
                Ok(TargetHealth::Unhealthy { .. }) => {
                    swept.deregistered.push(description);
                    dead.push(target.clone());
                }
                Ok(TargetHealth::Absent | TargetHealth::Draining) => {}
                // Even an unused target may be alive.
                Ok(TargetHealth::Initial | TargetHealth::InService | TargetHealth::Unused { .. })
                | Err(_) => {
                    swept.left.push(description);
                }
            }
        }
        if !dead.is_empty() {
            let call =
                targets.client.deregister_targets().target_group_arn(&group.arn).set_targets(Some(dead));
            let response = self.api.call(Action::DeregisterTargets, call.send()).await;
            let attempted =
                || format!("deregister from target group {} {}", group.name, swept.deregistered.join(", "));
            response.map_err(|error| error.into_fault(Action::DeregisterTargets, attempted()))?;
        }
        Ok(swept)
    }
}

fn is_orphaned(target: &TargetDescription, group: &Group, gone: &BTreeSet<IpAddr>) -> bool {
    let is_gone = target.id().and_then(|id| id.parse().ok()).is_some_and(|ip| gone.contains(&ip));
    let first = i32::from(group.port);
    is_gone && target.port().is_some_and(|port| (first..first + MAX_INSTANCES).contains(&port))
}
