//! Arguments of `fleets`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum Fleets {
    /// Save the given `--agent` and `--tls` under a name, for use with `--fleet`.
    Add(AddFleet),
    /// List saved fleets, and show the default.
    #[command(alias = "ls")]
    List,
    /// Set the default fleet.
    Use(FleetName),
    /// Delete a saved fleet from this machine. Its hosts are not affected.
    #[command(alias = "rm")]
    Remove(FleetName),
}

#[derive(Debug, Args)]
pub(crate) struct FleetName {
    /// Your name for the fleet.
    #[arg(value_name = "FLEET", value_parser = fleet)]
    pub(crate) fleet: String,
}

#[derive(Debug, Args)]
pub(crate) struct AddFleet {
    #[command(flatten)]
    pub(crate) name: FleetName,
    /// Take over a fleet from a copy of the folder that `setup` keeps on another machine.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) from: Option<PathBuf>,
    /// With --from: check the copy, without saving anything.
    #[arg(long, requires = "from")]
    pub(crate) dry_run: bool,
}

/// Validates a fleet name, which is also used as a file name.
pub(super) fn fleet(name: &str) -> Result<String, String> {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(plain)
        && name.len() < 64
    {
        return Ok(name.to_owned());
    }
    Err("must be at most 63 letters, digits, `-`, `_` or `.`, starting with a letter or digit"
        .into())
}
