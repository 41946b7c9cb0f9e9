//! The arguments of `logs`.

use clap::Args;
use model::HostId;

use super::Which;

#[derive(Debug, Args)]
pub(crate) struct Logs {
    #[command(flatten)]
    pub(crate) which: Which,
    /// Keep printing new output, including that of new attempts, releases and hosts.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only this host. Can be repeated.
    #[arg(long = "host", value_name = "HOST")]
    pub(crate) hosts: Vec<HostId>,
    /// Show only this release (id or prefix).
    #[arg(long)]
    pub(crate) release: Option<String>,
    /// Show only this attempt: the #N after the release. Each host numbers its own attempts.
    #[arg(long, value_name = "N")]
    pub(crate) attempt: Option<u64>,
    /// Show only the output of bin/migrate.
    #[arg(long)]
    pub(crate) migration: bool,
    /// Number of recent lines to show per host, or per instance if it runs several. 0 shows only new lines.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    pub(crate) tail: u32,
}
