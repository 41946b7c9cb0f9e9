//! Checks that a host's target groups are usable before the host is taken out of service.

use std::time::{Duration, Instant};

use aws_sdk_elasticloadbalancingv2::types::{LoadBalancer, TargetGroup, TargetHealthDescription};
use ports::{Fault, FaultKind, Target, TargetHealth};

use super::{
    group_state::{GroupState, TargetType, kind_of},
    targets::{TargetGroups, health_of},
};
use crate::{Group, permissions::Action};

/// How long the results of an unfinished preflight stay valid.
const PROGRESS_TTL: Duration = Duration::from_secs(120);

/// The partial results of a preflight, from which a retry resumes. When the account is throttled,
/// all four calls rarely succeed in one attempt.
#[derive(Debug, Default)]
pub(super) struct PreflightProgress {
    began: Option<Instant>,
    group: Option<TargetGroup>,
    is_zone_checked: bool,
    is_drain_checked: bool,
    health: Option<(Target, TargetHealthDescription)>,
}

impl TargetGroups {
    /// Checks that at least one of the load balancers is enabled in `zone`. Otherwise the target
    /// would get no requests.
    async fn check_zone(
        &self,
        group: &Group,
        balancers: &[String],
        zone: &str,
    ) -> Result<(), Fault> {
        let attempted = || format!("describe the load balancers of target group {}", group.name);
        let request =
            self.client.describe_load_balancers().set_load_balancer_arns(Some(balancers.to_vec()));
        let response = self.api.call(Action::DescribeLoadBalancers, request.send()).await;
        let response = response
            .map_err(|error| error.into_fault(Action::DescribeLoadBalancers, attempted()))?;
        let zones_of = |balancer: &LoadBalancer| -> Vec<String> {
            let zones = balancer.availability_zones().iter().filter_map(|zone| zone.zone_name());
            zones.map(str::to_owned).collect()
        };
        let load_balancers = response.load_balancers();
        if load_balancers.len() < balancers.len() {
            return Err(Fault::new(
                FaultKind::Transient,
                attempted(),
                "the response omits some of them",
            ));
        }
        if load_balancers.iter().any(|balancer| zones_of(balancer).iter().any(|name| name == zone))
        {
            return Ok(());
        }
        let description = load_balancers.iter().map(|balancer| {
            let zones = zones_of(balancer).join(", ");
            format!("{}: {zones}", balancer.load_balancer_name().unwrap_or_default())
        });
        let message = format!(
            "this host is in zone {zone}, and none of them is enabled there ({}): enable the zone, or launch the host in one of theirs",
            description.collect::<Vec<_>>().join("; ")
        );
        Err(Fault::new(FaultKind::Permanent, attempted(), message))
    }

    /// Predicts why the group would reject the target. AWS only reports this at registration, when
    /// the host is already out of service.
    async fn registration_blocker(
        &self,
        group_state: &GroupState,
        target_group: &TargetGroup,
        target: &Target,
    ) -> Option<String> {
        const MANUAL_REGISTRATION_HINT: &str =
            "register it once by hand (aws elbv2 register-targets)";
        let description = group_state
            .with_saved_parameters(self.target_description(group_state, target).await.ok()?);
        let protocol_name = target_group.protocol().map_or("", |protocol| protocol.as_str());
        if matches!(protocol_name, "QUIC" | "TCP_QUIC") && description.quic_server_id().is_none() {
            return Some(format!(
                "its targets need a QuicServerId: {MANUAL_REGISTRATION_HINT} with one, and the agent keeps it"
            ));
        }
        if self.kind(group_state).await.ok()?.target_type != TargetType::Ip {
            return None;
        }
        let ip = target.address.ip();
        let group_ip_type = target_group.ip_address_type()?.as_str();
        let target_ip_type = if ip.is_ipv6() { "ipv6" } else { "ipv4" };
        if group_ip_type != target_ip_type {
            return Some(format!(
                "its targets are {group_ip_type} addresses, and the service is at {ip}: set service.NAME.address, or use another group"
            ));
        }
        let instance = self.instance.as_ref()?;
        if instance.public_ipv4().await == Some(ip) {
            return Some(format!(
                "{ip} is the host's public address, which no target group accepts: set service.NAME.address to its private one"
            ));
        }
        let group_vpc = target_group.vpc_id()?;
        let host_vpc = instance.vpc().await?;
        (group_vpc != host_vpc && description.availability_zone().is_none()).then(|| {
            format!(
                "it is for {group_vpc}, and this host is in {host_vpc}: {MANUAL_REGISTRATION_HINT} with AvailabilityZone=all, and the agent keeps that"
            )
        })
    }

