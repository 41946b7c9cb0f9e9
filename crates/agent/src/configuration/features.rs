//! Checks the settings against the Cargo features of this build.

use config::{Inventory, Settings};
use ports::channel::Address;

pub(crate) const S3_KEY: &str = "channel.url = \"s3://…\"";

/// A setting that needs the `aws` feature.
#[derive(Debug, thiserror::Error)]
#[error("{0} needs AWS, but this build has no AWS support; build with --features aws")]
pub(crate) struct NeedsAws(pub(crate) &'static str);

/// Valid settings that this build cannot run with.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub(crate) struct Unsupported(pub(crate) Vec<NeedsAws>);

/// Refuses every setting with which this build would not start on any host. It must not depend on this host's files,
/// users or network: NixOS runs `check` in a build sandbox.
pub(crate) fn check_settings(settings: &Settings) -> Result<(), Unsupported> {
    let unsupported: Vec<_> =
        keys_needing_aws(settings).filter(|_| !cfg!(feature = "aws")).map(NeedsAws).collect();
    if unsupported.is_empty() { Ok(()) } else { Err(Unsupported(unsupported)) }
}

/// The first key of the configuration that needs AWS.
pub(crate) fn key_needing_aws(settings: &Settings) -> Option<&'static str> {
    keys_needing_aws(settings).next()
}

fn keys_needing_aws(settings: &Settings) -> impl Iterator<Item = &'static str> {
    let any = |test: fn(&config::Service) -> bool| settings.services.values().any(test);
    let channels =
        settings.services.values().map(|it| &it.channel).chain(settings.system.iter().map(|it| &it.channel));
    let in_bucket = channels.flatten().any(|channel| matches!(channel.url, Address::S3 { .. }));
    [
        ("inventory.kind = \"ec2\"", matches!(settings.inventory, Inventory::Ec2(_))),
        (
            "balancer.kind = \"aws\"",
            any(|service| matches!(service.balancer, Some(config::Balancer::Aws { .. }))),
        ),
        (S3_KEY, in_bucket),
        ("service.NAME.secrets", any(|service| !service.secrets.is_empty())),
        ("alarms.cloudwatch", settings.alarms.cloudwatch),
    ]
    .into_iter()
    .filter_map(|(key, is_used)| is_used.then_some(key))
}
