//! Arguments of `freeze`.

use clap::Args;

use super::OperatorArgs;

#[derive(Debug, Args)]
#[command(mut_args(super::require_reason))]
pub(crate) struct Freeze {
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
