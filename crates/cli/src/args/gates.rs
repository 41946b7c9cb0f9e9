//! Arguments of `approve`, `gate` and `freeze`.

use clap::{Args, Subcommand};
use model::RolloutId;

use super::{By, OnYourWord, Which};

#[derive(Debug, Args)]
pub(crate) struct Approve {
    /// Rollout, such as r12, as shown by `deployinator status`.
    pub(crate) rollout: RolloutId,
    #[command(flatten)]
    pub(crate) which: Which,
    /// Approve only this gate, even if the rollout has not reached it. Default: the gates that hold the rollout, or else
    /// its first ones.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) gate: Option<String>,
    #[command(flatten)]
    pub(crate) by: By,
}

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
    pub(crate) which: Which,
    /// Rollout, such as r12. Optional if only one is in progress.
    #[arg(long)]
    pub(crate) rollout: Option<RolloutId>,
    #[command(flatten)]
    pub(crate) word: OnYourWord,
}

#[derive(Debug, Args)]
#[command(mut_args(super::require_reason))]
pub(crate) struct Freeze {
    #[command(flatten)]
    pub(crate) by: By,
}
