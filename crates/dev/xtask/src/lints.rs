//! The steps `fmt`, `clippy` and `doc`. A warning fails them.

use std::process::Command;

use anyhow::Result;

use crate::{build::WITH_AWS, metadata::Metadata, shell::Shell, verify::StepResult};

pub(crate) fn fmt(shell: &Shell) -> Result<StepResult> {
    let mut result =
        shell.run(shell.cargo(["fmt", "--all", "--check", "--", "--color", "never"]))?;
    result.unprinted_output.push_str("`cargo fmt --all` formats the sources");
    Ok(result.into())
}

pub(crate) fn clippy(shell: &Shell) -> Result<StepResult> {
    // `--all-targets` omits tests with `test = false`, and makes Cargo ignore `--test`.
    let metadata = Metadata::of_workspace(shell)?;
    let targets = metadata.members().flat_map(|package| &package.targets);
    let omitted = targets.filter(|target| target.kind == ["test"] && !target.test);
    let by_name: Vec<&str> = omitted.flat_map(|target| ["--test", &target.name]).collect();
    run_all(shell, [clippy_command(shell, &["--all-targets"]), clippy_command(shell, &by_name)])
}

pub(crate) fn doc(shell: &Shell) -> Result<StepResult> {
    run_all(shell, [doc_command(shell, &[])])
}

/// Runs clippy and rustdoc on the code behind the AWS features.
pub(crate) fn with_aws(shell: &Shell) -> Result<StepResult> {
    let clippy = clippy_command(shell, &["--all-targets", "--features", WITH_AWS]);
    run_all(shell, [clippy, doc_command(shell, &["--features", WITH_AWS])])
}

fn clippy_command(shell: &Shell, arguments: &[&str]) -> Command {
    let mut command = shell.cargo(["clippy", "--quiet", "--locked", "--workspace", "--keep-going"]);
    command.args(arguments).args(["--", "--deny", "warnings"]);
    command
}

fn doc_command(shell: &Shell, arguments: &[&str]) -> Command {
    let mut command =
        shell.cargo(["doc", "--quiet", "--locked", "--workspace", "--lib", "--no-deps"]);
    command.args(arguments).env("RUSTDOCFLAGS", "--deny warnings");
    command
}

fn run_all(shell: &Shell, commands: impl IntoIterator<Item = Command>) -> Result<StepResult> {
    for command in commands {
        let result = shell.run(command)?;
        if !result.succeeded {
            return Ok(result.into());
        }
    }
    Ok(StepResult::Passed { notes: Vec::new() })
}
