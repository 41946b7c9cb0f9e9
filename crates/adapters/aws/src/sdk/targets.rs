//! Implements [`Balancer`] for the target groups of an ALB or NLB.
//!
//! A host that holds the upgrade lock calls `leave`, which deregisters it from its service's groups,
//! and polls `health` until the drain is over. After the restart it calls `join`, and polls
//! `health` until it is in service. Those three functions are in `impl Balancer`, below.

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
use ports::{
    Balancer, Fault, FaultKind, Target, TargetHealth,
    balancer::{combine_groups, combine_results},
};
use tokio::time::timeout;
use tracing::warn;

use super::{
    Api,
    group_state::{GroupState, Kind, TargetType, kind_of},
    identity::MetadataClient,
    saved_state::PriorDeregistration,
};
use crate::{Group, health::Health, is_instance_id, lifecycle, permissions::Action};

/// The target group attribute for the deregistration delay (ELB API version 2015-12-01).
const DELAY_ATTRIBUTE: &str = "deregistration_delay.timeout_seconds";
/// The largest deregistration delay that AWS allows.
const DELAY_LIMIT_SECS: u64 = 3_600;
/// The attribute that makes an NLB close open connections at the end of a drain. An ALB always
/// closes them.
const TERMINATION_ATTRIBUTE: &str = "deregistration_delay.connection_termination.enabled";
/// An NLB may send new connections to a deregistered target for this long, regardless of the
/// configured delay. AWS's NLB guide recommends at least this delay.
const MIN_NLB_DRAIN: Duration = Duration::from_secs(120);
/// A shorter drain behind an ALB gets a warning. Users report new requests for about 10 s after a
/// deregistration, although AWS documents none.
const ADVISED_ALB_DRAIN_SECS: u64 = 15;
/// How long a group's deregistration delay is cached, so that instances that deregister together
/// share one request.
const DELAY_TTL: Duration = Duration::from_secs(10);
/// Timeout for optional lookups, such as the deregistration delay. The drain proceeds without their
/// result.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A service's target groups. The host is a target in each. Clones share the cached state.
#[derive(Debug, Clone)]
pub struct TargetGroups {
    pub(super) client: Client,
    pub(super) api: Arc<Api>,
    /// The local instance's metadata service, when running on EC2.
    pub(super) instance: Option<MetadataClient>,
    pub(super) groups: Arc<[GroupState]>,
    pub(super) prior_deregistration: Arc<PriorDeregistration>,
    /// The port of the service's first instance.
    first_port: u16,
    /// The minimum drain time behind an NLB.
    network_drain: Duration,
}

impl TargetGroups {
    pub(super) fn new(
        client: Client,
        api: Arc<Api>,
        instance: Option<MetadataClient>,
        groups: Vec<Group>,
        first_port: u16,
    ) -> Self {
        let groups = groups.into_iter().map(GroupState::new).collect();
        let prior_deregistration = Arc::default();
        Self {
            client,
            api,
            instance,
            groups,
            prior_deregistration,
            first_port,
            network_drain: MIN_NLB_DRAIN,
        }
    }

    /// Overrides the shortest drain behind an NLB, for tests.
    #[must_use]
    pub fn with_network_drain(self, network_drain: Duration) -> Self {
        Self { network_drain, ..self }
    }

    pub(super) async fn describe(&self, group: &Group) -> Result<TargetGroup, Fault> {
        let attempted = || format!("describe target group {}", group.name);
        let request = self.client.describe_target_groups().target_group_arns(&group.arn);
        let response = self.api.call(Action::DescribeTargetGroups, request.send()).await;
        let response = response
            .map_err(|error| error.into_fault(Action::DescribeTargetGroups, attempted()))?;
        let mut groups = response.target_groups.unwrap_or_default().into_iter();
        let target_group =
            groups.find(|target_group| target_group.target_group_arn() == Some(&group.arn));
        target_group.ok_or_else(|| {
            Fault::new(
                FaultKind::Transient,
                attempted(),
                "the response describes another target group",
            )
        })
    }

    pub(super) async fn kind(&self, group_state: &GroupState) -> Result<Kind, Fault> {
        let kind = group_state.kind.get_or_try_init(|| async {
            let target_group = self.describe(&group_state.group).await?;
            kind_of(&group_state.group, &target_group)
        });
        kind.await.copied()
    }

