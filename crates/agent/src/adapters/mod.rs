//! Builds the adapters behind the traits of `ports`, according to the configuration.
//!
//! The rest of the agent holds trait objects, and is vendor-neutral. A new balancer is one file
//! that implements [`ports::Balancer`], and one arm in [`Adapters::balancer`].

mod alarms;
#[cfg(feature = "aws")]
mod aws;
mod balancer;
mod channel;
mod fresh_readings;
mod headers;
mod identity;
mod instance;
#[cfg(not(feature = "aws"))]
mod no_aws;
mod origin;
mod programs;
pub(crate) mod static_inventory;
// Outside `aws`, so that its tests run without the SDK.
#[cfg(any(test, feature = "aws"))]
mod target_registrations;
mod web;

use std::sync::Arc;

use config::{Inventory as InventorySettings, Settings};
use ports::{BalancerGroups, Inventory, Lifecycle, SecretSource};

#[cfg(feature = "aws")]
use self::aws::Aws;
#[cfg(not(feature = "aws"))]
use self::no_aws::Aws;
pub(crate) use self::{
    alarms::alarm_warnings,
    balancer::{LeaderHealth, declared, target_groups_in},
    fresh_readings::FreshReadings,
    headers::headers_for,
    identity::CloudIdentity,
    instance::{CHECK_TIMEOUT, STARTUP_TIMEOUT, SettingsError, resolve_settings},
    programs::{balancer_program_warnings, program_inventory},
};
use crate::{
    adapters::static_inventory::StaticInventory,
    configuration::{
        Configuration,
        features::{NeedsAws, key_needing_aws},
    },
};

/// Why an adapter cannot be built.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdapterError {
    /// This build has no AWS clients.
    #[error("{}", NeedsAws(.0))]
    #[cfg_attr(feature = "aws", allow(dead_code, reason = "only a build without AWS returns it"))]
    NoAws(&'static str),
    /// No region is configured or discoverable.
    #[error(
        "find the AWS region: set inventory.region or AWS_REGION; on an EC2 instance it comes from the metadata service"
    )]
    #[cfg_attr(
        not(feature = "aws"),
        allow(dead_code, reason = "only a build with AWS asks for a region")
    )]
    NoRegion,
    /// The region of a bucket is unknown.
    #[error(
        "find the region of the bucket: add ?region=REGION to its address, or set AWS_REGION; on an EC2 instance it comes from the metadata service"
    )]
    #[cfg_attr(
        not(feature = "aws"),
        allow(dead_code, reason = "only a build with AWS asks for a region")
    )]
    BucketRegion,
}

/// The factory of adapters. Clones share their connections and rate limits.
#[derive(Clone, Default)]
pub(crate) struct Adapters {
    /// Present if the configuration needs AWS.
    aws: Option<Aws>,
    call_queues: programs::CallQueues,
    alarm_client: httpclient::Client,
}

impl Adapters {
    /// Connects to AWS if the configuration needs it.
    pub(crate) async fn open(settings: &Settings) -> Result<Self, AdapterError> {
        let Some(key) = key_needing_aws(settings) else { return Ok(Self::default()) };
        Ok(Self { aws: Some(Aws::open(settings, key).await?), ..Self::default() })
    }

    pub(crate) fn inventory(&self, configuration: &Configuration) -> Arc<dyn Inventory> {
        let settings = configuration.settings();
        match &settings.inventory {
            InventorySettings::Static { .. } => Arc::new(StaticInventory(configuration.clone())),
            InventorySettings::Ec2(ec2) => self.aws().inventory(ec2),
            InventorySettings::Program { program, poll, port } => {
                Arc::new(program_inventory(&settings, program, *poll, *port))
            }
        }
    }

    /// The source of `service.NAME.secrets`. Present if any service has secrets.
    pub(crate) fn secrets(&self) -> Option<Arc<dyn SecretSource>> {
        self.aws.as_ref().map(Aws::secrets)
    }

