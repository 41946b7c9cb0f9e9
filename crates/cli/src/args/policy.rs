//! Arguments of `policy`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{OperatorArgs, ServiceArg, ServiceFilter};

#[derive(Debug, Subcommand)]
pub(crate) enum Policy {
    /// Print the policy of a service, as TOML for `policy set`.
    Show(ServiceFilter),
    /// Replace the policy of a service.
    Set(PolicySet),
}

#[derive(Debug, Args)]
pub(crate) struct PolicySet {
    /// TOML file with the whole policy, or - for standard input. Missing keys are reset to their
    /// defaults.
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    /// Do not ask before an empty file removes gates or alarms.
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
