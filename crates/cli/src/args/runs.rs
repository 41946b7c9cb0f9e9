//! Arguments of `runs`.

use clap::Subcommand;
use model::HostId;

use super::ServiceArg;

#[derive(Debug, Subcommand)]
pub(crate) enum Runs {
    /// List running and recent commands.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        service_arg: ServiceArg,
        /// Show only this host.
        #[arg(long)]
        host: Option<HostId>,
    },
    /// Print the output of a detached command, and exit with its exit code, or with 75 while it
    /// runs.
    Logs {
        /// The run's id, or the name of a job for its latest run.
        #[arg(value_name = "RUN|JOB")]
        run: String,
        #[command(flatten)]
        service_arg: ServiceArg,
        /// Keep printing until the command exits.
        #[arg(short, long)]
        follow: bool,
        /// Mask secrets and escape control characters. This is the default for a job on a terminal.
        #[arg(long)]
        mask: bool,
    },
    /// Stop a command, and wait until it has exited.
    Stop {
        /// The run's id.
        run: String,
        #[command(flatten)]
        service_arg: ServiceArg,
    },
}
