//! Arguments of `completions`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// Shell to generate the script for.
    #[arg(value_enum)]
    pub(crate) shell: clap_complete::Shell,
}
