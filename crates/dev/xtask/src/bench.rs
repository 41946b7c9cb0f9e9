//! `cargo xtask bench`: builds the agent, the CLI and the demo service, and runs the benchmarks.

use std::{
    ffi::OsString,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result};

use crate::{build, conda::Conda, images, lab, metadata::Metadata, proxies, setup, shell::Shell};

/// The benchmarks' binary. It expects the other binaries in its own directory.
const BENCH: &str = "deployinator-bench";
/// The packages whose binaries are needed.
const PACKAGES: [&str; 5] = ["agent", "bench", "cli", "demo", "supervisor"];
const NOMAD_VERSION: &str = "1.11.3";

/// Builds the binaries and execs the benchmark. Returns only on failure.
pub(crate) fn bench(shell: &Shell, profile: &str, args: &[OsString]) -> Result<ExitCode> {
    eprintln!("cargo xtask bench: building; the first time takes minutes");
    let Some(binary) = build::executable(shell, &PACKAGES, profile, BENCH)? else {
        return Ok(ExitCode::FAILURE);
    };
    let mut command = Command::new(&binary);
    let command_line = args.iter().map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ");
    if lab::is_root() && (command_line.contains("image") || !command_line.contains("--only")) {
        images::prepare()?;
        command.env("BENCH_DEBIAN_ROOT", images::debian_root(shell)?);
    }
    if lab::is_root() && (command_line.contains("deploy") || !command_line.contains("--only")) {
        setup::ensure("proxies")?;
        command.env("BENCH_NOMAD", nomad(shell)?);
    }
    if command_line.contains("caddy") || !command_line.contains("--only") {
        command.env("PATH", proxies::path_with_caddy(shell)?).env("BENCH_HAS_CADDY", "1");
    }
    // The result is written under the root of the repository.
    let error = command.args(args).current_dir(shell.root()).exec();
    Err(error).with_context(|| format!("run {}", binary.display()))
}

/// Installs Nomad if it is missing, and returns its path.
fn nomad(shell: &Shell) -> Result<PathBuf> {
    let target = Metadata::of_workspace(shell)?.target_directory;
    let folder = target.join(format!("tools/nomad-{NOMAD_VERSION}"));
    let program = folder.join("bin/nomad");
    if !program.is_file() {
        let conda = Conda::find().context("the part `deploy` needs micromamba, mamba or conda")?;
        conda.install(shell, &folder, &[&format!("nomad={NOMAD_VERSION}")], "200 MB")?;
    }
    Ok(program)
}
