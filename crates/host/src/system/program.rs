//! Runs a check that is part of a new system.

use std::{ffi::OsStr, path::Path, process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_PROBLEM_CHARS: usize = 1000;

/// Returns the program's standard output, or a refusal that begins with `name`.
pub(super) async fn run(
    name: &str,
    program: &Path,
    arguments: &[&OsStr],
) -> Result<Vec<u8>, String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output =
        timeout(CHECK_TIMEOUT, command.output()).await.map_err(|_| format!("{name} timed out"))?;
    let output =
        output.map_err(|error| format!("{name} cannot be run: {}: {error}", program.display()))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    let problems: String = model::output::redact(text.trim())
        .replace('\n', "; ")
        .chars()
        .take(MAX_PROBLEM_CHARS)
        .collect();
    Err(format!("{name} fails ({}): {problems}", output.status))
}
