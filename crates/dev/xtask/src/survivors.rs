//! `cargo xtask survivors`: runs cargo-mutants on `model`, and reports the mutants that its unit
//! tests miss.
//!
//! Unlike the planted bugs of `mutants`, which test the simulator, this mutates every operator and
//! needs a build for each. The `cargo verify` step therefore tests only a sample from the last
//! change.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::{metadata::Metadata, shell::Shell, verify::StepResult};

/// The version of cargo-mutants. It is installed in the target directory if it is missing.
const VERSION: &str = "27.1.0";
const SOURCES: &str = "crates/model/src";
/// A git pathspec that excludes the tests, so that a change to tests alone does not need
/// cargo-mutants.
const TESTS: &str = ":(exclude,glob)crates/model/src/**/tests/**";
/// The number of mutants that `cargo verify` tests.
const SAMPLE_SIZE: usize = 12;
/// The time limit for the tests of one mutant, in seconds.
const TIMEOUT: &str = "600";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Mutate the code that changed since this commit.
    #[arg(long, value_name = "REV", conflicts_with = "file")]
    since: Option<String>,
    /// Mutate only these files [default: all of `model`].
    #[arg(long, value_name = "GLOB")]
    file: Vec<String>,
    /// Resume the last run, skipping the mutants that it caught.
    #[arg(long)]
    iterate: bool,
    /// The number of parallel jobs.
    #[arg(long, value_name = "N", default_value_t = 1)]
    jobs: u8,
}

