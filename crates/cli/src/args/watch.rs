//! Arguments of `watch`.

use std::time::Duration;

use clap::Args;
use model::{RolloutId, ServiceName};

use super::Until;

/// A positional argument of `watch`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WatchTarget {
    Rollout(RolloutId),
    Service(ServiceName),
}

impl std::str::FromStr for WatchTarget {
    type Err = model::ids::InvalidId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self::Rollout).or_else(|_| text.parse().map(Self::Service))
    }
}

#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// Rollout, such as r12, or an application or service, or both. Default: the current rollout, or else the last
    /// one.
    #[arg(value_name = "ROLLOUT|NAME", num_args = 0..=2)]
    pub(crate) of: Vec<WatchTarget>,
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    /// Wait until this release is pushed, and follow its rollout. Takes an id or its prefix, a git
    /// commit, or a source.
    #[arg(long, value_name = "ID_OR_COMMIT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) release: Option<String>,
    /// In a fleet of one host: confirm from this machine that the host is still reachable.
    #[arg(long, hide = true)]
    pub(crate) witness: bool,
    /// Stop following at this point.
    #[arg(long, value_enum, default_value_t = Until::Done)]
    pub(crate) until: Until,
    /// Stop waiting after this time, such as 10m, and exit with 75. The rollout continues.
    #[arg(long, value_parser = humantime::parse_duration)]
    pub(crate) timeout: Option<Duration>,
}
