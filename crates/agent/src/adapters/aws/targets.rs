//! The target groups of one service, as this host has to do with them.
//!
//! A host at rest is told by the leader what they say of it, which asks AWS once for all hosts. One that changes asks AWS itself, and so does one that the
//! leader cannot tell: there is none, it is of an older release, or it may not ask about the group.

use std::{net::SocketAddr, path::Path, time::Duration};

use config::TargetGroup;
use futures_util::future::join_all;
use ports::{Balancer, Fault, Target, TargetHealth, balancer::combine_health};

use super::{Aws, registrations::Registrations};
use crate::cluster::link::Link;
use host::clock;

pub(crate) struct Targets {
    own: aws::TargetGroups,
    groups: Vec<TargetGroup>,
    /// Where the service's first instance listens.
    first_port: u16,
    link: Link,
    registrations: Registrations,
}

impl Targets {
    /// Of a service whose first instance listens on `first_port`, and whose directory is `dir`.
    pub(super) fn new(aws: &Aws, groups: &[TargetGroup], first_port: u16, dir: &Path, link: Link) -> Self {
        let registrations = Registrations::open(dir);
        let own = aws.target_groups(groups, first_port, &registrations.before(clock::now()));
        Self { own, groups: groups.to_vec(), first_port, link, registrations }
    }

    /// What the leader was told of the target, as old as the oldest answer; nothing where it cannot tell of each group.
    async fn told(&self, target: &Target, age: Duration) -> Result<Option<(TargetHealth, Duration)>, Fault> {
        let past = target.address.port().saturating_sub(self.first_port);
        let asked = self.groups.iter().map(|group| async move {
            let address = SocketAddr::new(target.address.ip(), group.port.saturating_add(past));
            let there = Target { host: target.host.clone(), address };
            self.link.standing(&group.arn, &there, age).await
        });
        let told: Vec<_> = join_all(asked).await.into_iter().collect::<Result<_, Fault>>()?;
        let Some(told) = told.into_iter().collect::<Option<Vec<_>>>() else { return Ok(None) };
        let oldest = told.iter().map(|(_, age)| *age).max().unwrap_or_default();
        let names = self.groups.iter().map(|group| group.name.as_str());
        let named: Vec<_> = names.zip(told.into_iter().map(|(standing, _)| standing)).collect();
        Ok(Some((combine_health(&named), oldest)))
    }
}

#[ports::async_trait]
impl Balancer for Targets {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.registrations.join()?;
        self.own.join(target).await
    }

    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        self.registrations.leave(self.own.registered(target).await)?;
        let drain = self.own.leave(target).await?;
        self.registrations.left(clock::now())?;
        Ok(drain)
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        self.own.health(target).await
    }

    async fn health_within(&self, target: &Target, age: Duration) -> Result<(TargetHealth, Duration), Fault> {
        if !age.is_zero()
            && let Some(told) = self.told(target, age).await?
        {
            return Ok(told);
        }
        self.own.health_within(target, age).await
    }

    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        self.own.two_targets_obstacle().await
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        self.own.check(target).await
    }
}
