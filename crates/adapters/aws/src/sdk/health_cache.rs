//! Caches target health per group, so that one request serves all hosts.
//!
//! Guarantees: a result is no older than the caller allows, and each group has at most one request
//! in flight. The rate of requests has a limit that does not depend on the number of callers.
//!
//! Out of scope: background refresh. Groups are only queried on demand.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use aws_sdk_elasticloadbalancingv2::types::TargetHealthDescription;
use ports::{Fault, FaultKind, Target, TargetHealth, fault::Chain};

use super::{
    Session,
    targets::{TargetGroups, health_of},
};
use crate::{
    Group,
    health::UnknownHealth,
    permissions::Action,
    rate_limit::{BURST, Bucket},
};

/// How long a failed request is cached.
const ERROR_TTL: Duration = Duration::from_secs(2);
/// The limit for each group. A lower one would delay admissions: a host that waits longer for an
/// answer also polls less often.
const READS_PER_SECOND: u32 = 10;
/// The limit for all groups together. It leaves half of ELB's default quota to the hosts.
const TOTAL_READS_PER_SECOND: u32 = 25;

/// The cached health of all targets in the queried groups. Clones share the cache.
#[derive(Debug, Clone)]
pub struct HealthCache {
    session: Session,
    /// Keyed by ARN.
    groups: Arc<Mutex<BTreeMap<String, Arc<GroupCache>>>>,
}

#[derive(Debug)]
struct GroupCache {
    group: TargetGroups,
    /// Locked during a request, so that concurrent callers share its response.
    last: tokio::sync::Mutex<Option<Snapshot>>,
}

#[derive(Debug)]
struct Snapshot {
    fetched_at: Instant,
    health: Result<HealthByTarget, (FaultKind, String)>,
}

/// Keyed by target id and port.
type HealthByTarget = BTreeMap<(String, i32), Result<TargetHealth, UnknownHealth>>;

impl Session {
    /// Creates a cache with a separate rate limit, so that queries for other hosts do not delay
    /// this host's own calls.
    #[must_use]
    pub fn health_cache(&self) -> HealthCache {
        let session = self.clone().with_rate_limit(Bucket::new(TOTAL_READS_PER_SECOND, BURST));
        HealthCache { session, groups: Arc::default() }
    }
}

impl HealthCache {
    /// Returns the target's health and the age of that result. The request to AWS began at most
    /// `max_age` before this call; with zero, it began during the call. `target` must have the port
    /// with which it is registered in the group.
    ///
    /// # Errors
    /// The health is unavailable, or the target does not fit the group's target type.
    pub async fn get(
        &self,
        region: &str,
        group: &Group,
        target: &Target,
        max_age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let cache = self.group_cache(region, group);
        let wanted = target.clone();
        // Spawn the request, so that it continues for other waiters if this caller is cancelled.
        let joined = tokio::spawn(async move { cache.get(&wanted, max_age).await }).await;
        let attempted = || format!("ask target group {} about all its targets", group.name);
        joined.unwrap_or_else(|join_error| {
            Err(Fault::new(FaultKind::Transient, attempted(), join_error))
        })
    }

    fn group_cache(&self, region: &str, group: &Group) -> Arc<GroupCache> {
        let mut groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        let cache = groups.entry(group.arn.clone()).or_insert_with(|| {
            let group = Group { port: 0, ..group.clone() };
            let group = self.session.target_groups(region, vec![group], 0);
            Arc::new(GroupCache { group, last: tokio::sync::Mutex::default() })
        });
        cache.clone()
    }
}

impl GroupCache {
    async fn get(
        &self,
        target: &Target,
        max_age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let group_state = &self.group.groups[0];
        let attempted =
            || format!("ask target group {} about {}", group_state.group.name, target.host);

        let asked_at = Instant::now();
        let mut last = self.last.lock().await;
        let snapshot = match last.take() {
            Some(snapshot) if snapshot.is_within(max_age, asked_at) => last.insert(snapshot),
            outdated => {
                // All callers that arrive during this pause share the next request.
                if let Some(outdated) = outdated {
                    let due = outdated.fetched_at + Duration::from_secs(1) / READS_PER_SECOND;
                    tokio::time::sleep_until(due.into()).await;
                }
                let fetched_at = Instant::now();
                let health =
                    self.fetch().await.map_err(|fault| (fault.kind, Chain(&fault).to_string()));
                // Timestamp a failure when the request ends, so that all waiters reuse it even if
                // the request was slow.
                let fetched_at = if health.is_ok() { fetched_at } else { Instant::now() };
                last.insert(Snapshot { fetched_at, health })
            }
        };

        let health = match &snapshot.health {
            Ok(health) => health,
            Err((kind, why)) => return Err(Fault::new(*kind, attempted(), why.clone())),
        };
        let description = self.group.target_description(group_state, target).await?;
        let key = (description.id.unwrap_or_default(), description.port.unwrap_or_default());
        // The response lists only registered targets.
        let target_health = health.get(&key).cloned().unwrap_or(Ok(TargetHealth::Absent));
        let target_health = target_health
            .map_err(|unknown| Fault::new(FaultKind::Transient, attempted(), unknown))?;
        Ok((target_health, snapshot.fetched_at.elapsed()))
    }

    async fn fetch(&self) -> Result<HealthByTarget, Fault> {
        let group_state = &self.group.groups[0];
        let is_network = self.group.kind(group_state).await?.is_network;
        let entries = self.group.list_targets(&group_state.group).await?;
        let health = entries.iter().filter_map(|entry| {
            let target = entry.target()?;
            let key = (target.id.clone()?, target.port?);
            Some((key, health_of(entry, is_network).target_health()))
        });
        Ok(health.collect())
    }
}

impl Snapshot {
    fn is_within(&self, max_age: Duration, asked_at: Instant) -> bool {
        let max_age = if self.health.is_ok() { max_age } else { max_age.min(ERROR_TTL) };
        asked_at.saturating_duration_since(self.fetched_at) <= max_age
    }
}

impl TargetGroups {
    /// Lists all targets in the group.
    pub(super) async fn list_targets(
        &self,
        group: &Group,
    ) -> Result<Vec<TargetHealthDescription>, Fault> {
        let request = self.client.describe_target_health().target_group_arn(&group.arn);
        let response = self.api.call(Action::DescribeTargetHealth, request.send()).await;
        let attempted = || format!("list the targets of target group {}", group.name);
        let response = response
            .map_err(|error| error.into_fault(Action::DescribeTargetHealth, attempted()))?;
        Ok(response.target_health_descriptions.unwrap_or_default())
    }
}
