//! Arguments of `quarantine`.

use clap::{Args, Subcommand};
use model::ServiceName;

use super::{OperatorArgs, OverrideArgs, ServiceArg, ServiceFilter, require_reason};

#[derive(Debug, Subcommand)]
pub(crate) enum Quarantine {
    /// List quarantined releases, and why they failed.
    #[command(alias = "ls")]
    List(ServiceFilter),
    /// Block a release from being deployed again. For the current one, use `rollback --quarantine`.
    Add(QuarantineAdd),
    /// Allow a quarantined release to be deployed again.
    #[command(alias = "release")]
    Lift(QuarantineLift),
}

#[derive(Debug, Args)]
#[command(mut_args(require_reason))]
pub(crate) struct QuarantineAdd {
    /// Release: an id, a git revision, or a prefix of either, as shown by `deployinator history`.
    pub(crate) release: String,
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct QuarantineLift {
    /// Release id or a prefix of it, as shown by `deployinator status`.
    pub(crate) release: String,
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
