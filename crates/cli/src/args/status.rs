//! Arguments of `status`.

use clap::Args;

use super::ServiceFilter;

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) service: ServiceFilter,
    /// Like `--details`, but list every host and job, even in a large fleet.
    #[arg(long)]
    pub(crate) all: bool,
    /// Exit with 1 if a service or site is down or degraded, a balancer refuses its hosts, a
    /// certificate is about to expire, or a host has a wrong release, an outdated log, or a full
    /// or missing disk.
    #[arg(long)]
    pub(crate) check: bool,
    /// Keep the status up to date. A pipe gets only the changes.
    #[arg(long, short, conflicts_with = "check")]
    pub(crate) follow: bool,
}
