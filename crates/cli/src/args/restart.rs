//! Arguments of `restart`.

use clap::Args;

use super::{OperatorArgs, ServiceArg, Wait};

/// Arguments of a rollout to a release that the fleet already knows.
#[derive(Debug, Args)]
pub(crate) struct Restart {
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) by: OperatorArgs,
}
