//! Certificates.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use model::HostId;

#[derive(Debug, Subcommand)]
pub(crate) enum Ca {
    /// Make a CA for a fleet. Whoever has its key can be any host and anybody: keep it where you keep such things.
    New(NewCa),
    /// Make a folder for each of these hosts, with all that its agent needs. Run it again to renew one.
    Host(IssueHost),
    /// The same for people and CI jobs, for `--tls`. What each may do is said in the configuration of the hosts.
    Person(Issue),
}

#[derive(Debug, Args)]
pub(crate) struct NewCa {
    /// The fleet's name, which all of its certificates have.
    #[arg(value_name = "FLEET")]
    pub(crate) name: HostId,
    /// Where to put it.
    #[arg(long, value_name = "FOLDER", default_value = "ca")]
    pub(crate) ca: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Issue {
    /// Their names; a host's is that of agent.host.
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<HostId>,
    /// Where the CA is.
    #[arg(long, value_name = "FOLDER", default_value = "ca")]
    pub(crate) ca: PathBuf,
    /// Where to make the folders.
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    pub(crate) into: PathBuf,
    /// How long they are good for.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
}

#[derive(Debug, Args)]
pub(crate) struct IssueHost {
    #[command(flatten)]
    pub(crate) issue: Issue,
    /// Also make the certificates valid for this IP address or DNS name, for stock gRPC clients. The host's name is always in them.
    #[arg(long = "address", value_name = "ADDRESS", value_delimiter = ',')]
    pub(crate) addresses: Vec<tls::Address>,
}
