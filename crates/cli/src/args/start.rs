//! Arguments of `start`.

use clap::Args;

use super::{OperatorArgs, ServiceArg, WaitFor};

#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Do not ask before starting a release that is newer than a restored database.
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
