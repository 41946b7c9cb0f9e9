//! Planted bugs in cluster formation. Each must produce two groups in the scenario of the same
//! name.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use super::{Detection, SWITCH};

/// The catalogue's name for the promise that two groups never form.
pub(super) const PROMISE: &str = "forming";

/// Explores all event orders: first without the bug, which must pass, then with it.
pub(super) fn run(binary: &Path, name: &str) -> Result<Option<Detection>> {
    if let Some(Detection { effort, .. }) = explore(binary, name, "")? {
        anyhow::bail!(
            "with no bug enabled, two groups form after {effort}; `cargo xtask sim --forming --only {name}` shows it"
        );
    }
    explore(binary, name, name)
}

fn explore(binary: &Path, scenario: &str, planted: &str) -> Result<Option<Detection>> {
    let mut command = Command::new(binary);
    command
        .args(["--forming", "--planted", "--only", scenario])
        .env(SWITCH, planted)
        .stdin(Stdio::null());
    let output = command.output().with_context(|| format!("run {}", binary.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let detection = parse_detection(&stdout);
    ensure!(
        output.status.success() != detection.is_some(),
        "{} with {planted} printed no valid result: {stdout}{}",
        binary.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(detection)
}

/// Reads `  two groups, after 9 events:`, and the events below it.
fn parse_detection(stdout: &str) -> Option<Detection> {
    let (_, rest) = stdout.split_once("  two groups, after ")?;
    let (effort, rest) = rest.split_once(":\n")?;
    let events = rest.lines().take_while(|line| line.starts_with(' '));
    let trace = events.map(|event| format!("\n{event}")).collect();
    Some(Detection { effort: effort.to_owned(), promise: PROMISE.to_owned(), seed: None, trace })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_simulator_output() {
        let stdout = "forming: a: 7 states\n  two groups, after 2 events:\n    1. one\n    2. other\nsim: forming: 7 states\n";
        let found = parse_detection(stdout).unwrap();
        assert_eq!(
            (found.effort.as_str(), found.trace.as_str()),
            ("2 events", "\n    1. one\n    2. other")
        );
        assert!(parse_detection("sim: forming: 9 states, never two groups, 0 s").is_none());
    }
}