    /// Termination notices, if this host is a cloud instance.
    pub(crate) fn lifecycle(&self, settings: &Settings) -> Option<Arc<dyn Lifecycle>> {
        matches!(settings.inventory, InventorySettings::Ec2(_)).then(|| self.aws().lifecycle())
    }

    /// The leader's operations on whole target groups.
    pub(crate) fn balancer_groups(&self) -> Option<Arc<dyn BalancerGroups>> {
        self.aws.as_ref().map(Aws::balancer_groups)
    }

    /// Checks that the groups could send requests to the target. Changes nothing.
    pub(crate) async fn check_target_groups(
        &self,
        groups: &[config::TargetGroup],
        target: &ports::Target,
    ) -> Result<(), ports::Fault> {
        self.aws().check_target_groups(groups, target).await
    }

    /// The cloud's identity proofs, if `transport.tls` is `"aws"`.
    pub(crate) fn identity(
        &self,
        settings: &Arc<Settings>,
        inventory: &Arc<dyn Inventory>,
    ) -> Option<Box<dyn CloudIdentity>> {
        let is_wanted = settings.transport.tls.as_ref().is_some_and(|tls| tls.aws);
        self.aws
            .as_ref()
            .filter(|_| is_wanted)
            .map(|aws| aws.identity(settings.clone(), inventory.clone()))
    }

    /// Adds warnings about the cloud setup to `warnings`, so that partial results survive a timeout
    /// in the caller.
    pub(crate) async fn warnings(&self, settings: &Settings, warnings: &mut Vec<String>) {
        if let Some(aws) = &self.aws {
            aws.warnings(settings, warnings).await;
        }
    }

    /// Warnings about the settings that the cloud has for a service's balancer.
    pub(crate) async fn balancer_warnings(
        &self,
        balancer: Option<&config::Balancer>,
    ) -> Vec<String> {
        match (&self.aws, balancer) {
            (Some(aws), Some(config::Balancer::Aws { groups })) => aws.group_warnings(groups).await,
            _ => Vec::new(),
        }
    }

    /// The AWS session. Call this only for a setting that needs AWS: `open` connects if there is
    /// any such setting, and a configuration reload cannot introduce one if the agent started
    /// without AWS.
    fn aws(&self) -> &Aws {
        self.aws
            .as_ref()
            .expect("`open` connects to AWS for this setting, and no reload adds the first one")
    }

    /// The AWS session for an `s3://` address. A push or another host may name one even if this
    /// host is not configured for AWS.
    async fn aws_for_buckets(&self, purpose: &'static str) -> Result<Aws, AdapterError> {
        match &self.aws {
            Some(aws) => Ok(aws.clone()),
            None => Aws::discover(purpose).await,
        }
    }
}

#[cfg(all(test, not(feature = "aws")))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn aws_keys_are_rejected_without_aws_support() {
        for (line, key) in [
            ("channel.url = \"s3://releases/web\"", "channel.url = \"s3://…\""),
            ("secrets.PASSWORD = \"ssm:/web\"", "service.NAME.secrets"),
        ] {
            let sources = [
                ("10.toml".to_owned(), config::EXAMPLE.to_owned()),
                ("20.toml".to_owned(), format!("[service.web]\n{line}\n")),
            ];
            let settings =
                config::parse("/etc/d", &sources).expect("the configuration should be valid");
            let message = Adapters::open(&settings)
                .await
                .err()
                .expect("AWS keys should be rejected")
                .to_string();
            assert_eq!(
                message,
                format!(
                    "{key} needs AWS, but this build has no AWS support; build with --features aws"
                )
            );
        }
        let plain = [
            ("10.toml".to_owned(), config::EXAMPLE.to_owned()),
            (
                "20.toml".to_owned(),
                "service.web.channel.url = \"https://releases.example/web\"".to_owned(),
            ),
        ];
        let settings = config::parse("/etc/d", &plain).expect("the configuration should be valid");
        assert!(Adapters::open(&settings).await.expect("AWS should not be needed").aws.is_none());
    }
}
