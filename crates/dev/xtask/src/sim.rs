//! `cargo xtask sim`: runs an optimised build of the simulator.

use std::{
    ffi::OsString,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, Result};

use crate::{build, shell::Shell, verify::StepResult};

/// The simulator's binary.
pub(crate) const SIM: &str = "deployinator-sim";
/// The recorded logs of the released fleet levels.
const LOGS: &str = "crates/dev/sim/logs";
/// The seeds that every change must pass. Together, they must hit the cases of all modes.
const CHECKED_SEEDS: [&str; 4] = ["--mixed", "--seeds", "9000", "--coverage"];

/// Builds and execs the simulator. Returns only on failure.
pub(crate) fn sim(shell: &Shell, args: &[OsString]) -> Result<ExitCode> {
    eprintln!("cargo xtask sim: building; the first time takes minutes");
    let Some(binary) = executable(shell)? else { return Ok(ExitCode::FAILURE) };
    let error = Command::new(&binary).args(args).current_dir(shell.root()).exec();
    Err(error).with_context(|| format!("run {}", binary.display()))
}

/// Runs the seeds that every change must pass.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let Some(binary) = executable(shell)? else {
        return Ok(StepResult::Failed { report: "the simulator was not built".to_owned() });
    };
    let mut command = Command::new(&binary);
    command.args(CHECKED_SEEDS).current_dir(shell.root());
    let result = shell.run(command)?;
    if !result.succeeded {
        return Ok(StepResult::Failed { report: result.unprinted_output });
    }
    Ok(StepResult::Passed { notes: summary(&result.output).into_iter().collect() })
}

pub(crate) fn replay_command(shell: &Shell, binary: &Path) -> Command {
    let mut command = Command::new(binary);
    command.args(["--logs", LOGS]).current_dir(shell.root());
    command
}

/// The simulator's summary line.
pub(crate) fn summary(output: &str) -> Option<String> {
    output.lines().rfind(|line| line.starts_with("sim: ")).map(str::to_owned)
}

fn executable(shell: &Shell) -> Result<Option<PathBuf>> {
    let command = shell.cargo(["build", "--locked", "--quiet", "--profile", "sim", "-p", "sim"]);
    build::build_binary(shell, command, SIM)
}
