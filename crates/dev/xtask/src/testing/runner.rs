//! Runs tests in parallel, each as a process with a time limit. A crash ends only its own test.

#[cfg(test)]
mod tests;

use std::{
    env,
    ffi::OsString,
    num::NonZeroUsize,
    process::{Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;

use super::{Group, failure, group::NEEDS_ALL_CORES, programs::Program};
use crate::{
    shell::Shell,
    verify::{Run, StepResult, Tier},
};

/// How many more tests than cores run at once. Cluster tests spend most of their time waiting.
const EXTRA_JOBS: usize = 2;
const TIME_LIMIT: Duration = Duration::from_secs(15 * 60);
/// If more tests than this miss a deadline, none is retried: a busy machine does not explain so
/// many.
const MAX_RETRIES: usize = 12;
const SLOWEST_SHOWN: usize = 10;
const OUTPUT_LINES_SHOWN: usize = 400;
/// The prefix of the line that a test prints when it skips itself.
const SKIPPED: &str = "skipped: ";
/// The exit code of `timeout` when the limit was reached.
const TIMED_OUT: i32 = 124;

/// One test of a program.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Test<'p> {
    pub(crate) program: &'p Program,
    pub(crate) name: &'p str,
}

impl Test<'_> {
    /// The program and the test: `tests/cluster rollout::one_host`.
    pub(crate) fn id(&self) -> String {
        format!("{} {}", self.program.name, self.name)
    }

    pub(super) fn group(&self) -> Group {
        Group::of(self.ignore_reason())
    }

    fn ignore_reason(&self) -> Option<&str> {
        self.program.ignored.get(self.name).map(String::as_str)
    }
}

/// One run of a test.
pub(crate) struct Attempt<'p> {
    pub(crate) test: Test<'p>,
    pub(crate) passed: bool,
    pub(crate) took: Duration,
    pub(crate) output: String,
}

impl Attempt<'_> {
    fn skipped(&self) -> Option<&str> {
        self.output.lines().find_map(|line| line.strip_prefix(SKIPPED))
    }

    fn report(&self) -> String {
        let lines: Vec<&str> = self.output.lines().collect();
        let tail = lines[lines.len().saturating_sub(OUTPUT_LINES_SHOWN)..].join("\n");
        format!("==== {} ====\n{tail}", self.test.id())
    }
}

/// How tests are run.
pub(crate) struct Runner {
    pub(crate) jobs: usize,
    pub(crate) time_limit: Duration,
    /// The command that each test runs under.
    pub(crate) wrapper: &'static [&'static str],
    pub(crate) environment: Vec<(&'static str, OsString)>,
    /// Whether a test that missed a deadline is run once more, alone.
    pub(crate) retries: bool,
    /// Whether a test may skip itself.
    pub(crate) allows_skips: bool,
    /// Whether the remaining tests are started after a failure.
    pub(crate) keep_going: bool,
    /// See [`Run::repeat`].
    pub(crate) repeat: Vec<String>,
    /// Called after each attempt.
    pub(crate) progress: fn(&Attempt),
}

impl Runner {
    pub(crate) fn new(run: &Run) -> Self {
        Self {
            jobs: thread::available_parallelism().map_or(1, NonZeroUsize::get) + EXTRA_JOBS,
            time_limit: TIME_LIMIT,
            wrapper: &[],
            environment: Vec::new(),
            retries: true,
            allows_skips: !matches!(run.tier, Tier::All) && env::var("CI").as_deref() != Ok("true"),
            keep_going: run.keep_going,
            repeat: run.repeat.to_vec(),
            progress: |_| (),
        }
    }

    /// Runs the tests in parallel, then those that need all cores, then the retries.
    pub(crate) fn run(&self, shell: &Shell, mut tests: Vec<Test>) -> Result<StepResult> {
        // If a failed test was renamed since, only a run of all tests is sure to include it.
        let all_exist = self.repeat.iter().all(|id| tests.iter().any(|test| test.id() == *id));
        if !self.repeat.is_empty() && all_exist {
            tests.retain(|test| self.repeat.contains(&test.id()));
        }
        let selected = tests.len();
        let (exclusive, parallel) =
            tests.into_iter().partition(|test| test.ignore_reason() == Some(NEEDS_ALL_CORES));
        let stop = AtomicBool::new(false);
        let mut attempts = self.run_batch(shell, parallel, self.jobs, &stop)?;
        attempts.extend(self.run_batch(shell, exclusive, 1, &stop)?);
        let mut notes = Vec::new();
        let retryable = attempts.iter().filter(|attempt| self.may_retry(attempt)).count();
        if retryable <= MAX_RETRIES && !stop.into_inner() {
            for attempt in attempts.iter_mut().filter(|attempt| self.may_retry(attempt)) {
                notes.push(format!(
                    "retried: {}: {}",
                    attempt.test.id(),
                    failure::summary(&attempt.output)
                ));
                *attempt = self.attempt(shell, attempt.test)?;
            }
        }
        Ok(summarise(attempts, selected, notes))
    }

    fn may_retry(&self, attempt: &Attempt) -> bool {
        self.retries && !attempt.passed && failure::is_missed_deadline(&attempt.output)
    }

