//! What is outside of this host, as the configuration says: who the hosts are, and what sends requests to the services.
//!
//! A build without the feature `aws` has no clients of AWS in it, and says so where it is asked for them.

#[cfg(not(feature = "aws"))]
mod absent;
#[cfg(feature = "aws")]
mod aws;
mod channel;
mod headers;
mod instance;
mod origin;
mod registrations;
mod targets;
#[cfg(feature = "aws")]
mod witness;

use std::{collections::BTreeSet, path::Path, time::Duration};

use crate::configuration::Configuration;
use ::aws::Before;
use config::{Balancer as BalancerSettings, Inventory as InventorySettings, Settings};
use futures_util::future::join_all;
use model::HostId;
use ports::{Balancer, Fault, Inventory, Listed, Secret, Target, TargetHealth, fault::Chain};

#[cfg(not(feature = "aws"))]
pub(crate) use absent::{Arriving, Aws, AwsChannel, Ec2, Groups, ScalingGroup, SecretSource, Witness};
#[cfg(feature = "aws")]
pub(crate) use aws::{Arriving, Aws, AwsChannel, Ec2, Groups, ScalingGroup, SecretSource, Witness};
pub(crate) use channel::AnyChannel;
pub(crate) use headers::headers_for;
pub(crate) use instance::{AT_START, FOR_A_CHECK, Unsettled, settled};
pub(crate) use origin::Origins;

use self::targets::Targets;
use crate::{link::Link, static_inventory::StaticInventory};

/// Why what is outside cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OutsideError {
    /// The clients are not in this build.
    #[error("{0} needs AWS, and this build has no AWS in it; build with --features aws")]
    NoAws(&'static str),
    /// Nothing says which region to ask.
    #[error(
        "find the region to ask: set inventory.region, or AWS_REGION; on an instance its metadata service says it"
    )]
    #[cfg_attr(not(feature = "aws"), allow(dead_code, reason = "only a build with AWS asks for a region"))]
    NoRegion,
    /// Nothing says which region a bucket is in.
    #[error(
        "find the region of the bucket: add ?region=REGION to its address, or set AWS_REGION; on an instance its metadata service says it"
    )]
    #[cfg_attr(not(feature = "aws"), allow(dead_code, reason = "only a build with AWS asks for a region"))]
    BucketRegion,
}

/// What the configuration wants of AWS, if anything: the first key.
pub(crate) fn wants_aws(settings: &Settings) -> Option<&'static str> {
    let wants = |service: &config::Service| {
        let groups = matches!(service.balancer, Some(BalancerSettings::Aws { .. }));
        let channel = service.channel.as_ref().and_then(|channel| channel::wants_aws(&channel.url));
        let secrets = (!service.secrets.is_empty()).then_some("service.NAME.secrets");
        groups.then_some("balancer.kind = \"aws\"").or(channel).or(secrets)
    };
    match settings.inventory {
        InventorySettings::Ec2(_) => Some("inventory.kind = \"ec2\""),
        InventorySettings::Static { .. } => settings.services.values().find_map(wants),
    }
}

/// The way to AWS, where the configuration wants one.
///
/// # Errors
/// See [`OutsideError`].
pub(crate) async fn open(settings: &Settings) -> Result<Option<Aws>, OutsideError> {
    match wants_aws(settings) {
        Some(key) => Aws::open(settings, key).await.map(Some),
        None => Ok(None),
    }
}

/// What in how the cloud around this host is set up works against the fleet, for people; what cannot be seen is left out. `found` has what is known if
/// this is ended early.
pub(crate) async fn warnings(settings: &Settings, found: &mut Vec<String>) {
    // The agent says why there is no way to AWS when it starts.
    let Ok(Some(aws)) = open(settings).await else { return };
    found.extend(aws.warnings(settings.cluster.bootstrap_expect).await);
    for (name, service) in &settings.services {
        if let Some(BalancerSettings::Aws { groups }) = &service.balancer {
            let groups = aws.target_groups(groups, service.address.port(), &Before::default());
            found.extend(groups.warnings().await.iter().map(|text| format!("service {name}: {text}")));
        }
        let source = aws.secrets();
        let whole: BTreeSet<_> = service.secrets.values().map(Secret::whole).collect();
        let read = join_all(whole.iter().map(|secret| source.read(secret))).await;
        let faults = read.into_iter().filter_map(Result::err);
        found.extend(faults.map(|fault| format!("service {name}: {}", Chain(&fault))));
    }
}

/// Who is in the fleet, whoever says so.
#[derive(Debug)]
pub enum Inventories {
    /// The configuration.
    Static(StaticInventory),
    /// EC2.
    Ec2(Ec2),
}

impl Inventories {
    /// As the configuration says. `aws` is there where it wants it.
    pub(crate) fn new(configuration: &Configuration, aws: Option<&Aws>) -> Self {
        match &configuration.settings().inventory {
            InventorySettings::Static { .. } => Self::Static(StaticInventory(configuration.clone())),
            InventorySettings::Ec2(ec2) => Self::Ec2(aws.expect("it was opened for this").inventory(ec2)),
        }
    }

    /// Whether questions to it are made at the cost of others, so that one host had better ask for all.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self, Self::Ec2(_))
    }

    /// Whether it says when a host was launched, in seconds, and not only in which order.
    pub(crate) fn has_launch_times(&self) -> bool {
        matches!(self, Self::Ec2(_))
    }
}

