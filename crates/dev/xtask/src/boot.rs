//! The step `boot`: the guard's trial boots with real GRUB, Linux and systemd, under qemu.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{build, metadata::Metadata, setup, shell::Shell, verify::StepResult};

pub(crate) fn prepare() -> Result<()> {
    ensure!(
        cfg!(target_arch = "x86_64"),
        "the virtual machine runs this machine's programs, so it needs x86-64"
    );
    setup::ensure("boot")
}

pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let keeper = build::executable_of_workspace(shell, "deployinatord-keeper")?;
    let mut command = Command::new(shell.root().join("tests/boot/run"));
    command.arg(keeper.context("the workspace does not compile")?);
    command.arg(Metadata::of_workspace(shell)?.target_directory.join("boot"));
    Ok(shell.run(command)?.into())
}
