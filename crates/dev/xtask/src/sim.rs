//! `cargo xtask sim`: builds the simulator, optimised, and becomes it.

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
/// How many seeds `cargo verify` plays, and with which options. A seed with gates takes longer, and reaches its coverage sooner.
const RUNS: [(&str, &[&str]); 7] = [
    ("2000", &[]),
    ("2000", &["--systems"]),
    ("500", &["--gates"]),
    ("500", &["--systems", "--gates"]),
    ("500", &["--advice"]),
    ("1000", &["--fast"]),
    ("500", &["--cron"]),
];

/// Builds the simulator and becomes it; returns only when that does not work.
pub(crate) fn sim(shell: &Shell, args: &[OsString]) -> Result<ExitCode> {
    let Some(binary) = executable(shell)? else { return Ok(ExitCode::FAILURE) };
    let error = Command::new(&binary).args(args).current_dir(shell.root()).exec();
    Err(error).with_context(|| format!("run {}", binary.display()))
}

/// Plays as many seeds as every change has to pass. As the tests are built: to optimise it would take longer than these seeds do.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let Some(binary) = build::executable_of_workspace(shell, SIM)? else {
        return Ok(StepResult::Failed { report: "the simulator was not built".to_owned() });
    };
    let mut notes = Vec::new();
    for (seeds, world) in RUNS {
        let mut command = Command::new(&binary);
        command.args(world).args(["--seeds", seeds, "--coverage"]).current_dir(shell.root());
        let ran = shell.run(command)?;
        if !ran.succeeded {
            return Ok(StepResult::Failed { report: ran.unseen });
        }
        notes.extend(summary(&ran.output));
    }
    Ok(StepResult::Passed { notes })
}

pub(crate) fn replay_command(shell: &Shell, binary: &Path) -> Command {
    let mut command = Command::new(binary);
    command.args(["--logs", LOGS]).current_dir(shell.root());
    command
}

/// The line in which the simulator sums up.
pub(crate) fn summary(output: &str) -> Option<String> {
    output.lines().rfind(|line| line.starts_with("sim: ")).map(str::to_owned)
}

fn executable(shell: &Shell) -> Result<Option<PathBuf>> {
    let command = shell.cargo(["build", "--locked", "--quiet", "--profile", "sim", "-p", "sim"]);
    build::built(shell, command, SIM)
}