impl Inventory for Inventories {
    async fn list(&self) -> Result<Vec<Listed>, Fault> {
        match self {
            Self::Static(inventory) => inventory.list().await,
            Self::Ec2(inventory) => inventory.list().await,
        }
    }

    fn ask_for_all(&self, all: bool) {
        match self {
            Self::Static(inventory) => inventory.ask_for_all(all),
            Self::Ec2(inventory) => inventory.ask_for_all(all),
        }
    }

    async fn terminated(&self, hosts: &BTreeSet<HostId>) -> Result<BTreeSet<HostId>, Fault> {
        match self {
            Self::Static(inventory) => inventory.terminated(hosts).await,
            Self::Ec2(inventory) => inventory.terminated(hosts).await,
        }
    }
}

/// What sends requests to a service, whichever it is.
pub(crate) enum AnyBalancer {
    Local(localbalancer::Client),
    Aws(Box<Targets>),
}

impl AnyBalancer {
    /// As the configuration says, for a service whose first instance listens on `port`, and whose directory is `dir`. `aws` is there where it wants it.
    pub(crate) fn new(
        settings: &BalancerSettings,
        port: u16,
        dir: &Path,
        aws: Option<&Aws>,
        link: &Link,
    ) -> Self {
        match settings {
            BalancerSettings::Local { url, group } => {
                Self::Local(localbalancer::Client::new(url, group).expect("the configuration was checked"))
            }
            BalancerSettings::Aws { groups } => {
                let aws = aws.expect("it was opened for this");
                Self::Aws(Box::new(Targets::new(aws, groups, port, dir, link.clone())))
            }
        }
    }
}

impl Balancer for AnyBalancer {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        match self {
            Self::Local(balancer) => balancer.join(target).await,
            Self::Aws(balancer) => balancer.join(target).await,
        }
    }

    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        match self {
            Self::Local(balancer) => balancer.leave(target).await,
            Self::Aws(balancer) => balancer.leave(target).await,
        }
    }

    async fn standing(&self, target: &Target) -> Result<TargetHealth, Fault> {
        match self {
            Self::Local(balancer) => balancer.standing(target).await,
            Self::Aws(balancer) => balancer.standing(target).await,
        }
    }

    async fn standing_within(
        &self,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        match self {
            Self::Local(balancer) => balancer.standing_within(target, age).await,
            Self::Aws(balancer) => balancer.standing_within(target, age).await,
        }
    }

    async fn objection_to_two(&self) -> Result<Option<String>, Fault> {
        match self {
            Self::Local(balancer) => balancer.objection_to_two().await,
            Self::Aws(balancer) => balancer.objection_to_two().await,
        }
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        match self {
            Self::Local(balancer) => balancer.check(target).await,
            Self::Aws(balancer) => balancer.check(target).await,
        }
    }
}

/// The target groups that the words of [`named`] are about, each with the port; none for another balancer.
pub(crate) fn target_groups_in(words: &str) -> Vec<(String, u16)> {
    let group = |part: &str| {
        let (arn, port) = part.split_once(" at ")?;
        Some((arn.to_owned(), port.parse().ok()?)).filter(|_| arn.starts_with("arn:"))
    };
    words.split(", ").filter_map(group).collect()
}

/// A balancer as the fleet is told of it: the same words on every host whose requests come from the same place.
pub(crate) fn named(balancer: &BalancerSettings) -> String {
    match balancer {
        BalancerSettings::Local { url, group } => format!("{group} at {url}"),
        BalancerSettings::Aws { groups } => {
            let named: Vec<String> =
                groups.iter().map(|group| format!("{} at {}", group.arn, group.port)).collect();
            named.join(", ")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_fleet_is_told_of_target_groups_can_be_read_back() {
        let group = |arn: &str, port| config::TargetGroup {
            arn: arn.to_owned(),
            region: "eu-west-1".into(),
            name: "web".into(),
            port,
        };
        let groups = vec![
            group("arn:aws:elasticloadbalancing:eu-west-1:1:targetgroup/web/1", 80),
            group("arn:x", 8443),
        ];
        let expected: Vec<_> = groups.iter().map(|group| (group.arn.clone(), group.port)).collect();
        assert_eq!(target_groups_in(&named(&BalancerSettings::Aws { groups })), expected);
        let local = BalancerSettings::Local { url: "http://127.0.0.1:7500".into(), group: "web".into() };
        assert_eq!(target_groups_in(&named(&local)), []);
    }

    #[cfg(not(feature = "aws"))]
    #[tokio::test]
    async fn a_build_without_aws_says_at_start_what_of_the_configuration_it_lacks() {
        for (line, key) in [
            ("channel.url = \"s3://releases/web\"", "channel.url = \"s3://…\""),
            ("secrets.PASSWORD = \"ssm:/web\"", "service.NAME.secrets"),
        ] {
            let sources = [
                ("10.toml".to_owned(), config::EXAMPLE.to_owned()),
                ("20.toml".to_owned(), format!("[service.web]\n{line}\n")),
            ];
            let settings = config::parse("/etc/d", &sources).expect("it is right");
            let said = open(&settings).await.expect_err("it lacks AWS").to_string();
            assert_eq!(
                said,
                format!("{key} needs AWS, and this build has no AWS in it; build with --features aws")
            );
        }
        let plain = [
            ("10.toml".to_owned(), config::EXAMPLE.to_owned()),
            ("20.toml".to_owned(), "service.web.channel.url = \"https://127.0.0.1/web\"".to_owned()),
        ];
        let settings = config::parse("/etc/d", &plain).expect("it is right");
        assert!(open(&settings).await.expect("it needs none").is_none());
    }
}
