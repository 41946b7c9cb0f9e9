//! Arguments of `policy`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{OperatorArgs, ServiceArg, ServiceFilter};

#[derive(Debug, Subcommand)]
pub(crate) enum Policy {
    /// Print the policy of a service, as TOML for `policy set`.
    Show(ServiceFilter),
    /// Replace the policy of a service, or change one key.
    Set(PolicySet),
}

#[derive(Debug, Args)]
pub(crate) struct PolicySet {
    /// TOML file with the whole policy, - for standard input, or one key to change. Keys that a file
    /// lacks are reset to their defaults.
    #[arg(value_name = "FILE|KEY=VALUE")]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
