//! The step `licences`: cargo-deny checks the licence and source of each dependency against
//! `deny.toml`.

use std::process::Command;

use anyhow::Result;

use crate::{shell::Shell, tools::CARGO_DENY, verify::StepResult};

pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let mut command = Command::new(CARGO_DENY.install(shell)?);
    // Skip the advisories check: it needs a network, and a new advisory would fail a commit that
    // passed before.
    command
        .args(["--locked", "check", "--hide-inclusion-graph", "licenses", "sources"])
        .current_dir(shell.root());
    Ok(shell.run(command)?.into())
}
