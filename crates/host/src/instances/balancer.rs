//! Presents all balancer targets of one host as a single target.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use ports::{
    Balancer, Fault, Target, TargetHealth,
    balancer::{combine_health, combine_results},
    fault::Chain,
};
use tracing::{info, warn};

use super::{Count, Selection, address_of};

/// Admits and drains the selected instances together, and deregisters removed ones. Callers pass
/// the target of the first instance.
pub struct Balancers {
    balancer: Arc<dyn Balancer>,
    count: Arc<Count>,
    selected: Selection,
}

impl Balancers {
    /// Wraps `balancer` for `count` instances.
    pub fn new(balancer: Arc<dyn Balancer>, count: Arc<Count>) -> Self {
        Self { balancer, count, selected: Selection::default() }
    }

    /// The same balancer, limited to the targets of `selected`.
    #[must_use]
    pub fn select(&self, selected: Selection) -> Self {
        Self { balancer: self.balancer.clone(), count: self.count.clone(), selected }
    }

    /// The selected instances among the first `count`.
    fn numbers(&self, count: usize) -> impl Iterator<Item = usize> {
        (0..count).filter(|number| self.selected.contains(*number))
    }

    fn targets(first: &Target, instances: impl Iterator<Item = usize>) -> Vec<Target> {
        let target = |number| Target {
            host: first.host.clone(),
            address: address_of(first.address, number),
        };
        instances.map(target).collect()
    }

    /// Deregisters the targets, and returns the longest drain time.
    async fn leave_all(&self, targets: &[Target]) -> Result<Option<Duration>, Fault> {
        let drain_times = join_all(targets.iter().map(|target| self.balancer.leave(target))).await;
        Ok(combine_results(drain_times)?.into_iter().flatten().max())
    }

    /// Deregisters the targets of removed instances. A failure is retried at the next join or
    /// health query.
    async fn deregister_removed(&self, first: &Target) {
        let behind = self.count.stale_targets();
        if behind.is_empty() {
            return;
        }
        let cleared = self.leave_all(&Self::targets(first, behind.clone())).await;
        match cleared.map(|_| self.count.clear_stale_targets()) {
            Ok(Ok(())) => info!(?behind, "deregistered removed instances"),
            Ok(Err(error)) => {
                warn!(error = %Chain(&error), "cannot record that removed instances are deregistered");
            }
            Err(error) => {
                warn!(error = %Chain(&error), ?behind, "cannot deregister removed instances");
            }
        }
    }
}

#[ports::async_trait]
impl Balancer for Balancers {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.deregister_removed(target).await;
        let targets = Self::targets(target, self.numbers(self.count.current()));
        let joined = join_all(targets.iter().map(|target| self.balancer.join(target))).await;
        joined.into_iter().collect()
    }

    /// Deregisters every target that may be registered, including those left by a start with
    /// another count.
    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        self.leave_all(&Self::targets(target, self.numbers(self.count.upper_bound()))).await
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        self.health_within(target, Duration::ZERO).await.map(|(health, _)| health)
    }

    /// The returned age is that of the oldest response.
    async fn health_within(
        &self,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        self.deregister_removed(target).await;
        let targets = Self::targets(target, self.numbers(self.count.current()));
        let responses =
            join_all(targets.iter().map(|target| self.balancer.health_within(target, age))).await;
        let responses = combine_results(responses)?;
        for (number, (health, _)) in self.numbers(self.count.current()).zip(&responses) {
            self.count.last_checks.record_balancer(number, *health == TargetHealth::InService);
        }
        let oldest = responses.iter().map(|(_, age)| *age).max().unwrap_or_default();
        let with_label = |(number, (health, _)): (usize, (TargetHealth, Duration))| {
            (format!("instance {number}"), health)
        };
        Ok((
            combine_health(
                &self
                    .numbers(self.count.current())
                    .zip(responses)
                    .map(with_label)
                    .collect::<Vec<_>>(),
            ),
            oldest,
        ))
    }

    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        self.balancer.two_targets_obstacle().await
    }

    fn has_own_timeout(&self) -> bool {
        self.balancer.has_own_timeout()
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        // The targets differ only in their ports, so checking the first covers all.
        self.balancer.check(target).await
    }
}