    /// The target's id and port in the group.
    pub(super) async fn target_description(
        &self,
        group_state: &GroupState,
        target: &Target,
    ) -> Result<TargetDescription, Fault> {
        let id = match self.kind(group_state).await?.target_type {
            TargetType::Ip => target.address.ip().to_string(),
            TargetType::Instance if is_instance_id(target.host.as_str()) => target.host.to_string(),
            TargetType::Instance => {
                let attempted =
                    format!("name {} in target group {}", target.host, group_state.group.name);
                let message = "its targets are instances, and this host is not named by an instance id: set \
                             inventory.kind = \"ec2\", or agent.host to the instance id, or use a group whose targets \
                             are addresses";
                return Err(Fault::new(FaultKind::Permanent, attempted, message));
            }
        };
        let port_offset = target.address.port().saturating_sub(self.first_port);
        let port = i32::from(group_state.group.port.saturating_add(port_offset));
        Ok(TargetDescription::builder().id(id).port(port).build())
    }

    pub(super) async fn health(
        &self,
        group_state: &GroupState,
        target: &Target,
    ) -> Result<TargetHealthDescription, Fault> {
        let description = self.target_description(group_state, target).await?;
        let attempted = || {
            format!(
                "ask target group {} about {}",
                group_state.group.name,
                target_label(target, &description)
            )
        };

        let request = self.client.describe_target_health().target_group_arn(&group_state.group.arn);
        let request = request.targets(description.clone()).send();
        let response = self.api.call(Action::DescribeTargetHealth, request).await;
        let response = response
            .map_err(|error| error.into_fault(Action::DescribeTargetHealth, attempted()))?;
        let entry =
            response.target_health_descriptions.unwrap_or_default().into_iter().find(|entry| {
                entry.target().is_some_and(|listed| {
                    listed.id() == description.id() && listed.port() == description.port()
                })
            });
        let message = "the response omits it";
        let entry = entry.ok_or_else(|| Fault::new(FaultKind::Transient, attempted(), message))?;
        group_state.save_parameters(&entry);
        Ok(entry)
    }

    /// Fails if the lifecycle state or a spot interruption forbids registration. Requests sent to
    /// an instance that is about to be terminated would be cut off.
    async fn check_lifecycle(&self, target: &Target) -> Result<(), Fault> {
        let Some(instance) = &self.instance else { return Ok(()) };
        let state = instance.target_lifecycle_state().await.unwrap_or_default();
        let message = match lifecycle::registration_blocker(&state) {
            Some(why) => format!("its Auto Scaling group {why} (target lifecycle state {state})"),
            None => match instance.interruption().await {
                Some(message) => message,
                None => return Ok(()),
            },
        };
        Err(Fault::new(FaultKind::Permanent, format!("register {}", target.host), message))
    }

    /// Runs [`Self::check_lifecycle`], and deregisters the target if that fails. The target may
    /// just have been registered, possibly by a call whose response was lost. A deregistration
    /// error takes precedence over the lifecycle error, so that the caller retries.
    async fn check_lifecycle_or_deregister(&self, target: &Target) -> Result<(), Fault> {
        let checked = self.check_lifecycle(target).await;
        if checked.is_err() {
            self.deregister_all(target).await?;
        }
        checked
    }

    /// The group's drain time. It is cached only briefly, because operators can change it.
    pub(super) async fn drain_time(&self, group_state: &GroupState) -> Result<Duration, Fault> {
        let is_network = self.kind(group_state).await?.is_network;
        let mut cached = group_state.drain.lock().await;
        if let Some((_, drain)) = cached.filter(|(at, _)| at.elapsed() < DELAY_TTL) {
            return Ok(drain);
        }

        let attributes = self.attributes(group_state).await?;
        let value = attributes.get(DELAY_ATTRIBUTE).map_or("", String::as_str);
        let Some(seconds) = value.parse().ok().filter(|seconds| *seconds <= DELAY_LIMIT_SECS)
        else {
            let message = format!(
                "the answer has no {DELAY_ATTRIBUTE} of 0 to {DELAY_LIMIT_SECS}: {value:?}"
            );
            return Err(Fault::new(
                FaultKind::Transient,
                attributes_context(&group_state.group),
                message,
            ));
        };

        let mut drain = Duration::from_secs(seconds);
        if is_network {
            drain = drain.max(self.network_drain);
        }
        if let Some(warning) = drain_warning(&group_state.group, is_network, &attributes)
            && cached.is_none()
        {
            warn!("{warning}");
        }
        *cached = Some((Instant::now(), drain));
        Ok(drain)
    }

