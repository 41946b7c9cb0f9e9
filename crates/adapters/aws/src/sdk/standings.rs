//! What target groups say of all their targets: one question for a group, however many hosts want to know.
//!
//! Promise: an answer is as young as was asked for, and a group is asked by one call at a time.
//!
//! Absent on purpose: a clock of its own. A group that nobody wants to know of is not asked.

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

/// So long nobody asks a group again that gave no answer.
const REFUSED: Duration = Duration::from_secs(2);

/// The standings of all targets of some groups. Clones share them.
#[derive(Debug, Clone)]
pub struct Standings {
    session: Session,
    /// By ARN.
    groups: Arc<Mutex<BTreeMap<String, Arc<Asked>>>>,
}

/// One group.
#[derive(Debug)]
struct Asked {
    group: TargetGroups,
    /// Held by whoever asks: all others want the same answer.
    last: tokio::sync::Mutex<Option<Answer>>,
}

#[derive(Debug)]
struct Answer {
    asked: Instant,
    said: Result<Said, (FaultKind, String)>,
}

/// By id and port.
type Said = BTreeMap<(String, i32), Result<TargetHealth, Unsaid>>;

impl Session {
    /// To ask whole groups. It has an allowance of calls of its own, so that this host does not wait for what others want to know.
    #[must_use]
    pub fn standings(&self) -> Standings {
        Standings { session: self.clone().paced_by(Bucket::default()), groups: Arc::default() }
    }
}

impl Standings {
    /// What a group in `region` says of the target, whose port is the one that it has there. The answer is no older than `age`; returns how old it is.
    ///
    /// # Errors
    /// The group does not say, or cannot have such a target.
    pub async fn of(
        &self,
        region: &str,
        group: &Group,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let asked = self.asked(region, group);
        let wanted = target.clone();
        // Whoever asks may give up, and the others go on waiting for the same answer.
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
                // All who have waited are refused at once, however long it took.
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
        // A whole answer leaves out whom the group does not know.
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
    /// All targets that the group knows.
    pub(super) async fn all(&self, group: &Group) -> Result<Vec<TargetHealthDescription>, Fault> {
        let question = self.client.describe_target_health().target_group_arn(&group.arn);
        let answer = self.api.call(Action::DescribeTargetHealth, question.send()).await;
        let attempted = || format!("list the targets of target group {}", group.name);
        let answer =
            answer.map_err(|trouble| trouble.into_fault(Action::DescribeTargetHealth, attempted()))?;
        Ok(answer.target_health_descriptions.unwrap_or_default())
    }
}
