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

/// Compiles the AWS clients in the background, during the step `extended`.
pub(crate) fn compile_ahead(shell: &Shell) {
    shell.build_ahead(&build_clients_command(shell));
}

/// Lints the code behind the AWS features. Then tests the AWS clients, and agents that use them,
/// against fakeaws.
pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let linted = lints::with_aws(shell)?;
    if !linted.passed() {
        return Ok(linted);
    }
    let mut agents = shell.cargo(["build", "--locked", "--workspace", "--bins"]);
    agents.args(["--test", "aws", "--features", WITH_AWS]);
    testing::check_suite(
        shell,
        &Runner::new(run),
        Suite::Aws,
        vec![build_clients_command(shell), agents],
    )
}

/// Builds the tests of the crate `aws`. It builds no binaries, because running tests may be using
/// them.
fn build_clients_command(shell: &Shell) -> Command {
    let mut command =
        shell.cargo(["build", "--locked", "--tests", "-p", "aws", "-p", features::CRATE]);
    command.args(["--lib", "--features", WITH_AWS]);
    command
}
