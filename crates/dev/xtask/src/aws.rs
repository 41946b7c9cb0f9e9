//! The step `aws`. It compiles the clients of AWS: minutes and 9 GB of memory, once.

use std::process::Command;

use anyhow::Result;

use crate::{
    build::WITH_AWS,
    features,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

/// Compiles the clients in the background, during the step `test`.
pub(crate) fn compile_ahead(shell: &Shell) {
    shell.build_ahead(&clients(shell));
}

/// Tests the clients against fakeaws, and agents with them.
pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let mut agents = shell.strict_cargo(["build", "--locked", "--workspace", "--bins"]);
    agents.args(["--test", "aws", "--features", WITH_AWS]);
    testing::check_suite(shell, &Runner::new(run.keep_going), Suite::Aws, vec![clients(shell), agents])
}

/// Builds the tests of the crate `aws`, and no binary: running tests may be using those.
fn clients(shell: &Shell) -> Command {
    let mut command =
        shell.strict_cargo(["build", "--locked", "--tests", "-p", "aws", "-p", features::CRATE]);
    command.args(["--features", WITH_AWS]);
    command
}
