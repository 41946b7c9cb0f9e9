//! Implements [`Balancer`] for ELB target groups.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use aws_sdk_elasticloadbalancingv2::{
    Client,
    types::{TargetDescription, TargetGroup, TargetHealthDescription},
};
use futures_util::future::join_all;
use ports::{Balancer, Fault, FaultKind, Target, TargetHealth, balancer::combine_health};
use tokio::time::timeout;
use tracing::warn;

use super::{
    Api,
    identity::Service,
    member::{Kind, Member, Names, kind_of},
    recall::LeftBefore,
};
use crate::{Group, health::Health, is_instance_id, lifecycle, permissions::Action};

/// The target group attribute for the deregistration delay (ELB API version 2015-12-01).
const DELAY: &str = "deregistration_delay.timeout_seconds";
/// The largest deregistration delay that AWS allows.
const DELAY_LIMIT_SECS: u64 = 3_600;
/// The attribute that makes an NLB close open connections at the end of a drain. An ALB always closes them.
const TERMINATION: &str = "deregistration_delay.connection_termination.enabled";
/// An NLB may send new connections to a deregistered target for this long, regardless of the configured delay. AWS's
/// NLB guide recommends at least this delay.
const NETWORK_DRAIN: Duration = Duration::from_secs(120);
/// How long the delay is cached, so that instances that deregister together share one request.
const DELAY_FRESH: Duration = Duration::from_secs(10);
/// Timeout for optional lookups, such as the deregistration delay. The drain proceeds without their result.
pub(super) const DELAY_WAIT: Duration = Duration::from_secs(2);

/// A service's target groups. The host is a target in each. Clones share the cached state.
#[derive(Debug, Clone)]
pub struct TargetGroups {
    pub(super) client: Client,
    pub(super) api: Arc<Api>,
    /// The local instance's metadata service, when running on EC2.
    pub(super) instance: Option<Service>,
    pub(super) groups: Arc<[Member]>,
    pub(super) left_before: Arc<LeftBefore>,
    /// The port of the service's first instance.
    first_port: u16,
    /// The minimum drain time behind an NLB.
    network_drain: Duration,
}

impl TargetGroups {
    pub(super) fn new(
        client: Client,
        api: Arc<Api>,
        instance: Option<Service>,
        groups: Vec<Group>,
        first_port: u16,
    ) -> Self {
        let groups = groups.into_iter().map(Member::new).collect();
        let left_before = Arc::default();
        Self { client, api, instance, groups, left_before, first_port, network_drain: NETWORK_DRAIN }
    }

    /// Overrides the shortest drain behind an NLB, for tests.
    #[must_use]
    pub fn with_network_drain(self, network_drain: Duration) -> Self {
        Self { network_drain, ..self }
    }

    pub(super) async fn describe(&self, group: &Group) -> Result<TargetGroup, Fault> {
        let attempted = || format!("describe target group {}", group.name);
        let question = self.client.describe_target_groups().target_group_arns(&group.arn);
        let answer = self.api.call(Action::DescribeTargetGroups, question.send()).await;
        let answer =
            answer.map_err(|trouble| trouble.into_fault(Action::DescribeTargetGroups, attempted()))?;
        let mut found = answer.target_groups.unwrap_or_default().into_iter();
        let found = found.find(|found| found.target_group_arn() == Some(&group.arn));
        found.ok_or_else(|| {
            Fault::new(FaultKind::Transient, attempted(), "the response describes another target group")
        })
    }

    pub(super) async fn kind(&self, member: &Member) -> Result<Kind, Fault> {
        let kind = member.kind.get_or_try_init(|| async {
            let found = self.describe(&member.group).await?;
            kind_of(&member.group, &found)
        });
        kind.await.copied()
    }

    /// The target's id and port in the group.
    pub(super) async fn named(&self, member: &Member, target: &Target) -> Result<TargetDescription, Fault> {
        let id = match self.kind(member).await?.names {
            Names::Ip => target.address.ip().to_string(),
            Names::Instance if is_instance_id(target.host.as_str()) => target.host.to_string(),
            Names::Instance => {
                let attempted = format!("name {} in target group {}", target.host, member.group.name);
                let words = "its targets are instances, and this host is not named by an instance id: set \
                             inventory.kind = \"ec2\", or agent.host to the instance id, or use a group whose targets \
                             are addresses";
                return Err(Fault::new(FaultKind::Permanent, attempted, words));
            }
        };
        let past = target.address.port().saturating_sub(self.first_port);
        let port = i32::from(member.group.port.saturating_add(past));
        Ok(TargetDescription::builder().id(id).port(port).build())
    }

