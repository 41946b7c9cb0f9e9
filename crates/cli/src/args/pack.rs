//! Arguments of `pack`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Pack {
    /// Release directory, with bin/serve and optionally bin/migrate.
    pub(crate) dir: PathBuf,
    /// Output file or directory. The default file name contains the archive's SHA-256.
    #[arg(short = 'o', long = "to", value_name = "FILE")]
    pub(crate) to: Option<PathBuf>,
    /// Leave files out, like a line of .deployinatorignore, in the syntax of .gitignore. Can be
    /// repeated.
    #[arg(long, value_name = "PATTERN")]
    pub(crate) exclude: Vec<String>,
}
