//! Runs the Rust tests: builds their programs, selects by [`Group`], and starts each test as a
//! process of its own.
//!
//! Guarantees: every test in the sources belongs to one [`Suite`], and fails that suite's step if
//! it was not built.
//!
//! Out of scope: nextest. It would be one more tool to install, and cannot retry by the cause of a
//! failure.

mod failure;
mod group;
pub(crate) mod programs;
mod promises;
mod runner;
mod sources;

use std::process::Command;

use anyhow::Result;

use self::programs::Program;
pub(crate) use self::{
    group::Group,
    runner::{Attempt, Runner, Test},
    sources::{Suite, unbuilt_tests},
};
use crate::{
    released,
    shell::Shell,
    verify::{Run, StepResult, Tier},
};

/// The step `test`: all that `cargo test --workspace` runs.
pub(crate) fn check_standard(shell: &Shell, run: &Run) -> Result<StepResult> {
    if !matches!(run.tier, Tier::Quick(_)) {
        let result =
            shell.compile(shell.cargo(["test", "--quiet", "--locked", "--workspace", "--doc"]))?;
        if !result.succeeded {
            return Ok(result.into());
        }
    }
    check(shell, run, Group::Standard)
}

/// Runs one group of the tests that `cargo test` compiles.
pub(crate) fn check(shell: &Shell, run: &Run, group: Group) -> Result<StepResult> {
    match group {
        Group::LastRelease => released::build(shell, released::LAST)?,
        Group::OlderRelease => released::build(shell, released::OLDER)?,
        _ => {}
    }
    let programs = programs::build(shell, programs::build_command(shell, run.tier))?;
    let mut tests = programs::list(&programs);
    let mut problems = unbuilt_tests(shell.root(), Suite::Default, &programs, run.tier)?;
    match run.tier {
        Tier::Quick(changes) => tests.retain(|test| changes.selects(test)),
        _ => problems.extend(promises::check(shell.root(), &tests)?),
    }
    if !problems.is_empty() {
        return Ok(StepResult::from_problems(problems));
    }
    tests.retain(|test| test.group() == group);
    if let (Tier::Landing(share, changes), Group::Extended) = (run.tier, group) {
        let numbered = tests.into_iter().enumerate();
        let selected = numbered.filter(|(index, test)| share.has(*index) || changes.selects(test));
        tests = selected.map(|(_, test)| test).collect();
    }
    let run_tests = || Runner::new(run).run(shell, tests);
    // Only this group runs long enough for a background build to finish meanwhile.
    if group == Group::Extended { shell.with_scheduled_build(run_tests) } else { run_tests() }
}

/// Runs all tests of a suite that needs more than Rust. The builds may include the programs of
/// other suites.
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
    let problems = unbuilt_tests(shell.root(), suite, &programs, &Tier::All)?;
    if !problems.is_empty() {
        return Ok(StepResult::from_problems(problems));
    }
    runner.run(shell, programs::list(&programs))
}
