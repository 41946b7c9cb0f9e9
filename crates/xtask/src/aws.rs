//! The checks of `cargo verify --all` that compile the clients of AWS: minutes and 9 GB of memory, once.

use anyhow::Result;

use crate::{build::WITH_AWS, programs, shell::Shell, verify::StepResult};

/// The tests: of the clients against fakeaws, and of agents with them.
const TESTS: [&str; 6] = ["--test", "sdk", "--test", "aws", "--test", "tls"];

/// Compiles the clients while earlier tests wait. No binary is built, as those tests start the ones that are there.
pub(crate) fn prepare(shell: &Shell) {
    shell.build_ahead(&shell.strict_cargo([
        "build",
        "--locked",
        "--workspace",
        "--test",
        "sdk",
        "--features",
        WITH_AWS,
    ]));
}

/// All tests pass, and nothing that is compiled only with them has a warning, the lab included.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    // Our binaries first, which the tests start; with the lab, so that it finds all of this built.
    let mut build =
        shell.strict_cargo(["build", "--quiet", "--locked", "--workspace", "--bins", "--test", "lab"]);
    build.args(TESTS).args(["--features", WITH_AWS]);
    programs::check(shell, build, |_| ())
}
