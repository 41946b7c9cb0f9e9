//! Arguments of `recover`.

use clap::Args;

use super::OperatorArgs;

#[derive(Debug, Args)]
pub(crate) struct RecoverFleet {
    #[command(flatten)]
    pub(crate) options: provision::recover::Options,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
