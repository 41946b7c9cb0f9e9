//! Arguments of `quarantine`.

use clap::{Args, Subcommand};
use model::ServiceName;

use super::{By, OnYourWord, OneOrAll, Which, require_reason};

#[derive(Debug, Subcommand)]
pub(crate) enum Quarantine {
    /// List quarantined releases, and why they failed.
    #[command(alias = "ls")]
    List(OneOrAll),
    /// Block a release from being deployed again. For the current one, use `rollback --quarantine`.
    Add(QuarantineAdd),
    /// Allow a quarantined release to be deployed again.
    #[command(name = "lift", alias = "release")]
    Release(QuarantineRelease),
}

#[derive(Debug, Args)]
#[command(mut_args(require_reason))]
pub(crate) struct QuarantineAdd {
    /// Release: an id, a git revision, or a prefix of either, as shown by `deployinator history`.
    pub(crate) release: String,
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct QuarantineRelease {
    /// Release id or a prefix of it, as shown by `deployinator status`.
    pub(crate) release: String,
    /// Service name. Optional if the fleet has only one service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}
