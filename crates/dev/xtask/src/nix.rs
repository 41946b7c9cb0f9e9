//! `cargo xtask nix`: runs the tests that use real Nix. They need neither root nor a network, and
//! fail without Nix.

use std::process::ExitCode;

use anyhow::{Result, bail};

use crate::{
    setup,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

/// The test targets: `real` tests single crates, and `nix` tests whole agents.
const TESTS: [&str; 4] = ["--test", "real", "--test", "nix"];

pub(crate) fn nix(shell: &Shell) -> Result<ExitCode> {
    let missing =
        setup::missing(&["nix", "nix-store", "nix-build", "nix-daemon", "mix", "dialyzer"]);
    if !missing.is_empty() {
        bail!(
            "{} not on the path: `cargo xtask setup nix` installs what these tests need",
            missing.join(", ")
        );
    }
    Ok(check(shell, &Run::WHOLE)?.print())
}

/// Runs the tests as a step of `cargo verify`.
pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let mut build = shell.cargo(["build", "--locked", "--workspace", "--bins"]);
    build.args(TESTS);
    testing::check_suite(shell, &Runner::new(run), Suite::Nix, vec![build])
}
