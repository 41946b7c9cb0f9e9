//! Operations on whole target groups, which only the leader performs.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use aws::Group;
use ports::{BalancerGroups, Fault, Target, TargetHealth, balancer::SweepResult};

use super::Aws;

#[ports::async_trait]
impl BalancerGroups for Aws {
    async fn health(
        &self,
        arn: &str,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let (region, group) = group(arn, target.address.port());
        self.health_cache.get(region, &group, target, age).await
    }

    async fn sweep(
        &self,
        arn: &str,
        port: u16,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<SweepResult, Fault> {
        let (region, group) = group(arn, port);
        let swept = self.session.sweep(region, &group, addresses).await?;
        Ok(SweepResult { deregistered: swept.deregistered, remaining: swept.remaining })
    }
}

/// The region and target group that an ARN names.
fn group(arn: &str, port: u16) -> (&str, Group) {
    let region = arn.split(':').nth(3).unwrap_or_default();
    let name = arn.split('/').nth(1).unwrap_or(arn).to_owned();
    (region, Group { arn: arn.to_owned(), name, port })
}
