//! Arguments of `locks`.

use clap::{Args, Subcommand};
use model::{HostId, JobName, ServiceName};

use super::{OverrideArgs, ServiceFilter};

#[derive(Debug, Subcommand)]
pub(crate) enum Locks {
    /// List locks, their holders, and what would release them.
    #[command(alias = "ls")]
    List(ServiceFilter),
    /// Force-release a lock. Stop its holder first: a live host continues its update, migration or
    /// job.
    Break(Break),
}

#[derive(Debug, Args)]
pub(crate) struct Break {
    /// Host whose slot to release.
    #[arg(required_unless_present_any = ["migration", "job"])]
    pub(crate) host: Option<HostId>,
    /// Release the migration lock instead. The migration's result becomes unknown.
    #[arg(long, conflicts_with = "host")]
    pub(crate) migration: bool,
    /// Release the lock of this job instead. The run's result becomes unknown.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["host", "migration"])]
    pub(crate) job: Option<JobName>,
    /// Service name. Default: from ./deployinator.toml, or the fleet's only service.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
