//! `cargo xtask conformance`: compares fakeaws with moto, an independent AWS mock.
//!
//! Needs Python with venv and pip, and a package index. A missing prerequisite fails the check
//! instead of skipping it.

use std::{
    ffi::OsString,
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result};

use crate::{
    build,
    metadata::Metadata,
    python,
    shell::{Shell, describe},
    verify::StepResult,
};

const BINARY: &str = "deployinator-conformance";
/// Pins moto and its dependencies by version and hash.
const REQUIREMENTS: &str = "crates/dev/fakeaws/conformance/requirements.txt";

/// Installs moto, then builds and execs the comparison. Returns only on failure.
pub(crate) fn conformance(shell: &Shell, args: &[OsString]) -> Result<ExitCode> {
    let Some(mut command) = command(shell)? else { return Ok(ExitCode::FAILURE) };
    let error = command.args(args).exec();
    Err(error).with_context(|| format!("run {}", describe(&command)))
}

/// Runs the comparison as a step of `cargo verify`.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let Some(command) = command(shell)? else {
        return Ok(StepResult::Failed { report: "the build failed; see above".to_owned() });
    };
    let result = shell.run(command)?;
    if !result.succeeded {
        return Ok(StepResult::Failed { report: result.unprinted_output });
    }
    Ok(StepResult::Passed {
        notes: result.output.lines().last().map(str::to_owned).into_iter().collect(),
    })
}

/// Installs Python if it is missing.
pub(crate) fn prepare(shell: &Shell) -> Result<()> {
    python::prepare(shell, "conformance")
}

/// Returns the comparison command, or `None` if the build failed.
fn command(shell: &Shell) -> Result<Option<Command>> {
    let target = Metadata::of_workspace(shell)?.target_directory;
    let python = python::environment(shell, REQUIREMENTS, &target.join("conformance/moto"))?;
    let Some(binary) = build::executable_of_workspace(shell, BINARY)? else { return Ok(None) };
    let mut command = Command::new(binary);
    command.arg("--python").arg(python).current_dir(shell.root());
    Ok(Some(command))
}

#[cfg(test)]
mod tests {
    #[test]
    fn requirements_are_pinned_by_version_and_hash() {
        let text = include_str!("../../fakeaws/conformance/requirements.txt");
        let packages: Vec<&str> =
            text.split_inclusive("\n").filter(|line| !line.starts_with(' ')).collect();
        assert!(
            packages.len() > 10 && packages.iter().all(|line| line.contains("==")),
            "{packages:?}"
        );
        assert!(text.contains("\nmoto==5.2.5 \\\n"));
        for package in text.split("==").skip(1) {
            assert!(package.contains("--hash=sha256:"), "{package}");
        }
    }
}
