//! The AWS adapters: connects the crate `aws` to the ports.

mod groups;
mod identity;
mod lifecycle;
mod targets;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use aws::{AddressKind, Fleet, Group, HealthCache, SavedState, Session, TargetGroups};
use config::{Partial, Settings, TargetGroup};
use model::planner::AlarmReading;
use ports::{
    Balancer, BalancerGroups, Channel, Fault, FaultKind, Inventory, Lifecycle, Secret,
    SecretSource,
    alarm::AlarmArn,
    channel::Address,
    origin::{OpenArchive, Resume},
};

use self::{identity::AwsIdentity, targets::Targets};
use super::{AdapterError, CloudIdentity, LeaderHealth, instance::MetadataError};

/// Timeout for checking secrets. Shorter than that of the whole configuration check, so that the
/// errors found so far can still be reported.
const SECRETS_CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// A session with AWS. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct Aws {
    session: Session,
    /// Cached health of whole target groups.
    health_cache: HealthCache,
    alarms: Arc<aws::Alarms>,
}

impl Aws {
    fn new(session: Session) -> Self {
        Self { health_cache: session.health_cache(), alarms: Arc::new(session.alarms()), session }
    }

    pub(super) async fn open(settings: &Settings, _: &'static str) -> Result<Self, AdapterError> {
        let (region, uses_ec2) = match &settings.inventory {
            config::Inventory::Ec2(ec2) => (ec2.region.as_deref(), true),
            config::Inventory::Static { .. } | config::Inventory::Program { .. } => (None, false),
        };
        let session = Session::open(region).await;
        // Only an EC2 inventory implies that this host is an instance with a metadata service.
        let session = if uses_ec2 { session.on_instance() } else { session };
        match session.region() {
            // Only the EC2 inventory needs a default region. A target group's ARN names its own
            // region.
            None if uses_ec2 => Err(AdapterError::NoRegion),
            _ => Ok(Self::new(session)),
        }
    }

    /// A session from the environment alone.
    pub(super) async fn discover(_: &'static str) -> Result<Self, AdapterError> {
        Ok(Self::new(Session::open(None).await))
    }

    /// Asks the metadata service for this instance's id, address and zone.
    pub(super) async fn instance(partial: &Partial) -> Result<config::Instance, MetadataError> {
        let identity =
            aws::identity(None).await.map_err(|error| MetadataError::Request(error.into()))?;
        let kind = address_kind(partial.address);
        let address = identity.addresses.get(kind);
        let address = address.ok_or_else(|| MetadataError::NoAddress {
            host: identity.host.clone(),
            kind: kind.display_name(),
        })?;
        Ok(config::Instance { host: identity.host, address, zone: identity.zone })
    }

    pub(super) fn inventory(&self, ec2: &config::Ec2) -> Arc<dyn Inventory> {
        let fleet = Fleet {
            tags: ec2.tags.clone(),
            address: address_kind(ec2.address),
            port: ec2.port,
            poll: ec2.poll,
        };
        Arc::new(self.session.inventory(fleet))
    }

    pub(super) fn balancer(
        &self,
        groups: &[TargetGroup],
        port: u16,
        dir: &Path,
        leader: Arc<dyn LeaderHealth>,
    ) -> Arc<dyn Balancer> {
        Arc::new(Targets::new(self, groups, port, dir, leader))
    }

    pub(super) async fn check_target_groups(
        &self,
        groups: &[TargetGroup],
        target: &ports::Target,
    ) -> Result<(), Fault> {
        self.target_groups(groups, target.address.port(), &SavedState::default())
            .check(target)
            .await
    }

    pub(super) fn balancer_groups(&self) -> Arc<dyn BalancerGroups> {
        Arc::new(self.clone())
    }

    pub(super) fn secrets(&self) -> Arc<dyn SecretSource> {
        Arc::new(Secrets(self.session.secrets()))
    }

    pub(super) async fn read_alarm(&self, alarm: &AlarmArn) -> AlarmReading {
        self.alarms.read(alarm).await
    }

    pub(super) fn lifecycle(&self) -> Arc<dyn Lifecycle> {
        Arc::new(self.clone())
    }

