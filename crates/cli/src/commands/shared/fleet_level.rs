//! Refuses requests that an older agent would accept while silently ignoring a part of them.

use api::v1::StatusResponse;
use manifest::Manifest;
use model::{Policy, ServiceName, fleet::LEVEL_3, policy::DEFAULTS};

use super::source::{Source, SourceKind};
use crate::{
    args::Push,
    commands::{Context, check_quorum},
    failure::Failure,
};

/// The part of a push that needs fleet level 3, if any.
pub(crate) fn push_feature(
    args: &Push,
    services: &[ServiceName],
    source: Option<&Source>,
) -> Option<&'static str> {
    first_used([
        (args.downtime, "--downtime"),
        (services.len() > 1, "a push to several services"),
        (source.is_some_and(has_manifest), "a release with a deployinator.toml"),
    ])
    .or_else(|| services.iter().any(ServiceName::is_system).then_some("a system release"))
}

/// The part of a policy that needs fleet level 3, if any.
pub(crate) fn policy_feature(policy: &Policy) -> Option<&'static str> {
    first_used([
        (policy.downtime, "the policy key downtime"),
        (policy.contract_after != DEFAULTS.contract_after, "the policy key contract_after"),
        (policy.schema_of.is_some(), "the policy key schema_of"),
        (policy.is_gated(), "a policy with gates or alarms"),
        (
            policy.max_unavailable_percent.or(policy.wave_percent).is_some(),
            "a percentage in a policy",
        ),
        (policy.order != DEFAULTS.order, "the policy key order"),
    ])
}

fn first_used<const N: usize>(features: [(bool, &'static str); N]) -> Option<&'static str> {
    features.into_iter().find_map(|(is_used, name)| is_used.then_some(name))
}

/// Whether the release has a non-default manifest. An invalid one counts too, because only a new
/// agent would refuse it.
fn has_manifest(source: &Source) -> bool {
    let root = source.path();
    let nix_store = root.parent().filter(|_| source.kind == SourceKind::StorePath);
    root.join(manifest::FILE).symlink_metadata().is_ok()
        && manifest::read(root, nix_store) != Ok(Manifest::default())
}

/// Fetches and checks the fleet level, unless `feature` is `None`.
pub(crate) async fn require(context: &Context, feature: Option<&str>) -> Result<(), Failure> {
    let Some(feature) = feature else { return Ok(()) };
    check(&context.client.status(None).await?, feature)
}

pub(crate) fn check(status: &StatusResponse, feature: &str) -> Result<(), Failure> {
    check_at_least(LEVEL_3, status, feature)
}

pub(crate) fn check_at_least(
    level: u32,
    status: &StatusResponse,
    feature: &str,
) -> Result<(), Failure> {
    if level <= status.fleet_level {
        return Ok(());
    }
    check_quorum(status, "read the fleet level")?;
    let text = format!("{feature} needs fleet level {level}, which this fleet has not reached");
    Err(Failure::rejected(text, "upgrade all agents; list their levels: `deployinator hosts list`"))
}
