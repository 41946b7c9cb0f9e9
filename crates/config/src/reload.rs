//! Decides which changes of the configuration a running agent can apply.

use ports::channel::Address;

use crate::{Balancer, Inventory, Service, Settings};

/// The entry that [`keys_needing_aws`] returns for an `s3://` channel.
pub const S3_KEY: &str = "channel.url = \"s3://…\"";

const RELOADABLE_PREFIXES: [&str; 6] =
    ["service.", "people.", "access.", "notify.", "alarms.", "inventory.hosts"];

/// Whether a reload applies this dotted key. All others need a restart of the agent.
#[must_use]
pub fn is_reloadable(key: &str) -> bool {
    RELOADABLE_PREFIXES.iter().any(|start| key.starts_with(start))
}

/// The settings in use that need AWS. If an agent was started without any such setting, adding one
/// requires a restart.
pub fn keys_needing_aws(settings: &Settings) -> impl Iterator<Item = &'static str> {
    let any = |test: fn(&Service) -> bool| settings.services.values().any(test);
    let channels = settings
        .services
        .values()
        .map(|it| &it.channel)
        .chain(settings.system.iter().map(|it| &it.channel));
    let in_bucket = channels.flatten().any(|channel| matches!(channel.url, Address::S3 { .. }));
    [
        ("inventory.kind = \"ec2\"", matches!(settings.inventory, Inventory::Ec2(_))),
        (
            "balancer.kind = \"aws\"",
            any(|service| matches!(service.balancer, Some(Balancer::Aws { .. }))),
        ),
        (S3_KEY, in_bucket),
        ("service.NAME.secrets", any(|service| !service.secrets.is_empty())),
        ("alarms.cloudwatch", settings.alarms.cloudwatch),
    ]
    .into_iter()
    .filter_map(|(key, is_used)| is_used.then_some(key))
}