    pub(super) fn identity(
        &self,
        settings: Arc<Settings>,
        inventory: Arc<dyn Inventory>,
    ) -> Box<dyn CloudIdentity> {
        Box::new(AwsIdentity::new(self.session.clone(), settings, inventory))
    }

    pub(super) fn channel(&self, address: &Address) -> Result<Box<dyn Channel>, AdapterError> {
        Ok(Box::new(self.session.object(address).ok_or(AdapterError::BucketRegion)?))
    }

    pub(super) async fn archive(
        &self,
        address: &Address,
        resume: Option<&Resume>,
    ) -> Result<OpenArchive, Fault> {
        let no_region = || {
            Fault::new(FaultKind::Permanent, format!("read {address}"), AdapterError::BucketRegion)
        };
        self.session
            .object(address)
            .ok_or_else(no_region)?
            .open(resume)
            .await
            .map(OpenArchive::boxed)
    }

    pub(super) async fn group_warnings(&self, groups: &[TargetGroup]) -> Vec<String> {
        self.target_groups(groups, 0, &SavedState::default()).warnings().await
    }

    pub(super) async fn warnings(&self, settings: &Settings, warnings: &mut Vec<String>) {
        let infrastructure = async {
            warnings.extend(self.session.scaling_warnings(settings.cluster.bootstrap_expect).await);
            for (name, service) in &settings.services {
                if let Some(config::Balancer::Aws { groups }) = &service.balancer {
                    let texts = self.group_warnings(groups).await;
                    warnings.extend(texts.iter().map(|text| format!("service {name}: {text}")));
                }
            }
        };
        let ((), secrets) = tokio::join!(infrastructure, self.secret_warnings(settings));
        warnings.extend(secrets);
    }

    async fn secret_warnings(&self, settings: &Settings) -> Vec<String> {
        let all = settings.services.values().flat_map(|service| service.secrets.values());
        let all: BTreeSet<_> = all.map(Secret::without_key).collect();
        let (errors, unchecked) = self.session.check_secrets(&all, SECRETS_CHECK_TIMEOUT).await;
        let mut warnings = Vec::new();
        for (name, service) in &settings.services {
            let service_secrets: BTreeSet<_> =
                service.secrets.values().map(Secret::without_key).collect();
            let errors = errors.iter().filter(|(secret, _)| service_secrets.contains(secret));
            warnings.extend(errors.map(|(_, error)| format!("service {name}: {error}")));
        }
        if unchecked > 0 {
            warnings.push(format!(
                "{unchecked} of {} secrets were not checked: reading them all takes over {} s. The agent reads them before a rollout",
                all.len(),
                SECRETS_CHECK_TIMEOUT.as_secs()
            ));
        }
        warnings
    }

    fn target_groups(
        &self,
        groups: &[TargetGroup],
        first_port: u16,
        saved: &SavedState,
    ) -> TargetGroups {
        let region = groups.first().map_or("", |group| group.region.as_str());
        let to_group = |TargetGroup { arn, name, port, .. }: &TargetGroup| Group {
            arn: arn.clone(),
            name: name.clone(),
            port: *port,
        };
        let groups = groups.iter().map(to_group).collect();
        let groups = self.session.target_groups(region, groups, first_port).with_saved_state(saved);
        match nlb_drain_for_tests() {
            Some(drain) => groups.with_network_drain(drain),
            None => groups,
        }
    }
}

/// A test override for the two-minute drain time of NLB targets. Release builds ignore the
/// environment variable.
fn nlb_drain_for_tests() -> Option<Duration> {
    let secs =
        cfg!(debug_assertions).then(|| std::env::var("DEPLOYINATOR_NLB_DRAIN_SECS").ok())??;
    secs.parse().ok().map(Duration::from_secs)
}

fn address_kind(kind: config::AddressKind) -> AddressKind {
    match kind {
        config::AddressKind::PrivateIpv4 => AddressKind::PrivateIpv4,
        config::AddressKind::PublicIpv4 => AddressKind::PublicIpv4,
        config::AddressKind::Ipv6 => AddressKind::Ipv6,
    }
}

struct Secrets(aws::Secrets);

#[ports::async_trait]
impl SecretSource for Secrets {
    async fn read(&self, secret: &Secret) -> Result<String, Fault> {
        self.0.read(secret).await
    }
}
