//! Arguments of `restart`.

use clap::Args;

use super::{By, Wait, Which};

/// Arguments of a rollout to a release that the fleet already knows.
#[derive(Debug, Args)]
pub(crate) struct Begin {
    #[command(flatten)]
    pub(crate) which: Which,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: By,
}
