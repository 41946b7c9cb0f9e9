//! Arguments of `contract`.

use clap::Args;

use super::{By, WaitFor, Which};

#[derive(Debug, Args)]
pub(crate) struct Contract {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) by: By,
}
