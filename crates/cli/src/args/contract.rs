//! Arguments of `contract`.

use clap::Args;

use super::{OperatorArgs, ServiceArg, WaitFor};

#[derive(Debug, Args)]
pub(crate) struct Contract {
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
