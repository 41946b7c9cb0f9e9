//! Classifies test failures for the runner of `cargo verify`, which retries only missed deadlines.
//!
//! The runner reads the test's output: see `crates/dev/xtask/src/testing/failure.rs`.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use anyhow::anyhow;

/// The error for a wait that timed out before `condition` was met.
pub fn missed_deadline(condition: impl Display) -> anyhow::Error {
    anyhow!("deadline has elapsed").context(condition.to_string())
}

/// Prints a marker that stops the runner from retrying this test. Use it for a real failure that
/// the test has not asserted yet: if the test then times out, a retry would hide that failure.
pub fn forbid_retry(why: impl Display) {
    eprintln!("no retry: {why}");
}

/// The panics in an agent's log, and in the logs of the keepers below its state directory.
#[must_use]
pub fn panics(agent_log: &Path, state: &Path) -> Vec<String> {
    let mut logs = vec![agent_log.to_owned()];
    keeper_logs(&state.join("services"), &mut logs);
    let in_log = |log: &PathBuf| {
        let text = String::from_utf8_lossy(&fs::read(log).ok()?).into_owned();
        let lines: Vec<&str> = text.lines().skip_while(|line| !is_panic(line)).take(3).collect();
        (!lines.is_empty()).then(|| format!("{}: {}", log.display(), lines.join("\n")))
    };
    logs.iter().filter_map(in_log).collect()
}

/// Whether a line of output starts the report of a panic.
#[must_use]
pub fn is_panic(line: &str) -> bool {
    line.contains("thread '") && line.contains(" panicked at ")
}

fn keeper_logs(dir: &Path, logs: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => keeper_logs(&entry.path(), logs),
            _ if entry.file_name() == "keeper.log" => logs.push(entry.path()),
            _ => (),
        }
    }
}
