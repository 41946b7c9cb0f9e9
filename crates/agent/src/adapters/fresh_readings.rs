//! Decides whether a host that changes asks the leader for its target health.

use std::{sync::Arc, time::Duration};

use model::fleet::{Assignment, since};
use ports::{Fault, Target, TargetHealth};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

use super::LeaderHealth;

/// How long a leader that gave no answer is skipped. Otherwise a hung one would delay every poll.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Declines queries for fresh readings while the leader is unlikely to answer them quickly.
pub(crate) struct FreshReadings<L> {
    leader: L,
    assignments: watch::Receiver<Arc<Assignment>>,
    retry_at: Mutex<Instant>,
}

impl<L> FreshReadings<L> {
    pub(crate) fn new(leader: L, assignments: watch::Receiver<Arc<Assignment>>) -> Self {
        Self { leader, assignments, retry_at: Mutex::new(Instant::now()) }
    }
}

#[ports::async_trait]
impl<L: LeaderHealth> LeaderHealth for FreshReadings<L> {
    async fn target_health(
        &self,
        group: &str,
        target: &Target,
        age: Duration,
    ) -> Result<Option<(TargetHealth, Duration)>, Fault> {
        // An older leader would read the whole group again for each query, one after another.
        let may_be_older = self.assignments.borrow().level < since::SHARED_READINGS;
        let has_failed = *self.retry_at.lock().await > Instant::now();
        if age.is_zero() && (may_be_older || has_failed) {
            return Ok(None);
        }

        let answer = self.leader.target_health(group, target, age).await?;
        if answer.is_none() {
            *self.retry_at.lock().await = Instant::now() + RETRY_AFTER;
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FakeLeader {
        is_up: bool,
    }

    #[ports::async_trait]
    impl LeaderHealth for FakeLeader {
        async fn target_health(
            &self,
            _: &str,
            _: &Target,
            age: Duration,
        ) -> Result<Option<(TargetHealth, Duration)>, Fault> {
            Ok(self.is_up.then_some((TargetHealth::InService, age)))
        }
    }

    fn at_level(level: u32) -> FreshReadings<FakeLeader> {
        let assignment = Arc::new(Assignment { level, ..Assignment::default() });
        FreshReadings::new(FakeLeader { is_up: true }, watch::channel(assignment).1)
    }

    async fn is_answered(readings: &impl LeaderHealth, age: Duration) -> bool {
        let target = Target { host: "h1".parse().unwrap(), address: ([127, 0, 0, 1], 80).into() };
        readings.target_health("web", &target, age).await.unwrap().is_some()
    }

    #[tokio::test]
    async fn older_leader_serves_only_idle_hosts() {
        let readings = at_level(since::SHARED_READINGS - 1);
        assert!(!is_answered(&readings, Duration::ZERO).await);
        assert!(is_answered(&readings, Duration::from_secs(9)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_leader_is_skipped_for_a_while() {
        let mut readings = at_level(since::SHARED_READINGS);
        readings.leader.is_up = false;
        assert!(!is_answered(&readings, Duration::ZERO).await);

        readings.leader.is_up = true;
        assert!(!is_answered(&readings, Duration::ZERO).await);
        tokio::time::advance(RETRY_AFTER).await;
        assert!(is_answered(&readings, Duration::ZERO).await);
    }
}