    fn run_batch<'p>(
        &self,
        shell: &Shell,
        tests: Vec<Test<'p>>,
        jobs: usize,
        stop: &AtomicBool,
    ) -> Result<Vec<Attempt<'p>>> {
        let queue = Mutex::new(tests.into_iter());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        let work = || -> Result<Vec<Attempt<'p>>> {
            let mut attempts = Vec::new();
            while let Some(test) = next().filter(|_| !stop.load(Ordering::Relaxed)) {
                let attempt = self.attempt(shell, test)?;
                if !attempt.passed && !self.may_retry(&attempt) && !self.keep_going {
                    stop.store(true, Ordering::Relaxed);
                }
                attempts.push(attempt);
            }
            Ok(attempts)
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
            let mut attempts = Vec::new();
            for worker in workers {
                attempts.extend(worker.join().expect("worker panicked")?);
            }
            Ok(attempts)
        })
    }

    fn attempt<'p>(&self, shell: &Shell, test: Test<'p>) -> Result<Attempt<'p>> {
        let began = Instant::now();
        let (status, output) = crate::shell::run_to_file(self.command(test))?;
        let mut attempt = Attempt { test, passed: status.success(), took: began.elapsed(), output };
        let result = attempt.output.lines().rfind(|line| line.starts_with("test result: "));
        let failure_reason = if status.code() == Some(TIMED_OUT) {
            Some(format!("it was killed after {} s", self.time_limit.as_secs()))
        } else if attempt.passed && !result.is_some_and(|line| line.contains(" 1 passed;")) {
            Some("the test binary exited without running it".to_owned())
        } else if attempt.skipped().is_some() && !self.allows_skips {
            Some(
                "it skipped itself, and with --all or CI=true every selected test must run"
                    .to_owned(),
            )
        } else {
            None
        };
        if let Some(failure_reason) = failure_reason {
            attempt.passed = false;
            attempt.output.push_str(&format!("\nno retry: {failure_reason}\n"));
        }
        if shell.verbose() {
            let verdict = if attempt.passed { "ok" } else { "FAILED" };
            println!("{:.1} s {} … {verdict}", attempt.took.as_secs_f64(), test.id());
        }
        (self.progress)(&attempt);
        Ok(attempt)
    }

    fn command(&self, Test { program, name }: Test) -> Command {
        // In the foreground, so that Ctrl-C reaches the test.
        let mut command = Command::new("timeout");
        command.args(["--foreground", "--kill-after=10", &self.time_limit.as_secs().to_string()]);
        command.args(self.wrapper).arg(&program.executable);
        command.args(["--exact", name, "--include-ignored", "--nocapture", "--format", "terse"]);
        command
            .current_dir(&program.folder)
            .env("CARGO_MANIFEST_DIR", &program.folder)
            .stdin(Stdio::null());
        // The binaries are already built. If `CARGO` were set, each test would run Cargo to build
        // them again.
        command.env_remove("CARGO");
        // This machine's Nix and proxies must not change a result.
        for (name, _) in env::vars_os() {
            let upper = name.to_string_lossy().to_uppercase();
            if upper.starts_with("NIX_") || upper.ends_with("_PROXY") {
                command.env_remove(name);
            }
        }
        // Errors are frequent in polls, and capturing a backtrace for each is slow.
        command.env("NIX_CONF_DIR", "/nonexistent").env("RUST_LIB_BACKTRACE", "0");
        command.envs(self.environment.iter().cloned());
        command
    }
}

fn summarise(mut attempts: Vec<Attempt>, selected: usize, mut notes: Vec<String>) -> StepResult {
    let failures: Vec<&Attempt> = attempts.iter().filter(|attempt| !attempt.passed).collect();
    let skip =
        |attempt: &Attempt| Some(format!("{SKIPPED}{}: {}", attempt.test.id(), attempt.skipped()?));
    let skips: Vec<String> =
        attempts.iter().filter(|attempt| attempt.passed).filter_map(skip).collect();
    let failed = failures.len();
    let skipped = skips.len();
    let counts = format!(
        "tests: {} passed, {failed} failed, {skipped} skipped",
        attempts.len() - failed - skipped
    );
    if failed > 0 {
        let mut report: Vec<String> = failures.iter().map(|attempt| attempt.report()).collect();
        report.extend(notes);
        report.extend(failures.iter().map(|attempt| format!("failed: {}", attempt.test.id())));
        if attempts.len() < selected {
            report.push(format!(
                "{} tests were not started; --keep-going runs them",
                selected - attempts.len()
            ));
        }
        report.push(counts);
        let tests = failures.iter().map(|attempt| attempt.test.id()).collect();
        return StepResult::TestsFailed { report: report.join("\n"), tests };
    }
    notes.extend(skips);
    attempts.sort_by_key(|attempt| std::cmp::Reverse(attempt.took));
    let slowest = attempts.iter().take(SLOWEST_SHOWN).filter(|attempt| attempt.took.as_secs() > 0);
    notes
        .extend(slowest.map(|it| format!("slow: {:.1} s {}", it.took.as_secs_f64(), it.test.id())));
    notes.push(counts);
    StepResult::Passed { notes }
}
