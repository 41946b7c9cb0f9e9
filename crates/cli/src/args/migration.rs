//! Arguments of `migration`.

use clap::{Args, Subcommand, ValueEnum};
use model::ServiceName;

use super::{OverrideArgs, Wait};

#[derive(Debug, Subcommand)]
pub(crate) enum Migration {
    /// List migrations, contracts and the last backup, with the last output of failed ones.
    #[command(aliases = ["list", "ls"])]
    Show(MigrationShow),
    /// Record the result of an interrupted migration or contract, or skip a failed one.
    Resolve(Resolve),
    /// Run a failed migration again, and continue its deployment in all services.
    Retry(Retry),
}

#[derive(Debug, Args)]
pub(crate) struct MigrationShow {
    /// Show only this release (id or prefix) or this service.
    #[arg(value_name = "RELEASE|SERVICE")]
    pub(crate) of: Option<String>,
    /// Show only this service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
}

#[derive(Debug, Args)]
pub(crate) struct Resolve {
    /// Release id or a prefix of it, as shown by `deployinator status`.
    pub(crate) release: String,
    /// The result that you found in the database.
    #[arg(value_enum)]
    pub(crate) verdict: Verdict,
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Retry {
    /// Release id or a prefix of it, as shown by `deployinator status`.
    pub(crate) release: String,
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}

/// An operator's verdict on a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Verdict {
    /// The migration completed, or the database does not need it; continue the rollout.
    Succeeded,
    /// The migration failed; quarantine the release.
    Failed,
    /// Run the migration again.
    Retry,
}
