//! Arguments of `hosts`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use model::{HostId, ServiceName};

use super::{Destination, HostFilter, OperatorArgs, OverrideArgs, SshArgs, WaitFor};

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
    Remove(RemoveHost),
    /// Put a configuration file on the hosts, or remove it. Uses SSH.
    Configure(Configure),
    /// Upgrade the agents, one at a time. Services keep running. Uses SSH.
    Upgrade(Upgrade),
    /// Drain hosts, remove them from the fleet, and delete the agent there. Uses SSH.
    Uninstall(Uninstall),
    /// Show the last failed requests in the access logs of all front hosts. Uses SSH.
    Requests(Requests),
}

#[derive(Debug, Args)]
pub(crate) struct Requests {
    /// Show only this service's site. Default: all sites.
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Option<ServiceName>,
    /// Lowest HTTP status to show. 400 adds the client errors, and 0 shows all requests.
    #[arg(long, value_name = "STATUS", default_value_t = 500, value_parser = clap::value_parser!(u16).range(..600))]
    pub(crate) min_status: u16,
    /// Number of requests to show.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) tail: u16,
    /// SSH configuration file to use instead of the fleet's.
    #[arg(long, value_name = "FILE")]
    pub(crate) ssh_config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Configure {
    /// TOML file to copy to /etc/deployinator, under the same name. Files are merged in the order
    /// of their names.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Remove the file of that name from the hosts.
    #[arg(long)]
    pub(crate) remove: bool,
    /// Only on the hosts of this service.
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Option<ServiceName>,
    #[command(flatten)]
    pub(crate) filter: HostFilter,
    #[command(flatten)]
    pub(crate) ssh: SshArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// Folder with the Linux builds of deployinatord, deployinatord-keeper and deployinator; or
    /// the folder or https URL of a release's tarballs and SHA256SUMS. Default: the folder of
    /// this program.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) programs: Option<PathBuf>,
    /// Allow programs that are older than those on the hosts.
    #[arg(long)]
    pub(crate) downgrade: bool,
    #[command(flatten)]
    pub(crate) filter: HostFilter,
    #[command(flatten)]
    pub(crate) ssh: SshArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Uninstall {
    /// Host names. For a machine that has already left the fleet, its SSH destination.
    #[arg(value_name = "HOST", required_unless_present = "all")]
    pub(crate) hosts: Vec<Destination>,
    /// Stop all services, uninstall all hosts, and delete the fleet's CA from this machine.
    #[arg(long, conflicts_with = "hosts")]
    pub(crate) all: bool,
    /// Also delete the applications' persistent folders, the accounts that setup created with
    /// their homes, and all of /etc/deployinator.
    #[arg(long)]
    pub(crate) delete_data: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
    /// How long to wait for each drain.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) ssh: SshArgs,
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
pub(crate) struct RemoveHost {
    /// Host name.
    pub(crate) host: HostId,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