/// Runs cargo-mutants, and fails if a mutant survives.
pub(crate) fn survivors(shell: &Shell, options: &Options) -> Result<ExitCode> {
    let tool = CargoMutants::new(shell)?;
    let mut args = vec!["--jobs".to_owned(), options.jobs.to_string()];
    let single_job = options.jobs == 1;
    if let Some(since) = &options.since {
        args.extend(tool.diff_args(shell, since)?);
    }
    args.extend(options.file.iter().flat_map(|glob| ["--file".to_owned(), glob.clone()]));
    if options.iterate {
        args.push("--iterate".to_owned());
    }
    let status = tool.command(shell, &args, single_job).status().context("start cargo mutants")?;
    println!(
        "survivors: missed mutants are in {}",
        tool.output.join("mutants.out/missed.txt").display()
    );
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Tests a sample of the mutants in the last change. Passes with a note if there are none.
pub(crate) fn check(shell: &Shell) -> Result<StepResult> {
    let note = |note: String| Ok(StepResult::Passed { notes: vec![note] });
    let Some(since) = base_commit(shell)? else {
        return note("there is no commit before this one".to_owned());
    };
    if diff(shell, &since)?.trim().is_empty() {
        return note(format!("no line of {SOURCES} has changed since {since}"));
    }
    let tool = CargoMutants::new(shell)?;
    let mut args = tool.diff_args(shell, &since)?;
    let listed = shell.run(tool.command(
        shell,
        &[args.clone(), vec!["--list".to_owned()]].concat(),
        true,
    ))?;
    ensure!(listed.succeeded, "list mutants: {}", listed.unprinted_output);
    let mutants = listed.output.lines().filter(|line| line.starts_with(SOURCES)).count();
    if mutants == 0 {
        return note(format!("no mutants in the changes since {since}"));
    }
    args.extend(shard_args(mutants, &since));
    let result = shell.run(tool.command(shell, &args, true))?;
    if !result.succeeded {
        return Ok(StepResult::Failed { report: result.unprinted_output });
    }
    note(format!("tested up to {SAMPLE_SIZE} of {mutants} mutants since {since}: none survived"))
}

/// Selects a shard of at most [`SAMPLE_SIZE`] mutants. The shard varies with the commit.
fn shard_args(mutants: usize, since: &str) -> Vec<String> {
    let parts = mutants.div_ceil(SAMPLE_SIZE);
    let hash =
        since.bytes().fold(0_usize, |all, byte| all.wrapping_mul(31).wrapping_add(byte.into()));
    vec![
        "--sharding".into(),
        "round-robin".into(),
        "--shard".into(),
        format!("{}/{parts}", hash % parts),
    ]
}

/// The merge base with main, or the parent commit when on main.
fn base_commit(shell: &Shell) -> Result<Option<String>> {
    let query = |args: &[&str]| -> Result<Option<String>> {
        let result = shell.run(git(shell, args))?;
        Ok(result.succeeded.then(|| result.output.trim().to_owned()))
    };
    let head = query(&["rev-parse", "HEAD"])?;
    let merge_base = query(&["merge-base", "HEAD", "origin/main"])?
        .filter(|merge_base| Some(merge_base) != head.as_ref());
    match merge_base {
        Some(merge_base) => Ok(Some(merge_base)),
        None => query(&["rev-parse", "--verify", "--quiet", "HEAD~1"]),
    }
}

fn diff(shell: &Shell, since: &str) -> Result<String> {
    let result = shell.run(git(shell, &["diff", since, "--", SOURCES, TESTS]))?;
    ensure!(result.succeeded, "compare with {since}: {}", result.output);
    Ok(result.output)
}

fn git(shell: &Shell, args: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.args(args).current_dir(shell.root());
    command
}

/// An installation of cargo-mutants, and its output directory.
struct CargoMutants {
    program: PathBuf,
    output: PathBuf,
    /// Whether nextest is available. It stops at the first failed test.
    nextest: bool,
}

impl CargoMutants {
    /// Finds cargo-mutants, or builds it.
    fn new(shell: &Shell) -> Result<Self> {
        let output = Metadata::of_workspace(shell)?.target_directory.join("survivors");
        fs::create_dir_all(&output).with_context(|| format!("create {}", output.display()))?;
        let built = output.join("tools/bin/cargo-mutants");
        let program = if has_pinned_version(shell, Path::new("cargo-mutants")) {
            "cargo-mutants".into()
        } else {
            built
        };
        if !has_pinned_version(shell, &program) {
            let mut command = shell.cargo([
                "install",
                "cargo-mutants",
                "--locked",
                "--force",
                "--version",
                VERSION,
            ]);
            command.arg("--root").arg(output.join("tools"));
            let result = shell.run(command)?;
            ensure!(result.succeeded, "install cargo-mutants {VERSION}: {}", result.output);
        }
        let nextest =
            shell.run(shell.cargo(["nextest", "--version"])).is_ok_and(|result| result.succeeded);
        Ok(Self { program, output, nextest })
    }

    fn diff_args(&self, shell: &Shell, since: &str) -> Result<Vec<String>> {
        let path = self.output.join("change.diff");
        fs::write(&path, diff(shell, since)?)
            .with_context(|| format!("write {}", path.display()))?;
        Ok(vec!["--in-diff".to_owned(), path.display().to_string()])
    }

    /// Builds the cargo-mutants command. It skips the run on unmodified code, which other steps
    /// test. Parallel jobs each build in their own copy of the tree, while a single job reuses
    /// the dependencies from its last run.
    fn command(&self, shell: &Shell, args: &[String], single_job: bool) -> Command {
        let mut command = Command::new(&self.program);
        command.args([
            "mutants",
            "-p",
            "model",
            "--baseline",
            "skip",
            "--timeout",
            TIMEOUT,
            "--colors",
            "never",
        ]);
        command.args(["--cargo-test-arg", "--lib"]);
        if self.nextest {
            command.args(["--test-tool", "nextest"]);
        }
        command.arg("--output").arg(&self.output).args(args).current_dir(shell.root());
        if single_job {
            command.env("CARGO_TARGET_DIR", self.output.join("target"));
        } else {
            command.env_remove("CARGO_TARGET_DIR");
        }
        command
    }
}

fn has_pinned_version(shell: &Shell, program: &Path) -> bool {
    let mut command = Command::new(program);
    command.args(["mutants", "--version"]);
    shell.run(command).is_ok_and(|result| result.succeeded && result.output.contains(VERSION))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_change_is_sharded() {
        assert_eq!(shard_args(SAMPLE_SIZE, "abc").last().map(String::as_str), Some("0/1"));
        let parts: Vec<String> = ["a", "b", "c"]
            .iter()
            .filter_map(|since| shard_args(5 * SAMPLE_SIZE, since).pop())
            .collect();
        assert!(parts.iter().all(|part| part.ends_with("/5")), "{parts:?}");
        assert!(
            parts.windows(2).any(|pair| pair[0] != pair[1]),
            "the shard should vary: {parts:?}"
        );
    }
}
