//! Arguments of `hosts`.

use clap::{Args, Subcommand};
use model::{HostId, ServiceName};

use super::{OperatorArgs, OverrideArgs, WaitFor};

#[derive(Debug, Subcommand)]
pub(crate) enum Hosts {
    /// List hosts, whether they are reachable, and what they run.
    #[command(alias = "ls")]
    List,
    /// Take a host out of service for maintenance, until `hosts admit`.
    Drain(HostMaintenance),
    /// Put a drained host back into service.
    #[command(alias = "undrain")]
    Admit(HostMaintenance),
    /// Skip a host in rollouts, and do not count it as unavailable.
    Exclude(HostExclude),
    /// Include an excluded host in rollouts again.
    Include(HostInclude),
    /// Remove a dead host permanently. Releases its locks, and frees its name for another machine.
    Remove(Remove),
}

#[derive(Debug, Args)]
pub(crate) struct HostMaintenance {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct HostInclude {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}

#[derive(Debug, Args)]
pub(crate) struct HostExclude {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Host name.
    pub(crate) host: HostId,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