    pub(super) async fn health(
        &self,
        member: &Member,
        target: &Target,
    ) -> Result<TargetHealthDescription, Fault> {
        let named = self.named(member, target).await?;
        let attempted = || format!("ask target group {} about {}", member.group.name, of(target, &named));
        let question = self.client.describe_target_health().target_group_arn(&member.group.arn);
        let question = question.targets(named.clone()).send();
        let answer = self.api.call(Action::DescribeTargetHealth, question).await;
        let answer =
            answer.map_err(|trouble| trouble.into_fault(Action::DescribeTargetHealth, attempted()))?;
        let found = answer.target_health_descriptions.unwrap_or_default().into_iter().find(|found| {
            found.target().is_some_and(|found| found.id() == named.id() && found.port() == named.port())
        });
        let unnamed = "the response omits it";
        let found = found.ok_or_else(|| Fault::new(FaultKind::Transient, attempted(), unnamed))?;
        member.learn(&found);
        Ok(found)
    }

    /// Fails if the lifecycle state or a spot interruption forbids registration. Requests sent to an instance that is
    /// about to be terminated would be cut off.
    async fn is_let(&self, target: &Target) -> Result<(), Fault> {
        let Some(instance) = &self.instance else { return Ok(()) };
        let state = instance.target_lifecycle_state().await.unwrap_or_default();
        let words = match lifecycle::objection(&state) {
            Some(why) => format!("its Auto Scaling group {why} (target lifecycle state {state})"),
            None => match instance.interruption().await {
                Some(words) => words,
                None => return Ok(()),
            },
        };
        Err(Fault::new(FaultKind::Permanent, format!("register {}", target.host), words))
    }

    /// Like [`Self::check_lifecycle`], but also deregisters the target on failure. It may just have been registered, possibly
    /// by a call whose response was lost. A deregistration error takes precedence, so that the caller retries.
    async fn is_let_or_leaves(&self, target: &Target) -> Result<(), Fault> {
        let is_let = self.is_let(target).await;
        if is_let.is_err() {
            self.deregister_all(target).await?;
        }
        is_let
    }

    /// The group's drain time. Cached only briefly, because operators can change it at any time.
    pub(super) async fn drain(&self, member: &Member) -> Result<Duration, Fault> {
        let is_network = self.kind(member).await?.is_network;
        let mut known = member.drain.lock().await;
        if let Some((_, drain)) = known.filter(|(at, _)| at.elapsed() < DELAY_FRESH) {
            return Ok(drain);
        }
        let attributes = self.attributes(member).await?;
        let said = attributes.get(DELAY).map_or("", String::as_str);
        let Some(seconds) = said.parse().ok().filter(|seconds| *seconds <= DELAY_LIMIT_SECS) else {
            let words = format!("the answer has no {DELAY} of 0 to {DELAY_LIMIT_SECS}: {said:?}");
            return Err(Fault::new(FaultKind::Transient, ask_attributes(&member.group), words));
        };
        let mut drain = Duration::from_secs(seconds);
        if is_network {
            drain = drain.max(self.network_drain);
            if let Some(warning) = outlived(&member.group, &attributes).filter(|_| known.is_none()) {
                warn!("{warning}");
            }
        }
        *known = Some((Instant::now(), drain));
        Ok(drain)
    }

    async fn attributes(&self, member: &Member) -> Result<BTreeMap<String, String>, Fault> {
        let question = self.client.describe_target_group_attributes().target_group_arn(&member.group.arn);
        let answer = self.api.call(Action::DescribeTargetGroupAttributes, question.send()).await;
        let answer = answer.map_err(|trouble| {
            trouble.into_fault(Action::DescribeTargetGroupAttributes, ask_attributes(&member.group))
        })?;
        let attributes = answer.attributes.unwrap_or_default().into_iter();
        Ok(attributes.filter_map(|attribute| Some((attribute.key?, attribute.value?))).collect())
    }

    /// Best-effort warnings about the groups' configuration. They do not block a rollout.
    pub async fn warnings(&self) -> Vec<String> {
        let mut found = Vec::new();
        for member in &*self.groups {
            if self.kind(member).await.is_ok_and(|kind| kind.is_network)
                && let Ok(attributes) = self.attributes(member).await
            {
                found.extend(outlived(&member.group, &attributes));
            }
        }
        found
    }

    async fn register(&self, member: &Member, target: &Target) -> Result<(), Fault> {
        let named = member.as_before(self.named(member, target).await?);
        let attempted = || format!("register {} with target group {}", of(target, &named), member.group.name);
        let call = self.client.register_targets().target_group_arn(&member.group.arn);
        let answer = self.api.call(Action::RegisterTargets, call.targets(named.clone()).send()).await;
        answer.map_err(|trouble| trouble.into_fault(Action::RegisterTargets, attempted()))?;
        member.has_joined(&named);
        self.left_before.set(None);
        Ok(())
    }

    async fn deregister(&self, member: &Member, target: &Target) -> Result<(), Fault> {
        let named = self.named(member, target).await?;
        let attempted =
            || format!("deregister {} from target group {}", of(target, &named), member.group.name);
        let call = self.client.deregister_targets().target_group_arn(&member.group.arn);
        match self.api.call(Action::DeregisterTargets, call.targets(named.clone()).send()).await {
            Ok(_) => {
                // If a previous agent process deregistered the target, keep that start time for the drain.
                if !self.left_before.is_so() {
                    member.has_left(&named);
                }
                Ok(())
            }
            // The target is already absent.
            Err(trouble) if trouble.is_invalid_target() => Ok(()),
            Err(trouble) => Err(trouble.into_fault(Action::DeregisterTargets, attempted())),
        }
    }

