//! Caches target health per group, so that one request serves all hosts.
//!
//! Guarantees: a result is no older than the caller allows, and each group has at most one request in flight.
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
use crate::{Group, health::Unsaid, pace::Bucket, permissions::Action};

/// How long a failed request is cached.
const REFUSED: Duration = Duration::from_secs(2);

/// The cached health of all targets in the queried groups. Clones share the cache.
#[derive(Debug, Clone)]
pub struct Standings {
    session: Session,
    /// Keyed by ARN.
    groups: Arc<Mutex<BTreeMap<String, Arc<Asked>>>>,
}

#[derive(Debug)]
struct Asked {
    group: TargetGroups,
    /// Locked during a request, so that concurrent callers share its response.
    last: tokio::sync::Mutex<Option<Answer>>,
}

#[derive(Debug)]
struct Answer {
    asked: Instant,
    said: Result<Said, (FaultKind, String)>,
}

/// Keyed by target id and port.
type Said = BTreeMap<(String, i32), Result<TargetHealth, Unsaid>>;

impl Session {
    /// Creates a cache with a separate rate limit, so that queries for other hosts do not delay this host's own calls.
    #[must_use]
    pub fn standings(&self) -> Standings {
        Standings { session: self.clone().paced_by(Bucket::default()), groups: Arc::default() }
    }
}

impl Standings {
    /// Returns the target's health and the age of that result. A cached result is used if it is no older than `age`.
    /// `target` must have the port with which it is registered in the group.
    ///
    /// # Errors
    /// The health is unavailable, or the target does not fit the group's target type.
    pub async fn of(
        &self,
        region: &str,
        group: &Group,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let asked = self.asked(region, group);
        let wanted = target.clone();
        // Spawn the request, so that it continues for other waiters if this caller is cancelled.
        let told = tokio::spawn(async move { asked.of(&wanted, age).await }).await;
        let attempted = || format!("ask target group {} about all its targets", group.name);
        told.unwrap_or_else(|ended| Err(Fault::new(FaultKind::Transient, attempted(), ended)))
    }

    fn asked(&self, region: &str, group: &Group) -> Arc<Asked> {
        let mut groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        let asked = groups.entry(group.arn.clone()).or_insert_with(|| {
            let group = Group { port: 0, ..group.clone() };
            let group = self.session.target_groups(region, vec![group], 0);
            Arc::new(Asked { group, last: tokio::sync::Mutex::default() })
        });
        asked.clone()
    }
}

impl Asked {
    async fn of(&self, target: &Target, age: Duration) -> Result<(TargetHealth, Duration), Fault> {
        let member = &self.group.groups[0];
        let attempted = || format!("ask target group {} about {}", member.group.name, target.host);
        let mut last = self.last.lock().await;
        let answer = match last.take().filter(|answer| answer.is_within(age)) {
            Some(answer) => last.insert(answer),
            None => {
                let asked = Instant::now();
                let said = self.ask().await.map_err(|fault| (fault.kind, Chain(&fault).to_string()));
                // Date a failure from its end, so that all waiters share it even if the request was slow.
                let asked = if said.is_ok() { asked } else { Instant::now() };
                last.insert(Answer { asked, said })
            }
        };
        let said = match &answer.said {
            Ok(said) => said,
            Err((kind, why)) => return Err(Fault::new(*kind, attempted(), why.clone())),
        };
        let named = self.group.named(member, target).await?;
        let key = (named.id.unwrap_or_default(), named.port.unwrap_or_default());
        // The response lists only registered targets.
        let standing = said.get(&key).cloned().unwrap_or(Ok(TargetHealth::Absent));
        let standing = standing.map_err(|unsaid| Fault::new(FaultKind::Transient, attempted(), unsaid))?;
        Ok((standing, answer.asked.elapsed()))
    }

    async fn ask(&self) -> Result<Said, Fault> {
        let member = &self.group.groups[0];
        let is_network = self.group.kind(member).await?.is_network;
        let found = self.group.all(&member.group).await?;
        let said = found.iter().filter_map(|found| {
            let target = found.target()?;
            let key = (target.id.clone()?, target.port?);
            Some((key, health_of(found, is_network).standing()))
        });
        Ok(said.collect())
    }
}

impl Answer {
    fn is_within(&self, age: Duration) -> bool {
        let age = if self.said.is_ok() { age } else { age.min(REFUSED) };
        self.asked.elapsed() <= age
    }
}

impl TargetGroups {
    /// Lists all targets in the group.
    pub(super) async fn all(&self, group: &Group) -> Result<Vec<TargetHealthDescription>, Fault> {
        let question = self.client.describe_target_health().target_group_arn(&group.arn);
        let answer = self.api.call(Action::DescribeTargetHealth, question.send()).await;
        let attempted = || format!("list the targets of target group {}", group.name);
        let answer =
            answer.map_err(|trouble| trouble.into_fault(Action::DescribeTargetHealth, attempted()))?;
        Ok(answer.target_health_descriptions.unwrap_or_default())
    }
}
