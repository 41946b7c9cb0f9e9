//! Arguments of `stop`.

use clap::Args;

use super::{OnYourWord, WaitFor, Which};

#[derive(Debug, Args)]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) wait: WaitFor,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}
