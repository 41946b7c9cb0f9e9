//! `cargo xtask fix`: fixes formatting and lints automatically.

use std::process::ExitCode;

use anyhow::Result;

use crate::{
    installed,
    shell::{Shell, describe},
};

/// Runs rustfmt and `clippy --fix`, and syncs the two lock files. Allows uncommitted changes.
pub(crate) fn fix(shell: &Shell) -> Result<ExitCode> {
    let format = ["fmt", "--all"].as_slice();
    let clippy_fix =
        ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"]
            .as_slice();
    // Format again at the end, because clippy's fixes are unformatted.
    for args in [format, clippy_fix, format] {
        let command = shell.cargo(args);
        println!("{}", describe(&command));
        if !shell.run(command)?.succeeded {
            return Ok(ExitCode::FAILURE);
        }
    }
    installed::regenerate_lock(shell)?;
    Ok(ExitCode::SUCCESS)
}
