//! AWS, in a build that has it.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use aws::{AddressKind, Before, Fleet, Group, Session, Standings};
use config::{Partial, Settings, TargetGroup};
use model::notice::Notice;
use ports::{Fault, FaultKind, Target, TargetHealth, channel::Address};

use super::{Inventories, OutsideError, instance::Unknown};

pub(crate) type Witness = super::witness::Witness;
pub(crate) type Ec2 = aws::Ec2Inventory;
pub(crate) type Groups = aws::TargetGroups;
pub(crate) type AwsChannel = aws::Object;
pub(crate) type Arriving = aws::object::Arriving;
pub(crate) type ScalingGroup = aws::ScalingGroup;
pub(crate) type SecretSource = aws::Secrets;

/// The way to AWS: where calls go, and what signs them.
#[derive(Debug, Clone)]
pub struct Aws {
    session: Session,
    /// What whole target groups say, for all hosts.
    standings: Standings,
}

impl Aws {
    fn new(session: Session) -> Self {
        Self { standings: session.standings(), session }
    }

    pub(super) async fn open(settings: &Settings, _: &'static str) -> Result<Self, OutsideError> {
        let (region, lists) = match &settings.inventory {
            config::Inventory::Ec2(ec2) => (ec2.region.as_deref(), true),
            config::Inventory::Static { .. } => (None, false),
        };
        let session = Session::open(region).await;
        // Only then it is known to be on an instance, and not on a machine without metadata.
        let session = if lists { session.on_instance() } else { session };
        match session.region() {
            // The ARN of a target group names its region.
            None if lists => Err(OutsideError::NoRegion),
            _ => Ok(Self::new(session)),
        }
    }

    /// Where this host's own configuration wants nothing of AWS.
    #[allow(clippy::unnecessary_wraps, reason = "as the one in a build without AWS")]
    pub(super) async fn find(_: &'static str) -> Result<Self, OutsideError> {
        Ok(Self::new(Session::open(None).await))
    }

    pub(super) fn channel(&self, address: &Address) -> Result<AwsChannel, OutsideError> {
        self.session.object(address).ok_or(OutsideError::BucketRegion)
    }

    pub(crate) fn secrets(&self) -> SecretSource {
        self.session.secrets()
    }

    pub(crate) fn witness(&self, settings: Arc<Settings>, inventory: Arc<Inventories>) -> Witness {
        Witness::new(self.session.clone(), settings, inventory)
    }

    pub(super) fn inventory(&self, ec2: &config::Ec2) -> Ec2 {
        self.session.inventory(Fleet {
            tags: ec2.tags.clone(),
            address: kind(ec2.address),
            port: ec2.port,
            poll: ec2.poll,
        })
    }

    pub(super) fn target_groups(&self, groups: &[TargetGroup], first_port: u16, before: &Before) -> Groups {
        let region = groups.first().map_or("", |group| group.region.as_str());
        let of = |TargetGroup { arn, name, port, .. }: &TargetGroup| Group {
            arn: arn.clone(),
            name: name.clone(),
            port: *port,
        };
        let groups = groups.iter().map(of).collect();
        let groups = self.session.target_groups(region, groups, first_port).recalling(before);
        match nlb_drain_for_tests() {
            Some(drain) => groups.with_network_drain(drain),
            None => groups,
        }
    }
}

/// Shortens the two minutes that a target of an NLB drains. Release builds ignore the variable.
fn nlb_drain_for_tests() -> Option<std::time::Duration> {
    let secs = cfg!(debug_assertions).then(|| std::env::var("DEPLOYINATOR_NLB_DRAIN_SECS").ok())??;
    secs.parse().ok().map(std::time::Duration::from_secs)
}

/// A target group by its ARN, with the region that this names.
fn group(arn: &str, port: u16) -> (&str, Group) {
    let region = arn.split(':').nth(3).unwrap_or_default();
    let name = arn.split('/').nth(1).unwrap_or(arn).to_owned();
    (region, Group { arn: arn.to_owned(), name, port })
}

impl Aws {
    /// Whether this host's instance is about to be taken away.
    pub(crate) async fn notice(&self) -> Result<Option<Notice>, Fault> {
        let attempted = "ask the instance what is about to happen to it";
        self.session.notice().await.map_err(|error| Fault::new(FaultKind::Transient, attempted, error))
    }

    /// The Auto Scaling group that it belongs to, if any.
    pub(crate) async fn scaling_group(&self) -> Result<Option<ScalingGroup>, Fault> {
        self.session.scaling_group().await
    }

    /// What of that group works against the fleet, for people.
    pub(super) async fn warnings(&self, expected: usize) -> Vec<String> {
        self.session.scaling_warnings(expected).await
    }

    /// Takes targets out of a group that are unhealthy at one of these addresses, which nobody has any more. Says which they were, and which ones are there and
    /// not unhealthy.
    pub(crate) async fn sweep(
        &self,
        (arn, port): &(String, u16),
        gone: &BTreeSet<IpAddr>,
    ) -> Result<(Vec<String>, Vec<String>), Fault> {
        let (region, group) = group(arn, *port);
        let swept = self.session.sweep(region, &group, gone).await?;
        Ok((swept.deregistered, swept.left))
    }

    /// What a target group says of the target, whose port is the one that it has there: an answer no older than `age`, and how old it is. Whoever asks at the
    /// same time shares a call.
    pub(crate) async fn standing(
        &self,
        arn: &str,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let (region, group) = group(arn, target.address.port());
        self.standings.of(region, &group, target, age).await
    }
}

/// Asks the instance who it is.
pub(super) async fn instance(partial: &Partial) -> Result<config::Instance, Unknown> {
    let identity = aws::identity(None).await.map_err(|error| Unknown::Unsaid(error.into()))?;
    let kind = kind(partial.address);
    let address = identity.addresses.of(kind);
    let address =
        address.ok_or_else(|| Unknown::NoAddress { host: identity.host.clone(), kind: kind.words() })?;
    Ok(config::Instance { host: identity.host, address, zone: identity.zone })
}

fn kind(kind: config::AddressKind) -> AddressKind {
    match kind {
        config::AddressKind::PrivateIpv4 => AddressKind::PrivateIpv4,
        config::AddressKind::PublicIpv4 => AddressKind::PublicIpv4,
        config::AddressKind::Ipv6 => AddressKind::Ipv6,
    }
}
