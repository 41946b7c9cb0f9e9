//! Arguments of `data`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use model::HostId;

use super::ServiceArg;

#[derive(Debug, Subcommand)]
pub(crate) enum Data {
    /// Stop a service, save its persistent folders as a tar archive, and start it.
    Save(SaveData),
    /// Replace a service's persistent folders, and restart it. The old ones are kept.
    Restore(RestoreData),
    /// Stop a service, copy its persistent folders to another host, and start it there.
    Move(MoveData),
}

#[derive(Debug, Args)]
pub(crate) struct SaveData {
    /// File to create, or `-` for standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) to: PathBuf,
    /// Do not stop the service. The copy of a database may then be unusable.
    #[arg(long)]
    pub(crate) live: bool,
    /// Host to save from. Default: the only one that runs the service.
    #[arg(long)]
    pub(crate) host: Option<HostId>,
    #[command(flatten)]
    pub(crate) common: DataArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreData {
    /// Uncompressed tar archive, or `-` for standard input.
    #[arg(long, value_name = "FILE", required_unless_present = "empty")]
    pub(crate) from: Option<PathBuf>,
    /// Start with empty folders instead.
    #[arg(long, conflicts_with = "from")]
    pub(crate) empty: bool,
    /// Host to restore on. Default: the only one that runs the service.
    #[arg(long)]
    pub(crate) host: Option<HostId>,
    #[command(flatten)]
    pub(crate) common: DataArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MoveData {
    /// Host to move to. It must stand by for the service.
    #[arg(long, value_name = "HOST")]
    pub(crate) to: HostId,
    #[command(flatten)]
    pub(crate) common: DataArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DataArgs {
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
    /// How long to wait for the service to start again.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
}
