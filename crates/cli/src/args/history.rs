//! Arguments of `history`.

use clap::Args;

use super::ServiceArg;

#[derive(Debug, Args)]
pub(crate) struct History {
    #[command(flatten)]
    pub(crate) service_arg: ServiceArg,
    /// Maximum number of rollouts to show. With --details or JSON, for each service.
    #[arg(long, default_value_t = 20)]
    pub(crate) limit: u32,
}
