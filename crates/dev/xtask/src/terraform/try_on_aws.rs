//! Runs the tests of the NixOS example's `try-on-aws.sh`, which start their own moto.

use std::{process::Command, time::Instant};

use anyhow::Result;

use super::{Outcome, Workspace, apply, path};
use crate::{metadata::Metadata, python, shell::Shell};

const TESTS: &str = "terraform/examples/nixos/try-on-aws/tests/run.py";

pub(super) fn test(shell: &Shell, workspace: &Workspace) -> Result<Outcome> {
    let began = Instant::now();
    let environment = Metadata::of_workspace(shell)?.target_directory.join(apply::ENVIRONMENT);
    let mut command = Command::new(python::environment(shell, apply::REQUIREMENTS, &environment)?);
    // Without `-B`, Python would write to the tree.
    command.args(["-B", TESTS]).current_dir(shell.root()).env("PATH", path(shell)?);
    command.env("TF_CLI_CONFIG_FILE", workspace.folder.join("terraform.tfrc"));
    let result = shell.run(command)?;
    if !result.succeeded {
        return Ok(Outcome::Failed(format!("{TESTS}\n{}", result.unprinted_output)));
    }
    let seconds = began.elapsed().as_secs_f64();
    Ok(Outcome::Passed(format!("try-on-aws.sh: {}, in {seconds:.0} s", result.output.trim())))
}
