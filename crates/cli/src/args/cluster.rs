//! Arguments of `cluster`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use model::HostId;

use super::{OperatorArgs, OverrideArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Show the voters, the leader and unreachable hosts.
    Show,
    /// Form a new cluster without waiting for lost hosts.
    Bootstrap(Bootstrap),
    /// Back up the cluster's state, or with --folder the whole fleet.
    Backup(Backup),
    /// Rebuild a cluster that lost its majority, from a surviving voter or a backup.
    Recover(Recover),
    /// Choose between the cluster's log and a host that has newer changes.
    Choose(Choose),
    /// Let the fleet level rise, and give up rollbacks to systems with older agents.
    RaiseLevel(OverrideArgs),
    /// Disable plaintext on all agents, once every host has TLS.
    RequireTls {
        /// Allow plaintext again on hosts that set transport.insecure.
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        by: OperatorArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// File to write, atomically. Default, or `-`: standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
    /// Write a dated folder in here, which also has the settings, releases and data. Needs a fleet
    /// from `setup`.
    #[arg(long, value_name = "DIR", conflicts_with = "to")]
    pub(crate) folder: Option<PathBuf>,
    /// Add the values of the secrets to the folder.
    #[arg(long, requires = "folder", conflicts_with = "to")]
    pub(crate) secrets: bool,
    /// Do not stop the services. The copy of a database may then be unusable.
    #[arg(long, requires = "folder", conflicts_with = "to")]
    pub(crate) live: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// The lost voters: list every unreachable voter, and no others. With --from, list all voters
    /// of the backup, and the unreachable voters of the agent's current cluster. If the only
    /// voter's log is outdated, name the host whose log to discard.
    #[arg(long, required = true, value_name = "HOST", num_args = 1..)]
    pub(crate) lost: Vec<HostId>,
    /// Restore from this backup, if every voter's disk is lost.
    #[arg(long, value_name = "FILE")]
    pub(crate) from: Option<PathBuf>,
    /// Keep what the hosts run, if there is neither a voter's disk nor a backup.
    #[arg(long, conflicts_with = "from")]
    pub(crate) adopt: bool,
    /// Show what would be kept and what would be lost, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("source").required(true))]
pub(crate) struct Choose {
    /// Keep the releases, secrets and policies that this host has saved.
    #[arg(long, value_name = "HOST", group = "source")]
    pub(crate) host: Option<HostId>,
    /// Keep the log, and discard the newer changes on all hosts.
    #[arg(long, group = "source")]
    pub(crate) log: bool,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Bootstrap {
    /// Lost host to leave out. Can be repeated.
    #[arg(long, required = true, value_name = "HOST")]
    pub(crate) without: Vec<HostId>,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
