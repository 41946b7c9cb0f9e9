//! Arguments of `man`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Man {
    /// Write one page per command to this directory, creating it if needed.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}
