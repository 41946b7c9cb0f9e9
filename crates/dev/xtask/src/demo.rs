//! `cargo demo`: builds the agent, the CLI and the demo, and runs the demo.

use std::{
    ffi::OsString,
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result};

use crate::{build, shell::Shell};

/// The demo's binary. It expects the agent and the command line beside it.
const DEMO: &str = "deployinator-demo";
/// The demo flag that requires agents with AWS support.
const AWS: &str = "--aws";
const PROGRAMS: [&str; 4] = [DEMO, "deployinator", "deployinatord", "deployinatord-keeper"];

/// Builds and execs the demo. Returns only on failure.
pub(crate) fn demo(shell: &Shell, release: bool, args: &[OsString]) -> Result<ExitCode> {
    // With the whole workspace selected, dependencies get the same features as in `cargo test`,
    // which reuses them.
    let mut command = shell.cargo(["build", "--workspace"]);
    command.args(PROGRAMS.iter().flat_map(|program| ["--bin", program]));
    if release {
        command.arg("--release");
    }
    if args.iter().any(|arg| arg == AWS) {
        eprintln!(
            "cargo demo: building with AWS; the first time takes many minutes, and 9 GB of memory"
        );
        command.args(["--features", build::WITH_AWS]);
    } else {
        eprintln!("cargo demo: building; the first time takes minutes");
    }
    let Some(binary) = build::build_binary(shell, command, DEMO)? else {
        return Ok(ExitCode::FAILURE);
    };
    // Keep the caller's working directory, so that relative paths in the arguments work.
    let error = Command::new(&binary).args(args).exec();
    Err(error).with_context(|| format!("run {}", binary.display()))
}