    pub(super) async fn preflight(
        &self,
        group_state: &GroupState,
        target: &Target,
        zone: Option<&str>,
    ) -> Result<(), Fault> {
        let mut progress = group_state.progress.lock().await;
        if progress.began.is_none_or(|began| began.elapsed() > PROGRESS_TTL) {
            *progress =
                PreflightProgress { began: Some(Instant::now()), ..PreflightProgress::default() };
        }
        let is_new = progress.group.is_none();
        let mut result = self.resume_preflight(group_state, target, zone, &mut progress).await;
        if !is_new && result.as_ref().is_err_and(|fault| fault.kind.is_permanent()) {
            // The cached results may predate a fix, so check again from the start.
            *progress =
                PreflightProgress { began: Some(Instant::now()), ..PreflightProgress::default() };
            result = self.resume_preflight(group_state, target, zone, &mut progress).await;
        }
        if result.as_ref().err().is_none_or(|fault| fault.kind.is_permanent()) {
            // The preflight has finished. The next one must not reuse its results.
            *progress = PreflightProgress::default();
        }
        result
    }

    async fn resume_preflight(
        &self,
        group_state: &GroupState,
        target: &Target,
        zone: Option<&str>,
        progress: &mut PreflightProgress,
    ) -> Result<(), Fault> {
        let group = &group_state.group;
        let PreflightProgress {
            group: cached_group,
            is_zone_checked,
            is_drain_checked,
            health: cached_health,
            ..
        } = progress;
        let target_group = match cached_group {
            Some(target_group) => &*target_group,
            unknown => &*unknown.insert(self.describe(group).await?),
        };
        let kind = kind_of(group, target_group)?;
        // Cache the kind to save a later request.
        let _ = group_state.kind.set(kind);
        let permanent = |message: &str| {
            Err(Fault::new(
                FaultKind::Permanent,
                format!("describe target group {}", group.name),
                message,
            ))
        };
        if target_group.load_balancer_arns().is_empty() {
            return permanent(
                "no load balancer sends requests to it: attach it to a listener, or to a rule of one",
            );
        }
        let zone_check = async {
            if let Some(zone) = zone.filter(|_| !*is_zone_checked) {
                self.check_zone(group, target_group.load_balancer_arns(), zone).await?;
                *is_zone_checked = true;
            }
            Ok(())
        };
        // The drain time is only needed later. Reading it now verifies the permission.
        let drain = async {
            if !*is_drain_checked {
                self.drain_time(group_state).await?;
            }
            *is_drain_checked = true;
            Ok(())
        };
        let health = async {
            if cached_health.as_ref().is_none_or(|(cached_target, _)| cached_target != target) {
                *cached_health = Some((target.clone(), self.health(group_state, target).await?));
            }
            Ok(())
        };
        // Run the calls concurrently, because each may be slow.
        let (zone_check, drain, health) = tokio::join!(zone_check, drain, health);
        zone_check.and(drain).and(health)?;
        if let Some(why) = self.registration_blocker(group_state, target_group, target).await {
            return permanent(&why);
        }
        // `RegisterTargets` has no dry run, so its permission cannot be checked here.
        // Pass `is_network = false`, so that a target that an NLB is still registering counts as
        // initial, not unused.
        match cached_health.as_ref().map(|(_, health)| health_of(health, false).target_health()) {
            Some(Ok(TargetHealth::Unused { reason })) => {
                permanent(&format!("{} gets no requests: {reason}", target.host))
            }
            _ => Ok(()),
        }
    }
}
