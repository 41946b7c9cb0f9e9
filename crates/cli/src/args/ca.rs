//! Arguments of `ca`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use model::HostId;
use provision::{local::CERTIFICATE_DAYS, options::ReplaceCa};

use super::{HostFilter, SshArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum Ca {
    /// Create a CA for a fleet. Keep its key offline: it can impersonate any host or person.
    New(NewCa),
    /// Issue or renew host certificates, one folder per host.
    Host(IssueHost),
    /// Issue or renew certificates for people and CI jobs, for use with `--tls`. Their roles are
    /// set in the hosts' configuration.
    Person(Issue),
    /// Renew all certificates of a fleet from `setup`. Each host creates a new key. Uses SSH.
    Renew(Renew),
    /// Give a fleet from `setup` a new CA, and become its admin. Needs only root's SSH on every
    /// host, so it also works if the fleet's folder is lost. Services keep running.
    Replace(ReplaceCa),
}

#[derive(Debug, Args)]
pub(crate) struct Renew {
    /// Validity period in days.
    #[arg(long, default_value_t = CERTIFICATE_DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
    #[command(flatten)]
    pub(crate) filter: HostFilter,
    #[command(flatten)]
    pub(crate) ssh: SshArgs,
}

#[derive(Debug, Args)]
pub(crate) struct NewCa {
    /// Fleet name, included in all of its certificates.
    #[arg(value_name = "FLEET")]
    pub(crate) name: HostId,
    /// Folder to create the CA in.
    #[arg(long, value_name = "FOLDER", default_value = "ca")]
    pub(crate) ca: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Issue {
    /// Names to issue certificates for. A host's name must match agent.host.
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<HostId>,
    /// Folder of the CA. Default: ./ca, or if that does not exist, the CA that `setup` keeps for
    /// the fleet.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) ca: Option<PathBuf>,
    /// Folder in which to create the certificate folders. Default: the current one, or with the CA
    /// of `setup` its own.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) into: Option<PathBuf>,
    /// Validity period in days.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
}

#[derive(Debug, Args)]
pub(crate) struct IssueHost {
    #[command(flatten)]
    pub(crate) issue: Issue,
    /// Also make the certificates valid for this IP address or DNS name, for stock gRPC clients.
    /// The host name is always included.
    #[arg(long = "address", value_name = "ADDRESS", value_delimiter = ',')]
    pub(crate) addresses: Vec<tls::Address>,
}
