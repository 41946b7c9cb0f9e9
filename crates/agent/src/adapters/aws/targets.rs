//! The [`Balancer`] for one service's AWS target groups.
//!
//! A host gets its target health from the leader, which queries AWS once for all hosts. A host
//! queries AWS itself to confirm the end of a drain, and when the leader cannot answer: there is no
//! leader, it runs an older release, or it may not query the group.

use std::{collections::BTreeSet, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use config::TargetGroup;
use futures_util::future::join_all;
use ports::{Balancer, Fault, Target, TargetHealth, balancer::combine_health};
use tokio::sync::Mutex;

use super::Aws;
use crate::adapters::{LeaderHealth, target_registrations::Registrations};
use host::clock;

pub(crate) struct Targets {
    direct: aws::TargetGroups,
    groups: Vec<TargetGroup>,
    /// The port of the service's first instance.
    first_port: u16,
    leader: Arc<dyn LeaderHealth>,
    registrations: Registrations,
    /// The targets that have joined, or whose absence AWS has confirmed, since they last left.
    not_draining: Mutex<BTreeSet<Target>>,
}

impl Targets {
    /// `dir` is the service's directory.
    pub(super) fn new(
        aws: &Aws,
        groups: &[TargetGroup],
        first_port: u16,
        dir: &Path,
        leader: Arc<dyn LeaderHealth>,
    ) -> Self {
        let registrations = Registrations::open(dir);
        let direct =
            aws.target_groups(groups, first_port, &registrations.saved_state(clock::now()));
        Self {
            direct,
            groups: groups.to_vec(),
            first_port,
            leader,
            registrations,
            not_draining: Mutex::default(),
        }
    }

    /// The target's health according to the leader, with the age of the oldest answer. Returns
    /// `None` unless the leader can answer for every group.
    async fn health_from_leader(
        &self,
        target: &Target,
        age: Duration,
    ) -> Result<Option<(TargetHealth, Duration)>, Fault> {
        let port_offset = target.address.port().saturating_sub(self.first_port);
        let queries = self.groups.iter().map(|group| async move {
            let address =
                SocketAddr::new(target.address.ip(), group.port.saturating_add(port_offset));
            let group_target = Target { host: target.host.clone(), address };
            self.leader.target_health(&group.arn, &group_target, age).await
        });
        let answers: Vec<_> = join_all(queries).await.into_iter().collect::<Result<_, Fault>>()?;
        let Some(answers) = answers.into_iter().collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        let oldest = answers.iter().map(|(_, age)| *age).max().unwrap_or_default();
        let names = self.groups.iter().map(|group| group.name.as_str());
        let by_group: Vec<_> =
            names.zip(answers.into_iter().map(|(target_health, _)| target_health)).collect();
        Ok(Some((combine_health(&by_group), oldest)))
    }
}

#[ports::async_trait]
impl Balancer for Targets {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.registrations.prepare_join()?;
        self.direct.join(target).await?;
        self.not_draining.lock().await.insert(target.clone());
        Ok(())
    }

    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        self.not_draining.lock().await.remove(target);
        self.registrations.prepare_leave(self.direct.registered(target).await)?;
        let drain = self.direct.leave(target).await?;
        self.registrations.mark_deregistered(clock::now())?;
        Ok(drain)
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        self.direct.health(target).await
    }

    async fn health_within(
        &self,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        if let Some((health, actual_age)) = self.health_from_leader(target, age).await? {
            // The leader infers absence from a list, and does not know how long an NLB still sends
            // connections to this host. That is not enough to stop a process.
            let needs_confirmation = age.is_zero()
                && health == TargetHealth::Absent
                && !self.not_draining.lock().await.contains(target);
            if !needs_confirmation {
                // The caller counts the age back from its query, not from the answer.
                return Ok((health, actual_age.min(age)));
            }
        }

        let reading = self.direct.health_within(target, age).await?;
        if reading.0 == TargetHealth::Absent {
            self.not_draining.lock().await.insert(target.clone());
        }
        Ok(reading)
    }

    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        self.direct.two_targets_obstacle().await
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        self.direct.check(target).await
    }
}