    async fn attributes(
        &self,
        group_state: &GroupState,
    ) -> Result<BTreeMap<String, String>, Fault> {
        let request =
            self.client.describe_target_group_attributes().target_group_arn(&group_state.group.arn);
        let response = self.api.call(Action::DescribeTargetGroupAttributes, request.send()).await;
        let response = response.map_err(|error| {
            error.into_fault(
                Action::DescribeTargetGroupAttributes,
                attributes_context(&group_state.group),
            )
        })?;
        let attributes = response.attributes.unwrap_or_default().into_iter();
        Ok(attributes.filter_map(|attribute| Some((attribute.key?, attribute.value?))).collect())
    }

    /// Best-effort warnings about the groups' configuration. They do not block a rollout.
    pub async fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for group_state in &*self.groups {
            if let Ok(kind) = self.kind(group_state).await
                && let Ok(attributes) = self.attributes(group_state).await
            {
                warnings.extend(drain_warning(&group_state.group, kind.is_network, &attributes));
            }
        }
        warnings
    }

    async fn register(&self, group_state: &GroupState, target: &Target) -> Result<(), Fault> {
        let description =
            group_state.with_saved_parameters(self.target_description(group_state, target).await?);
        let attempted = || {
            format!(
                "register {} with target group {}",
                target_label(target, &description),
                group_state.group.name
            )
        };
        let call = self.client.register_targets().target_group_arn(&group_state.group.arn);
        let response =
            self.api.call(Action::RegisterTargets, call.targets(description.clone()).send()).await;
        response.map_err(|error| error.into_fault(Action::RegisterTargets, attempted()))?;
        group_state.mark_registered(&description);
        self.prior_deregistration.set(None);
        Ok(())
    }

    async fn deregister(&self, group_state: &GroupState, target: &Target) -> Result<(), Fault> {
        let description = self.target_description(group_state, target).await?;
        let attempted = || {
            format!(
                "deregister {} from target group {}",
                target_label(target, &description),
                group_state.group.name
            )
        };

        let call = self.client.deregister_targets().target_group_arn(&group_state.group.arn);
        match self
            .api
            .call(Action::DeregisterTargets, call.targets(description.clone()).send())
            .await
        {
            Ok(_) => {
                // If a previous agent process deregistered the target, keep that start time for the
                // drain.
                if !self.prior_deregistration.is_set() {
                    group_state.mark_deregistered(&description);
                }
                Ok(())
            }
            // The target is already absent.
            Err(error) if error.is_invalid_target() => Ok(()),
            Err(error) => Err(error.into_fault(Action::DeregisterTargets, attempted())),
        }
    }

    async fn deregister_all(&self, target: &Target) -> Result<(), Fault> {
        first_error(
            join_all(self.groups.iter().map(|group_state| self.deregister(group_state, target)))
                .await,
        )
    }

    async fn health_in<'m>(
        &self,
        group_state: &'m GroupState,
        target: &Target,
    ) -> Result<(&'m str, TargetHealth), Fault> {
        let entry = self.health(group_state, target).await?;
        let name = group_state.group.name.as_str();
        let unknown = |unknown| {
            let attempted = format!("ask target group {name} about {}", target.host);
            Fault::new(FaultKind::Transient, attempted, unknown)
        };
        let is_network = self.kind(group_state).await?.is_network;
        let health = health_of(&entry, is_network).target_health().map_err(unknown)?;
        let left_recently = |description| {
            group_state.deregistered_within(description, self.network_drain)
                || self.prior_deregistration.is_within(self.network_drain)
        };
        let is_nlb_draining = is_network
            && health == TargetHealth::Absent
            && entry.target().is_some_and(left_recently);
        Ok((name, if is_nlb_draining { TargetHealth::Draining } else { health }))
    }
}

