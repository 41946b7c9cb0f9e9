//! Arguments of `locks`.

use clap::{Args, Subcommand};
use model::{HostId, ServiceName};

use super::{OverrideArgs, ServiceFilter};

#[derive(Debug, Subcommand)]
pub(crate) enum Locks {
    /// List locks, their holders, and what would release them.
    #[command(alias = "ls")]
    List(ServiceFilter),
    /// Force-release a lock. Stop its holder first: a live host continues its update or migration.
    Break(Break),
}

#[derive(Debug, Args)]
pub(crate) struct Break {
    /// Host whose slot to release.
    #[arg(required_unless_present = "migration")]
    pub(crate) host: Option<HostId>,
    /// Release the migration lock instead. The migration's result becomes unknown.
    #[arg(long, conflicts_with = "host")]
    pub(crate) migration: bool,
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
