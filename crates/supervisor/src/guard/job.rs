//! Runs `switch-to-configuration` or `bin/apply` in a transient unit, so that it can be killed with
//! its children if it hangs.
//!
//! `systemd-run --wait` is not used, because it fails when the program restarts D-Bus. Instead, the
//! unit stays loaded until the guard has read the result.

use std::{
    fs::{DirBuilder, File},
    io::{self, Read as _, Seek as _, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use model::system::trial::{Blame, Fault};
use rustix::fs::{Access, access};

use super::{
    POLL_INTERVAL, cannot, files, log, log_failure, now,
    tools::{Properties, Tools},
};
use crate::processes;

/// This directory is on tmpfs, so it stays writable when the disk is full.
const RUNTIME_DIR: &str = "/run/deployinator-guard";
const UNIT_PREFIX: &str = "deployinator-switch-";
const PROPERTIES: [&str; 5] = [
    "DefaultDependencies=no",
    "IgnoreOnIsolate=yes",
    "RemainAfterExit=yes",
    "TimeoutStopSec=5",
    "Environment=HOME=/root",
];
/// The amount of output to keep for diagnosing a failure.
const BUFFER_BYTES: usize = 4 << 20;
/// The amount of output to include in a [`Fault`].
const TAIL_BYTES: usize = 4096;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Exit {
    Code(i32),
    Signal(i32),
    TimedOut(Duration),
    NotStarted(String),
}

pub(super) struct JobResult {
    pub(super) exit: Exit,
    pub(super) output: String,
}

impl JobResult {
    /// Describes the exit of the program `name` as a failure.
    pub(super) fn failure(&self, name: &str) -> Fault {
        let reason = match &self.exit {
            Exit::Code(code) => format!("{name} failed with exit code {code}"),
            Exit::Signal(signal) => format!("{name} was killed by signal {signal}"),
            Exit::TimedOut(limit) => {
                format!("{name} did not finish within {} s", limit.as_secs_f64())
            }
            Exit::NotStarted(reason) => format!("{name} cannot be run: {reason}"),
        };
        Fault { blame: Blame::Release, reason, output: tail(&self.output) }
    }
}

/// The end of `output`, for a [`Fault`].
pub(super) fn tail(output: &str) -> String {
    output[output.ceil_char_boundary(output.len().saturating_sub(TAIL_BYTES))..].to_owned()
}

pub(super) struct Job<'a> {
    pub(super) program: &'a Path,
    pub(super) arguments: &'a [&'a str],
    /// More options for `systemd-run`.
    pub(super) options: &'a [&'a str],
    pub(super) limit: Duration,
}

