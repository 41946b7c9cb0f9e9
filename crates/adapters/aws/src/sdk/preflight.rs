//! Checks that a host's target groups are usable before the host is taken out of service.

use std::time::{Duration, Instant};

use aws_sdk_elasticloadbalancingv2::types::{LoadBalancer, TargetGroup, TargetHealthDescription};
use ports::{Fault, FaultKind, Target, TargetHealth};

use super::{
    member::{Member, Names, kind_of},
    targets::{TargetGroups, health_of},
};
use crate::{Group, permissions::Action};

/// How long the results of an unfinished preflight stay valid.
const LOOK_FRESH: Duration = Duration::from_secs(120);

/// The partial results of a preflight, from which a retry resumes. When the account is throttled, all four calls rarely
/// succeed in one attempt.
#[derive(Debug, Default)]
pub(super) struct Look {
    began: Option<Instant>,
    group: Option<TargetGroup>,
    is_reached: bool,
    may_ask_for_drain: bool,
    health: Option<(Target, TargetHealthDescription)>,
}

impl TargetGroups {
    /// Checks that at least one of the load balancers is enabled in `zone`. Otherwise the target would get no requests.
    async fn reaches(&self, group: &Group, balancers: &[String], zone: &str) -> Result<(), Fault> {
        let attempted = || format!("describe the load balancers of target group {}", group.name);
        let question = self.client.describe_load_balancers().set_load_balancer_arns(Some(balancers.to_vec()));
        let answer = self.api.call(Action::DescribeLoadBalancers, question.send()).await;
        let answer =
            answer.map_err(|trouble| trouble.into_fault(Action::DescribeLoadBalancers, attempted()))?;
        let zones_of = |balancer: &LoadBalancer| -> Vec<String> {
            let zones = balancer.availability_zones().iter().filter_map(|zone| zone.zone_name());
            zones.map(str::to_owned).collect()
        };
        let found = answer.load_balancers();
        if found.len() < balancers.len() {
            return Err(Fault::new(FaultKind::Transient, attempted(), "the response omits some of them"));
        }
        if found.iter().any(|balancer| zones_of(balancer).iter().any(|name| name == zone)) {
            return Ok(());
        }
        let named = found.iter().map(|balancer| {
            let zones = zones_of(balancer).join(", ");
            format!("{}: {zones}", balancer.load_balancer_name().unwrap_or_default())
        });
        let words = format!(
            "this host is in zone {zone}, and none of them is enabled there ({}): enable the zone, or launch the host in one of theirs",
            named.collect::<Vec<_>>().join("; ")
        );
        Err(Fault::new(FaultKind::Permanent, attempted(), words))
    }

    /// Predicts why the group would reject the target. AWS only reports this at registration, when the host is already
    /// out of service.
    async fn objection(&self, member: &Member, found: &TargetGroup, target: &Target) -> Option<String> {
        const BY_HAND: &str = "register it once by hand (aws elbv2 register-targets)";
        let named = member.as_before(self.named(member, target).await.ok()?);
        let speaks = found.protocol().map_or("", |protocol| protocol.as_str());
        if matches!(speaks, "QUIC" | "TCP_QUIC") && named.quic_server_id().is_none() {
            return Some(format!(
                "its targets need a QuicServerId: {BY_HAND} with one, and the agent keeps it"
            ));
        }
        if self.kind(member).await.ok()?.names != Names::Ip {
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
        (theirs != ours && named.availability_zone().is_none()).then(|| {
            format!(
                "it is for {theirs}, and this host is in {ours}: {BY_HAND} with AvailabilityZone=all, and the agent keeps that"
            )
        })
    }

    pub(super) async fn check_in(
        &self,
        member: &Member,
        target: &Target,
        zone: Option<&str>,
    ) -> Result<(), Fault> {
        let mut look = member.look.lock().await;
        if look.began.is_none_or(|began| LOOK_FRESH < began.elapsed()) {
            *look = Look { began: Some(Instant::now()), ..Look::default() };
        }
        let is_new = look.group.is_none();
        let mut checked = self.go_on(member, target, zone, &mut look).await;
        if !is_new && checked.as_ref().is_err_and(|fault| fault.kind == FaultKind::Permanent) {
            // The cached results may predate a fix, so check again from the start.
            *look = Look { began: Some(Instant::now()), ..Look::default() };
            checked = self.go_on(member, target, zone, &mut look).await;
        }
        if checked.as_ref().err().is_none_or(|fault| fault.kind == FaultKind::Permanent) {
            // The preflight has finished. The next one must not reuse its results.
            *look = Look::default();
        }
        checked
    }

    async fn go_on(
        &self,
        member: &Member,
        target: &Target,
        zone: Option<&str>,
        look: &mut Look,
    ) -> Result<(), Fault> {
        let group = &member.group;
        let Look { group: known, is_reached, may_ask_for_drain, health: seen, .. } = look;
        let found = match known {
            Some(found) => &*found,
            unknown => &*unknown.insert(self.describe(group).await?),
        };
        let kind = kind_of(group, found)?;
        // Cache the kind to save a later request.
        let _ = member.kind.set(kind);
        let wrong = |words: &str| {
            Err(Fault::new(FaultKind::Permanent, format!("describe target group {}", group.name), words))
        };
        if found.load_balancer_arns().is_empty() {
            return wrong(
                "no load balancer sends requests to it: attach it to a listener, or to a rule of one",
            );
        }
        let reaches = async {
            if let Some(zone) = zone.filter(|_| !*is_reached) {
                self.reaches(group, found.load_balancer_arns(), zone).await?;
                *is_reached = true;
            }
            Ok(())
        };
        // The drain time is only needed later. Reading it now verifies the permission.
        let drain = async {
            if !*may_ask_for_drain {
                self.drain(member).await?;
            }
            *may_ask_for_drain = true;
            Ok(())
        };
        let health = async {
            if seen.as_ref().is_none_or(|(of, _)| of != target) {
                *seen = Some((target.clone(), self.health(member, target).await?));
            }
            Ok(())
        };
        // Run the calls concurrently, because each may be slow.
        let (reaches, drain, health) = tokio::join!(reaches, drain, health);
        reaches.and(drain).and(health)?;
        if let Some(why) = self.objection(member, found, target).await {
            return wrong(&why);
        }
        // `RegisterTargets` has no dry run, so its permission cannot be checked here.
        // Pass `false` so that a target that an NLB is still registering counts as initial, not unused.
        match seen.as_ref().map(|(_, health)| health_of(health, false).standing()) {
            Some(Ok(TargetHealth::Unused { reason })) => {
                wrong(&format!("{} gets no requests: {reason}", target.host))
            }
            _ => Ok(()),
        }
    }
}