    async fn deregister_all(&self, target: &Target) -> Result<(), Fault> {
        all(join_all(self.groups.iter().map(|member| self.deregister(member, target))).await)
    }

    async fn standing_in<'m>(
        &self,
        member: &'m Member,
        target: &Target,
    ) -> Result<(&'m str, TargetHealth), Fault> {
        let found = self.health(member, target).await?;
        let name = member.group.name.as_str();
        let unsaid = |unsaid| {
            let attempted = format!("ask target group {name} about {}", target.host);
            Fault::new(FaultKind::Transient, attempted, unsaid)
        };
        let is_network = self.kind(member).await?.is_network;
        let standing = health_of(&found, is_network).standing().map_err(unsaid)?;
        let has_left = |named| {
            member.left_within(named, self.network_drain) || self.left_before.is_within(self.network_drain)
        };
        let gets_more =
            is_network && standing == TargetHealth::Absent && found.target().is_some_and(has_left);
        Ok((name, if gets_more { TargetHealth::Draining } else { standing }))
    }
}

#[ports::async_trait]
impl Balancer for TargetGroups {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.is_let_or_leaves(target).await?;
        all(join_all(self.groups.iter().map(|member| self.register(member, target))).await)?;
        // Check again: Auto Scaling may have begun termination, and deregistered the target just before this registration.
        self.is_let_or_leaves(target).await
    }

    /// Succeeds with `None` if the drain time cannot be read.
    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        let lengths = timeout(DELAY_WAIT, join_all(self.groups.iter().map(|member| self.drain(member))));
        let (left, lengths) = tokio::join!(self.deregister_all(target), lengths);
        left?;
        let lengths = lengths.map_or_else(
            |_| Err(Fault::new(FaultKind::Transient, "ask how long targets drain", "no answer in time")),
            |lengths| lengths.into_iter().collect::<Result<Vec<_>, _>>(),
        );
        let unknown = |fault: &Fault| {
            warn!(error = %ports::fault::Chain(fault), "the length of the drain is unknown");
        };
        Ok(lengths.inspect_err(unknown).ok().and_then(|lengths| lengths.into_iter().max()))
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        let said = join_all(self.groups.iter().map(|member| self.standing_in(member, target))).await;
        let said: Vec<(&str, TargetHealth)> = said.into_iter().collect::<Result<_, Fault>>()?;
        Ok(combine_health(&said))
    }

    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        for Member { group, .. } in &*self.groups {
            let found = self.describe(group).await?;
            if let Some(port) = found.health_check_port().filter(|port| *port != "traffic-port") {
                return Ok(Some(format!(
                    "target group {} checks health at port {port}, where one release would answer for the other: set it to traffic-port",
                    group.name
                )));
            }
        }
        Ok(None)
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        self.is_let(target).await?;
        let zone = match &self.instance {
            Some(instance) => instance.zone().await,
            None => None,
        };
        all(join_all(self.groups.iter().map(|member| self.check_in(member, target, zone.as_deref()))).await)
    }
}

fn ask_attributes(group: &Group) -> String {
    format!("ask target group {} how long its targets drain", group.name)
}

/// Warns if NLB connections can outlive the group's drain.
fn outlived(group: &Group, attributes: &BTreeMap<String, String>) -> Option<String> {
    let ends = attributes.get(TERMINATION).is_some_and(|value| value == "true");
    (!ends).then(|| {
        format!(
            "target group {} lets open connections outlive the drain, and they break when the old release is \
             stopped: set {TERMINATION} to true",
            group.name
        )
    })
}

/// Returns the first error, if any.
fn all(done: Vec<Result<(), Fault>>) -> Result<(), Fault> {
    done.into_iter().collect()
}

pub(super) fn health_of(found: &TargetHealthDescription, is_network: bool) -> Health<'_> {
    let health = found.target_health();
    let administrative_override = found.administrative_override().and_then(|shift| shift.state());
    Health {
        state: health.and_then(|health| health.state()).map_or("nothing", |state| state.as_str()),
        reason: health.and_then(|health| health.reason()).map(|reason| reason.as_str()),
        description: health.and_then(|health| health.description()),
        administrative_override: administrative_override.map(|state| state.as_str()),
        is_network,
    }
}

/// Formats a target for messages, adding the host name if it differs from the target id.
fn of(target: &Target, named: &TargetDescription) -> String {
    let (id, port) = (named.id().unwrap_or_default(), named.port().unwrap_or_default());
    if id == target.host.as_str() { format!("{id}:{port}") } else { format!("{} ({id}:{port})", target.host) }
}
