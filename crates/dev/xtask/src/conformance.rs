//! `cargo xtask conformance`: compares fakeaws with moto, an independent stand-in for AWS. Needs Python with venv and pip, and
//! moto from where pip gets its packages; what is missing is a failure, never a skip.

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

/// The binary that compares.
const BINARY: &str = "deployinator-conformance";
/// What moto is, with all that it needs: versions and hashes.
const REQUIREMENTS: &str = "crates/dev/fakeaws/conformance/requirements.txt";

/// Sees to moto, builds what compares, and becomes it; returns only when that does not work.
pub(crate) fn conformance(shell: &Shell, args: &[OsString]) -> Result<ExitCode> {
    let Some(mut command) = command(shell)? else { return Ok(ExitCode::FAILURE) };
    let error = command.args(args).exec();
    Err(error).with_context(|| format!("run {}", describe(&command)))
}

/// The same as a check.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let Some(command) = command(shell)? else {
        return Ok(StepResult::Failed { report: "cargo said above why it was not built".to_owned() });
    };
    let ran = shell.run(command)?;
    if !ran.succeeded {
        return Ok(StepResult::Failed { report: ran.unseen });
    }
    Ok(StepResult::Passed { notes: ran.output.lines().last().map(str::to_owned).into_iter().collect() })
}

/// Sees to Python.
pub(crate) fn prepare(shell: &Shell) -> Result<()> {
    python::prepare(shell, "conformance")
}

/// What compares; nothing when cargo has already said why it was not built.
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
    fn everything_that_is_installed_has_a_version_and_a_hash() {
        let text = include_str!("../../fakeaws/conformance/requirements.txt");
        let packages: Vec<&str> = text.split_inclusive("\n").filter(|line| !line.starts_with(' ')).collect();
        assert!(packages.len() > 10 && packages.iter().all(|line| line.contains("==")), "{packages:?}");
        assert!(text.contains("\nmoto==5.2.5 \\\n"));
        for package in text.split("==").skip(1) {
            assert!(package.contains("--hash=sha256:"), "{package}");
        }
    }
}
