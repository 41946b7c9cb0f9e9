//! Arguments of `abort`.

use clap::Args;

use super::RolloutControl;

#[derive(Debug, Args)]
pub(crate) struct Abort {
    // Selects the rollout to abort.
    #[command(flatten)]
    pub(crate) of: RolloutControl,
    /// Do not roll back: updated hosts keep the new release, the others the old one.
    #[arg(long)]
    pub(crate) leave: bool,
}
