//! The steps that run under qemu: `boot` tests the trial boots of system releases, and `guest`
//! tests the agent on Debian.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{build, metadata::Metadata, setup, shell::Shell, verify::StepResult};

pub(crate) fn prepare(step: &str) -> Result<()> {
    ensure!(
        cfg!(target_arch = "x86_64"),
        "the virtual machine runs this machine's programs, so it needs x86-64"
    );
    setup::ensure(step)
}

pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let keeper = build::executable_of_workspace(shell, "deployinatord-keeper")?;
    let mut command = Command::new(shell.root().join("tests/boot/run"));
    command.arg(keeper.context("the workspace does not compile")?);
    command.arg(Metadata::of_workspace(shell)?.target_directory.join("boot"));
    Ok(shell.run(command)?.into())
}

pub(crate) fn check_guest(shell: &Shell) -> Result<StepResult> {
    let agent = build::executable_of_workspace(shell, "deployinatord")?
        .context("the workspace does not compile")?;
    let mut command = Command::new(shell.root().join("tests/guest/run"));
    command.arg(agent.parent().context("the agent's path has no parent")?);
    command.arg(Metadata::of_workspace(shell)?.target_directory.join("guest"));
    Ok(shell.run(command)?.into())
}
