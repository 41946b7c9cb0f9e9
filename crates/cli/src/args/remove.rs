//! Arguments of `remove`.

use std::time::Duration;

use clap::Args;
use model::ServiceName;

use super::{HostFilter, OperatorArgs, SshArgs};

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Service names.
    #[arg(value_name = "SERVICE", required = true)]
    pub(crate) services: Vec<ServiceName>,
    #[command(flatten)]
    pub(crate) filter: HostFilter,
    /// Also delete its persistent folders, and the account that setup created for it.
    #[arg(long)]
    pub(crate) delete_data: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
    /// How long to wait for each step.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
    #[command(flatten)]
    pub(crate) ssh: SshArgs,
}
