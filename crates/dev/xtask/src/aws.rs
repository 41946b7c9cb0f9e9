//! The steps `aws-rollout` and `aws`. The first build of the AWS SDK takes minutes and 9 GB of
//! memory.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::{
    build::WITH_AWS,
    features, lints,
    shell::Shell,
    testing::{self, Runner, Suite, programs},
    verify::{Run, StepResult},
};

/// In this test, agents find each other by tags, and roll out behind a target group.
const ROLLOUT_TEST: &str = "rollout_behind_an_alb_fails_no_request";

/// Compiles the AWS clients in the background, during the step `extended`.
pub(crate) fn compile_ahead(shell: &Shell) {
    let mut command = shell.cargo(["build", "--locked", "-p", "aws", "-p", features::CRATE]);
    // The build has no binaries, because running tests may be using them.
    command.args(["--lib", "--features", WITH_AWS]);
    shell.build_ahead(&command);
}

/// Lints the code behind the AWS features, and plays one rollout against fakeaws.
pub(crate) fn check_rollout(shell: &Shell, run: &Run) -> Result<StepResult> {
    let linted = lints::with_aws(shell)?;
    if !linted.passed() {
        return Ok(linted);
    }
    let programs = programs::build(shell, build_agents_command(shell))?;
    let mut tests = programs::list(&programs);
    tests.retain(|test| test.name == ROLLOUT_TEST);
    ensure!(!tests.is_empty(), "tests/tests/aws has no test {ROLLOUT_TEST}");
    Runner::new(run).run(shell, tests)
}

/// Tests the AWS clients, and agents that use them, against fakeaws.
pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let mut clients =
        shell.cargo(["build", "--locked", "--tests", "-p", "aws", "-p", features::CRATE]);
    clients.args(["--lib", "--features", WITH_AWS]);
    let builds = vec![clients, build_agents_command(shell)];
    testing::check_suite(shell, &Runner::new(run), Suite::Aws, builds)
}

fn build_agents_command(shell: &Shell) -> Command {
    let mut command = shell.cargo(["build", "--locked", "--workspace", "--bins"]);
    command.args(["--test", "aws", "--features", WITH_AWS]);
    command
}
