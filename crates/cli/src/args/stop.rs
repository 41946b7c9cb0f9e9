//! Arguments of `stop`.

use clap::Args;

use super::{OverrideArgs, ServiceArg, WaitFor};

#[derive(Debug, Args)]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
