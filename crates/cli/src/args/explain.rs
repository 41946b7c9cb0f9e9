//! Arguments of `explain`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// Name of the hold, such as `host_silent`. Omit it to list all holds.
    pub(crate) hold: Option<String>,
}
