//! The `aws` step. The first build of the AWS SDK takes minutes and 9 GB of memory.

use std::process::Command;

use anyhow::Result;

use crate::{
    build::WITH_AWS,
    features, lints,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

/// Compiles the clients in the background, during the step `extended`.
pub(crate) fn compile_ahead(shell: &Shell) {
    shell.build_ahead(&clients(shell));
}

/// Lints the code behind the AWS features. Then tests the clients against fakeaws, and agents with them.
pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let linted = lints::with_aws(shell)?;
    if !linted.passed() {
        return Ok(linted);
    }
    let mut agents = shell.cargo(["build", "--locked", "--workspace", "--bins"]);
    agents.args(["--test", "aws", "--features", WITH_AWS]);
    testing::check_suite(shell, &Runner::new(run), Suite::Aws, vec![clients(shell), agents])
}

/// Builds the tests of the crate `aws`, and no binary: running tests may be using those.
fn clients(shell: &Shell) -> Command {
    let mut command = shell.cargo(["build", "--locked", "--tests", "-p", "aws", "-p", features::CRATE]);
    command.args(["--features", WITH_AWS]);
    command
}
