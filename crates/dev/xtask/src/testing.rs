//! Runs the Rust tests: builds their programs, selects by tier, and starts each test as a process of its own.
//!
//! Promise: every test in the sources belongs to one [`Suite`], and fails that suite's step if it was not built.
//! Absent on purpose: nextest. It would be one more tool to install, and cannot retry by the cause of a failure.

mod failure;
pub(crate) mod programs;
mod runner;
mod sources;
mod tiers;

use std::process::Command;

use anyhow::Result;

use self::{programs::Program, tiers::Tiers};
pub(crate) use self::{
    runner::{Attempt, Runner, Test},
    sources::{Suite, not_built},
};
use crate::{
    released,
    shell::Shell,
    verify::{Run, StepResult, Tier},
};

/// The step `test`: the tests that need only Rust, as far as the tier has them.
pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let mut programs = programs::build(shell, programs::build_command(shell, &run.tier))?;
    programs.retain(|program| Suite::of_program(&program.name) == Suite::Default);
    let tests = programs::list(&programs);
    let tiers = Tiers::read(shell.root())?;
    let mut problems = not_built(shell.root(), Suite::Default, &programs, &run.tier)?;
    if !matches!(run.tier, Tier::Quick(_)) {
        problems.extend(tiers.check(shell.root(), &tests)?);
    }
    if !problems.is_empty() {
        return Ok(StepResult::from_problems(problems));
    }
    let selection = tiers.select(tests, &run.tier);
    if selection.tests.iter().any(|test| test.program.name == programs::CLUSTER) {
        released::build(shell, released::needed_by(&run.tier))?;
    }
    let (alone, together) = selection.tests.into_iter().partition(|test| tiers.runs_alone(test));
    let result = shell.testing(|| Runner::new(run.keep_going).run(shell, together, alone))?;
    Ok(result.with_notes(selection.left_out))
}

/// Runs all tests of a suite that needs more than Rust. The builds may include the programs of other suites.
pub(crate) fn check_suite(
    shell: &Shell,
    runner: &Runner,
    suite: Suite,
    builds: Vec<Command>,
) -> Result<StepResult> {
    let mut programs: Vec<Program> = Vec::new();
    for build in builds {
        programs.extend(programs::build(shell, build)?);
    }
    let problems = not_built(shell.root(), suite, &programs, &Tier::All)?;
    if !problems.is_empty() {
        return Ok(StepResult::from_problems(problems));
    }
    runner.run(shell, programs::list(&programs), Vec::new())
}
