//! Arguments of `approve`.

use clap::Args;
use model::RolloutId;

use super::{OperatorArgs, ServiceArg};

#[derive(Debug, Args)]
pub(crate) struct Approve {
    /// Rollout, such as r12, as shown by `deployinator status`.
    pub(crate) rollout: RolloutId,
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    /// Approve only this gate, even if the rollout has not reached it. Default: the gates that
    /// block the rollout, or else its first ones.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) gate: Option<String>,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
