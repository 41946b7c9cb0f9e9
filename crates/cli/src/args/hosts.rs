//! Arguments of `hosts`.

use clap::{Args, Subcommand};
use model::{HostId, ServiceName};

use super::{By, OnYourWord, WaitFor};

#[derive(Debug, Subcommand)]
pub(crate) enum Hosts {
    /// List hosts, whether they are reachable, and what they run.
    #[command(alias = "ls")]
    List,
    /// Take a host out of service for maintenance, until `hosts admit`.
    Drain(HostAct),
    /// Put a drained host back into service.
    #[command(alias = "undrain")]
    Admit(HostAct),
    /// Skip a host in rollouts, and do not count it as unavailable.
    Exclude(HostWord),
    /// Include an excluded host in rollouts again.
    Include(HostBy),
    /// Remove a dead host permanently. Releases its locks, and frees its name for another machine.
    Remove(Remove),
}

#[derive(Debug, Args)]
pub(crate) struct HostAct {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct HostBy {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) by: By,
}

#[derive(Debug, Args)]
pub(crate) struct HostWord {
    /// Host name.
    pub(crate) host: HostId,
    /// Apply to this service only. Default: all services of the host.
    #[arg(long)]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Host name.
    pub(crate) host: HostId,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}