impl Job<'_> {
    pub(super) fn run(&self, tools: &Tools) -> io::Result<JobResult> {
        stop_all(tools)?;
        if let Err(error) = access(self.program, Access::EXEC_OK) {
            return Ok(JobResult {
                exit: Exit::NotStarted(error.to_string()),
                output: String::new(),
            });
        }
        let path = runtime_file("output")?;
        files::remove(&path)?;
        let mut output = Output {
            file: File::create_new(&path).map_err(cannot("create", &path))?,
            buffer: Vec::new(),
        };
        // Use a unique name, because an unkillable process keeps the previous unit loaded.
        let unit = format!("{UNIT_PREFIX}{}.service", now().0);
        let exit =
            self.start(tools, &unit, &path).and_then(|()| self.wait(tools, &unit, &mut output));
        log_failure(stop_all(tools));
        while output.forward().is_ok_and(|bytes| bytes == BUFFER_BYTES) {}
        log_failure(files::remove(&path));
        Ok(JobResult { exit: exit?, output: String::from_utf8_lossy(&output.buffer).into_owned() })
    }

    fn start(&self, tools: &Tools, unit: &str, output: &Path) -> io::Result<()> {
        let program = self.program.to_string_lossy();
        log(format_args!("running {program} {} as {unit}", self.arguments.join(" ")));
        let limit = format!("RuntimeMaxSec={}ms", self.limit.as_millis());
        let output = format!("StandardOutput=append:{}", output.display());
        let properties =
            PROPERTIES.into_iter().chain([limit.as_str(), &output, "StandardError=inherit"]);
        let mut arguments = vec!["--quiet", "--no-block", "--unit", unit];
        arguments.extend(properties.flat_map(|property| ["--property", property]));
        arguments.extend([self.options, &["--", &program], self.arguments].concat());
        tools.run("systemd-run", &arguments).map(drop)
    }

    fn wait(&self, tools: &Tools, unit: &str, output: &mut Output) -> io::Result<Exit> {
        let started = Instant::now();
        let mut pid = None;
        loop {
            output.forward()?;
            let is_overdue = self.limit <= started.elapsed();
            // Check the pid first, which is much cheaper than querying systemd.
            if !pid.is_some_and(is_alive)
                && let Some(state) = log_failure(
                    tools.show(unit, "LoadState,MainPID,Result,ExecMainCode,ExecMainStatus"),
                )
            {
                if state.get("LoadState") == "not-found" {
                    return Err(io::Error::other(format!("{unit} was stopped by another program")));
                }
                if let Some(exit) = exit_of(&state, self.limit) {
                    return Ok(exit);
                }
                pid = state.main_pid();
            }
            if is_overdue {
                return Ok(Exit::TimedOut(self.limit));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// `ExecMainCode` is the `si_code` of `waitid`, or 0 before the exit.
fn exit_of(state: &Properties, limit: Duration) -> Option<Exit> {
    let status = state.get("ExecMainStatus").parse().ok()?;
    match (state.get("Result"), state.get("ExecMainCode")) {
        ("timeout", _) => Some(Exit::TimedOut(limit)),
        (_, "1") => Some(Exit::Code(status)),
        (_, "2" | "3") => Some(Exit::Signal(status)),
        ("success", _) => None,
        (result, _) => {
            Some(Exit::NotStarted(format!("its unit failed with the result `{result}`")))
        }
    }
}

pub(super) fn is_alive(pid: u32) -> bool {
    !matches!(processes::stat(pid), Ok(None))
}

/// Stops all jobs, including any that a killed guard left running.
fn stop_all(tools: &Tools) -> io::Result<()> {
    tools.remove_units(&format!("{UNIT_PREFIX}*.service"))
}

/// The path of a file that lasts until the next boot.
pub(super) fn runtime_file(name: &str) -> io::Result<PathBuf> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(RUNTIME_DIR)
        .map_err(cannot("create", RUNTIME_DIR))?;
    Ok(Path::new(RUNTIME_DIR).join(name))
}

/// A job writes to a file, because a pipe would break if the guard were killed.
struct Output {
    file: File,
    buffer: Vec<u8>,
}

impl Output {
    /// Copies new output to the guard's journal, and returns its size.
    fn forward(&mut self) -> io::Result<usize> {
        // A script's `> /dev/stderr` truncates the file.
        if self.file.metadata()?.len() < self.file.stream_position()? {
            self.file.rewind()?;
        }
        let bytes = (&self.file).take(BUFFER_BYTES as u64).read_to_end(&mut self.buffer)?;
        let _ = io::stderr().write_all(&self.buffer[self.buffer.len() - bytes..]);
        self.buffer.drain(..self.buffer.len().saturating_sub(BUFFER_BYTES));
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_success_may_mean_running_or_killed() {
        let exit = |result: &str, code: u8, status: u8| {
            let text = format!("Result={result}\nExecMainCode={code}\nExecMainStatus={status}");
            exit_of(&Properties::parse(&text), Duration::ZERO)
        };
        assert_eq!(exit("success", 0, 0), None);
        assert_eq!(exit("success", 1, 0), Some(Exit::Code(0)));
        assert_eq!(exit("success", 2, 15), Some(Exit::Signal(15)));
        assert_eq!(exit("exit-code", 1, 4), Some(Exit::Code(4)));
        assert_eq!(exit("timeout", 1, 0), Some(Exit::TimedOut(Duration::ZERO)));
    }

    #[test]
    fn failure_output_is_truncated_at_char_boundary() {
        let finished = JobResult { exit: Exit::Code(1), output: "€".repeat(TAIL_BYTES) + "end" };
        let output = finished.failure("bin/apply").output;
        assert!(output.len() <= TAIL_BYTES && output.ends_with("€end"));
    }
}
