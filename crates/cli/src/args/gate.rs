//! Arguments of `gate`.

use clap::{Args, Subcommand};
use model::RolloutId;

use super::{OverrideArgs, ServiceArg};

#[derive(Debug, Subcommand)]
pub(crate) enum Gate {
    /// Let one rollout pass a gate, an alarm or the freeze.
    Open(OpenGate),
}

#[derive(Debug, Args)]
pub(crate) struct OpenGate {
    /// Name of a gate or an alarm, or `freeze`.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    /// Rollout, such as r12. Optional if only one is in progress.
    #[arg(long)]
    pub(crate) rollout: Option<RolloutId>,
    #[command(flatten)]
    pub(crate) confirmation: OverrideArgs,
}