#[ports::async_trait]
impl Balancer for TargetGroups {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.check_lifecycle_or_deregister(target).await?;
        first_error(
            join_all(self.groups.iter().map(|group_state| self.register(group_state, target)))
                .await,
        )?;
        // The lifecycle is checked again, because Auto Scaling may have begun termination, and
        // deregistered the target just before this registration.
        self.check_lifecycle_or_deregister(target).await
    }

    /// Deregisters the target from all groups, and returns the longest drain time, or `None` if
    /// that time cannot be read.
    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        let drain_times = timeout(
            LOOKUP_TIMEOUT,
            join_all(self.groups.iter().map(|group_state| self.drain_time(group_state))),
        );
        let (deregistered, drain_times) = tokio::join!(self.deregister_all(target), drain_times);
        deregistered?;
        let drain_times = drain_times.map_or_else(
            |_| {
                Err(Fault::new(
                    FaultKind::Transient,
                    "ask how long targets drain",
                    "no answer in time",
                ))
            },
            |drain_times| drain_times.into_iter().collect::<Result<Vec<_>, _>>(),
        );
        let log_failure = |fault: &Fault| {
            warn!(error = %ports::fault::Chain(fault), "the length of the drain is unknown");
        };
        Ok(drain_times
            .inspect_err(log_failure)
            .ok()
            .and_then(|drain_times| drain_times.into_iter().max()))
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        let per_group =
            join_all(self.groups.iter().map(|group_state| self.health_in(group_state, target)))
                .await;
        combine_groups(per_group)
    }

    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        for GroupState { group, .. } in &*self.groups {
            let target_group = self.describe(group).await?;
            if let Some(port) =
                target_group.health_check_port().filter(|port| *port != "traffic-port")
            {
                return Ok(Some(format!(
                    "target group {} checks health at port {port}, where one release would answer for the other: set it to traffic-port",
                    group.name
                )));
            }
        }
        Ok(None)
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        self.check_lifecycle(target).await?;
        let zone = match &self.instance {
            Some(instance) => instance.zone().await,
            None => None,
        };
        first_error(
            join_all(
                self.groups
                    .iter()
                    .map(|group_state| self.preflight(group_state, target, zone.as_deref())),
            )
            .await,
        )
    }
}

fn attributes_context(group: &Group) -> String {
    format!("ask target group {} how long its targets drain", group.name)
}

/// Warns if the old release may still have traffic when the group's drain ends.
fn drain_warning(
    group: &Group,
    is_network: bool,
    attributes: &BTreeMap<String, String>,
) -> Option<String> {
    if is_network {
        return connection_termination_warning(group, attributes);
    }

    let seconds: u64 = attributes.get(DELAY_ATTRIBUTE)?.parse().ok()?;
    (seconds < ADVISED_ALB_DRAIN_SECS).then(|| {
        format!(
            "target group {} drains for only {seconds} s, so its ALB may send requests to a release that has \
             stopped: set {DELAY_ATTRIBUTE} (drain_seconds in Terraform) to {ADVISED_ALB_DRAIN_SECS} or more",
            group.name
        )
    })
}

/// Warns if NLB connections can outlive the group's drain.
fn connection_termination_warning(
    group: &Group,
    attributes: &BTreeMap<String, String>,
) -> Option<String> {
    let terminates_connections =
        attributes.get(TERMINATION_ATTRIBUTE).is_some_and(|value| value == "true");
    (!terminates_connections).then(|| {
        format!(
            "target group {} lets open connections outlive the drain, and they break when the old release is \
             stopped: set {TERMINATION_ATTRIBUTE} to true",
            group.name
        )
    })
}

/// Returns the first error, if any. The error of a missing group is returned only if there is no
/// other.
fn first_error(results: Vec<Result<(), Fault>>) -> Result<(), Fault> {
    combine_results(results).map(drop)
}

pub(super) fn health_of(entry: &TargetHealthDescription, is_network: bool) -> Health<'_> {
    let health = entry.target_health();
    let administrative_override = entry.administrative_override().and_then(|shift| shift.state());
    Health {
        state: health.and_then(|health| health.state()).map_or("nothing", |state| state.as_str()),
        reason: health.and_then(|health| health.reason()).map(|reason| reason.as_str()),
        description: health.and_then(|health| health.description()),
        administrative_override: administrative_override.map(|state| state.as_str()),
        is_network,
    }
}

/// Formats a target for messages, adding the host name if it differs from the target id.
fn target_label(target: &Target, description: &TargetDescription) -> String {
    let id = description.id().unwrap_or_default();
    let port = description.port().unwrap_or_default();
    if id == target.host.as_str() {
        format!("{id}:{port}")
    } else {
        format!("{} ({id}:{port})", target.host)
    }
}
