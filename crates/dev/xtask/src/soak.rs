//! `cargo xtask soak`: runs the seeded cluster tests with many seeds, and stops at the first
//! failure.
//!
//! A scenario is a test in `faults/seeded.rs`, which reads its seed from the environment.

use std::{
    path::PathBuf,
    process::{Command, ExitCode, Stdio},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::{build, shell::Shell};

/// The test binary with the scenarios.
const CLUSTER: &str = "cluster";
/// The module path of the scenarios.
const SCENARIOS: &str = "faults::seeded::";
/// The environment variable for the seed.
const SEED: &str = "DEPLOYINATOR_SEED";
/// The number of output lines to show for a failure.
const TAIL_LINES: usize = 200;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of seeds per scenario.
    #[arg(long, value_name = "N", default_value_t = 200)]
    seeds: u64,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 1)]
    from: u64,
    /// Start no new scenario after this many minutes.
    #[arg(long, value_name = "M")]
    minutes: Option<u64>,
    /// Run only the scenarios whose name contains this; can be repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// The number of scenarios to run in parallel.
    #[arg(long, value_name = "J", default_value_t = 1)]
    jobs: usize,
}

/// Runs the selected scenarios, and prints each result.
pub(crate) fn soak(shell: &Shell, options: &Options) -> Result<ExitCode> {
    eprintln!("soak: building; the first time takes minutes");
    let Some(binary) = build(shell)? else { return Ok(ExitCode::FAILURE) };
    let names = scenarios(&binary)?;
    let names: Vec<String> =
        names.into_iter().filter(|name| is_selected(name, &options.only)).collect();
    ensure!(!names.is_empty(), "no scenario has {} in its name", options.only.join(" or "));
    let seeds = options.from..options.from.saturating_add(options.seeds);
    let rounds: Vec<(u64, &String)> =
        seeds.flat_map(|seed| names.iter().map(move |name| (seed, name))).collect();
    let began = Instant::now();
    let deadline = options.minutes.map(|minutes| began + Duration::from_secs(60 * minutes));
    let progress = run_rounds(shell, &binary, &rounds, deadline, options.jobs)?;
    let took = began.elapsed().as_secs();
    match progress.failed {
        None => {
            println!("soak: ok, {} of {} run in {took} s", progress.finished, rounds.len());
            Ok(ExitCode::SUCCESS)
        }
        Some(failure) => {
            println!(
                "{failure}\nsoak: FAILED after {} of {}, {took} s",
                progress.finished,
                rounds.len()
            );
            Ok(ExitCode::FAILURE)
        }
    }
}

fn is_selected(name: &str, only: &[String]) -> bool {
    only.is_empty() || only.iter().any(|part| name.contains(part.as_str()))
}

/// Builds the scenarios and the binaries that they start. Returns `None` if the build fails.
fn build(shell: &Shell) -> Result<Option<PathBuf>> {
    let command = shell.cargo(["build", "--quiet", "--locked", "--workspace", "--bins", "--tests"]);
    build::build_binary(shell, command, CLUSTER)
}

fn scenarios(binary: &PathBuf) -> Result<Vec<String>> {
    let output =
        Command::new(binary).args(["--list", "--format", "terse", "--include-ignored"]).output();
    let output = output.with_context(|| format!("start {}", binary.display()))?;
    let listed = String::from_utf8_lossy(&output.stdout);
    let tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
    Ok(tests.filter(|name| name.starts_with(SCENARIOS)).map(str::to_owned).collect())
}

#[derive(Default)]
struct Progress {
    started: usize,
    finished: usize,
    failed: Option<String>,
}

/// Runs the rounds in order on `jobs` threads, until one fails or the deadline passes.
fn run_rounds(
    shell: &Shell,
    binary: &PathBuf,
    rounds: &[(u64, &String)],
    deadline: Option<Instant>,
    jobs: usize,
) -> Result<Progress> {
    let progress = Mutex::new(Progress::default());
    let lock = || progress.lock().unwrap_or_else(PoisonError::into_inner);
    let next = || {
        let mut progress = lock();
        let late = deadline.is_some_and(|deadline| deadline <= Instant::now());
        let round = rounds.get(progress.started).filter(|_| progress.failed.is_none() && !late)?;
        progress.started += 1;
        Some(*round)
    };
    let worker = || -> Result<()> {
        while let Some((seed, name)) = next() {
            let began = Instant::now();
            let result = shell.run(round_command(shell, binary, seed, name))?;
            let mut progress = lock();
            progress.finished += 1;
            let verdict = if result.succeeded { "ok" } else { "FAILED" };
            let count = progress.finished;
            let total = rounds.len();
            let took = began.elapsed().as_secs_f32();
            println!("{count}/{total} seed {seed} {name}: {verdict} ({took:.1} s)");
            if !result.succeeded && progress.failed.is_none() {
                progress.failed = Some(failure(seed, name, &result.output));
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("worker panicked"))
    })?;
    Ok(progress.into_inner().unwrap_or_else(PoisonError::into_inner))
}

fn round_command(shell: &Shell, binary: &PathBuf, seed: u64, name: &str) -> Command {
    let mut command = Command::new(binary);
    command.args(["--exact", name, "--include-ignored", "--nocapture"]);
    command.env(SEED, seed.to_string()).env("RUST_BACKTRACE", "0").env_remove("CARGO");
    command.current_dir(shell.root()).stdin(Stdio::null());
    command
}

fn failure(seed: u64, name: &str, output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
    format!(
        "{tail}\n\nseed {seed} failed; to reproduce it:\n  cargo xtask soak --only {name} --from {seed} --seeds 1"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_includes_seed_and_repro_command() {
        let report = failure(17, "kills", "one\ntwo");
        assert!(report.starts_with("one\ntwo\n") && report.contains("seed 17 failed"), "{report}");
        assert!(report.ends_with("cargo xtask soak --only kills --from 17 --seeds 1"), "{report}");
        assert!(
            !failure(1, "kills", &"line\n".repeat(1000)).contains(&"line\n".repeat(TAIL_LINES + 1))
        );
    }

    #[test]
    fn scenarios_are_selected_by_substring() {
        let only = ["kills".to_owned(), "links".to_owned()];
        assert!(is_selected("links_come_and_go", &only) && !is_selected("freezes", &only));
        assert!(is_selected("freezes", &[]));
    }
}
