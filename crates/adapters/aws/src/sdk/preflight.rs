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

/// The partial results of a preflight, from which a retry resumes. When the account is throttled, all four calls rarely
/// succeed in one attempt.
#[derive(Debug, Default)]
pub(super) struct PreflightProgress {
    began: Option<Instant>,
    group: Option<TargetGroup>,
    is_zone_checked: bool,
    is_drain_checked: bool,
    health: Option<(Target, TargetHealthDescription)>,
}

impl TargetGroups {
    /// Checks that at least one of the load balancers is enabled in `zone`. Otherwise the target would get no requests.
    async fn check_zone(&self, group: &Group, balancers: &[String], zone: &str) -> Result<(), Fault> {
        let attempted = || format!("describe the load balancers of target group {}", group.name);
        let request = self.client.describe_load_balancers().set_load_balancer_arns(Some(balancers.to_vec()));
        let response = self.api.call(Action::DescribeLoadBalancers, request.send()).await;
        let response =
            response.map_err(|error| error.into_fault(Action::DescribeLoadBalancers, attempted()))?;
        let zones_of = |balancer: &LoadBalancer| -> Vec<String> {
            let zones = balancer.availability_zones().iter().filter_map(|zone| zone.zone_name());
            zones.map(str::to_owned).collect()
        };
        let found = response.load_balancers();
        if found.len() < balancers.len() {
            return Err(Fault::new(FaultKind::Transient, attempted(), "the response omits some of them"));
        }
        if found.iter().any(|balancer| zones_of(balancer).iter().any(|name| name == zone)) {
            return Ok(());
        }
        let description = found.iter().map(|balancer| {
            let zones = zones_of(balancer).join(", ");
            format!("{}: {zones}", balancer.load_balancer_name().unwrap_or_default())
        });
        let message = format!(
            "this host is in zone {zone}, and none of them is enabled there ({}): enable the zone, or launch the host in one of theirs",
            description.collect::<Vec<_>>().join("; ")
        );
        Err(Fault::new(FaultKind::Permanent, attempted(), message))
    }

    /// Predicts why the group would reject the target. AWS only reports this at registration, when the host is already
    /// out of service.
    async fn registration_blocker(
        &self,
        member: &GroupState,
        found: &TargetGroup,
        target: &Target,
    ) -> Option<String> {
        const BY_HAND: &str = "register it once by hand (aws elbv2 register-targets)";
        let description = member.with_saved_parameters(self.target_description(member, target).await.ok()?);
        let protocol_name = found.protocol().map_or("", |protocol| protocol.as_str());
        if matches!(protocol_name, "QUIC" | "TCP_QUIC") && description.quic_server_id().is_none() {
            return Some(format!(
                "its targets need a QuicServerId: {BY_HAND} with one, and the agent keeps it"
            ));
        }
        if self.kind(member).await.ok()?.target_type != TargetType::Ip {
            return None;
        }
        let (ip, takes) = (target.address.ip(), found.ip_address_type()?.as_str());
        let is = if ip.is_ipv6() { "ipv6" } else { "ipv4" };
        if takes != is {
            return Some(format!(
                "its targets are {takes} addresses, and the service is at {ip}: set service.NAME.address, or use another group"
            ));
        }
        let instance = self.instance.as_ref()?;
        if instance.public_ipv4().await == Some(ip) {
            return Some(format!(
                "{ip} is the host's public address, which no target group accepts: set service.NAME.address to its private one"
            ));
        }
        let (theirs, ours) = (found.vpc_id()?, instance.vpc().await?);
        (theirs != ours && description.availability_zone().is_none()).then(|| {
            format!(
                "it is for {theirs}, and this host is in {ours}: {BY_HAND} with AvailabilityZone=all, and the agent keeps that"
            )
        })
    }

    pub(super) async fn preflight(
        &self,
        member: &GroupState,
        target: &Target,
        zone: Option<&str>,
    ) -> Result<(), Fault> {
        let mut progress = member.progress.lock().await;
        if progress.began.is_none_or(|began| PROGRESS_TTL < began.elapsed()) {
            *progress = PreflightProgress { began: Some(Instant::now()), ..PreflightProgress::default() };
        }
        let is_new = progress.group.is_none();
        let mut checked = self.resume_preflight(member, target, zone, &mut progress).await;
        if !is_new && checked.as_ref().is_err_and(|fault| fault.kind == FaultKind::Permanent) {
            // The cached results may predate a fix, so check again from the start.
            *progress = PreflightProgress { began: Some(Instant::now()), ..PreflightProgress::default() };
            checked = self.resume_preflight(member, target, zone, &mut progress).await;
        }
        if checked.as_ref().err().is_none_or(|fault| fault.kind == FaultKind::Permanent) {
            // The preflight has finished. The next one must not reuse its results.
            *progress = PreflightProgress::default();
        }
        checked
    }

    async fn resume_preflight(
        &self,
        member: &GroupState,
        target: &Target,
        zone: Option<&str>,
        progress: &mut PreflightProgress,
    ) -> Result<(), Fault> {
        let group = &member.group;
        let PreflightProgress { group: known, is_zone_checked, is_drain_checked, health: seen, .. } =
            progress;
        let found = match known {
            Some(found) => &*found,
            unknown => &*unknown.insert(self.describe(group).await?),
        };
        let kind = kind_of(group, found)?;
        // Cache the kind to save a later request.
        let _ = member.kind.set(kind);
        let permanent = |message: &str| {
            Err(Fault::new(FaultKind::Permanent, format!("describe target group {}", group.name), message))
        };
        if found.load_balancer_arns().is_empty() {
            return permanent(
                "no load balancer sends requests to it: attach it to a listener, or to a rule of one",
            );
        }
        let zone_check = async {
            if let Some(zone) = zone.filter(|_| !*is_zone_checked) {
                self.check_zone(group, found.load_balancer_arns(), zone).await?;
                *is_zone_checked = true;
            }
            Ok(())
        };
        // The drain time is only needed later. Reading it now verifies the permission.
        let drain = async {
            if !*is_drain_checked {
                self.drain(member).await?;
            }
            *is_drain_checked = true;
            Ok(())
        };
        let health = async {
            if seen.as_ref().is_none_or(|(of, _)| of != target) {
                *seen = Some((target.clone(), self.health(member, target).await?));
            }
            Ok(())
        };
        // Run the calls concurrently, because each may be slow.
        let (zone_check, drain, health) = tokio::join!(zone_check, drain, health);
        zone_check.and(drain).and(health)?;
        if let Some(why) = self.registration_blocker(member, found, target).await {
            return permanent(&why);
        }
        // `RegisterTargets` has no dry run, so its permission cannot be checked here.
        // Pass `false` so that a target that an NLB is still registering counts as initial, not unused.
        match seen.as_ref().map(|(_, health)| health_of(health, false).target_health()) {
            Some(Ok(TargetHealth::Unused { reason })) => {
                permanent(&format!("{} gets no requests: {reason}", target.host))
            }
            _ => Ok(()),
        }
    }
}
