//! `cargo xtask nix`: runs the tests that use real Nix. They need neither root nor a network, and
//! fail without Nix.

use std::{
    env,
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, bail};

use crate::{
    metadata::Metadata,
    setup,
    shell::Shell,
    testing::{
        self, Runner, Suite, Test,
        programs::{self, Program},
    },
    verify::{Run, StepResult, Tier},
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
    let programs = build(shell)?;
    let problems = testing::unbuilt_tests(shell.root(), Suite::Nix, &programs, &Tier::All)?;
    if !problems.is_empty() {
        return Ok(StepResult::from_problems(problems));
    }
    let mut tests = programs::list(&programs);
    tests.retain(|test| !needs_s3(test));
    let result = Runner::new(run).run(shell, tests)?;

    match (result, env::var_os("NIXPKGS")) {
        (StepResult::Passed { notes }, Some(tree)) => evaluate(shell, Path::new(&tree), notes),
        (result, _) => Ok(result),
    }
}

/// Builds the tests, and the programs that they start.
pub(crate) fn build(shell: &Shell) -> Result<Vec<Program>> {
    let mut command = shell.cargo(["build", "--locked", "--workspace", "--bins"]);
    command.args(TESTS);
    programs::build(shell, command)
}

/// Debian's stable Nix lacks `s3://`, so only the step `debian-testing` runs such a test.
pub(crate) fn needs_s3(test: &Test) -> bool {
    test.name.starts_with("s3::")
}

/// Evaluates the package, the example and the builder with a real nixpkgs, and adds their
/// derivations to `notes`.
fn evaluate(shell: &Shell, tree: &Path, mut notes: Vec<String>) -> Result<StepResult> {
    let tree = tree.canonicalize().with_context(|| format!("find NIXPKGS, {}", tree.display()))?;
    let store = Metadata::of_workspace(shell)?.target_directory.join("nixpkgs-store");
    let mut command = Command::new("nix-instantiate");
    command.arg(shell.root().join("nixos/tests/nixpkgs.nix")).arg("--store").arg(store);
    command.args(["--argstr", "nixpkgs"]).arg(tree);

    let result = shell.run(command)?;
    if !result.succeeded {
        return Ok(StepResult::Failed { report: result.unprinted_output });
    }
    let derivations = result.output.lines().filter(|line| line.starts_with("/nix/store/"));
    notes.extend(derivations.map(|path| format!("evaluated {path}")));
    Ok(StepResult::Passed { notes })
}
