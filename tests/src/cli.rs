//! Runs the CLI against a test fleet.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::time::timeout;

use crate::{
    fixture::{TestFleet, WAIT_TIMEOUT, poll_until},
    visitors::LastCommand,
};

/// Runs `deployinator ARGUMENTS` against the agents of `hosts`. Returns the exit code, and stdout
/// followed by stderr.
pub async fn run_cli(
    fixture: &TestFleet,
    hosts: &[usize],
    arguments: &str,
) -> Result<(i32, String)> {
    run_cli_with(fixture, &[], hosts, arguments).await
}

/// Like [`run_cli`], with extra environment variables, such as the caller's credentials. The
/// future does not borrow the fleet, so a test can inject faults while the command runs.
pub fn run_cli_with(
    fixture: &TestFleet,
    environment: &[(String, String)],
    hosts: &[usize],
    arguments: &str,
) -> impl Future<Output = Result<(i32, String)>> + use<> {
    let mut command = fixture.fleet.cli();
    demo::cloud::clear_aws_env(&mut command);
    let mut command = tokio::process::Command::from(command);
    command.env("XDG_CONFIG_HOME", fixture.dir()).envs(environment.iter().cloned());
    let agents: Vec<String> =
        hosts.iter().map(|number| fixture.fleet.agents[*number].address.to_string()).collect();
    command.env("DEPLOYINATOR_AGENTS", agents.join(",")).env("USER", "ann");
    command.args(arguments.split(' ')).stdin(Stdio::null()).kill_on_drop(true);
    run_to_end(command, arguments.to_owned(), fixture.last_command.clone())
}

async fn run_to_end(
    mut command: tokio::process::Command,
    arguments: String,
    last_command: LastCommand,
) -> Result<(i32, String)> {
    let output = timeout(WAIT_TIMEOUT * 2, command.output()).await;
    let output = output.with_context(|| format!("waited until `{arguments}` exited"))??;
    let text = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    let code = output.status.code().context("missing exit code")?;
    last_command.record(&arguments, code);
    if let Some(printed) = printed_exit_code(&output.stdout) {
        ensure!(
            printed == i64::from(code),
            "`{arguments}` exited with {code}, but printed: {text}"
        );
    }
    Ok((code, text))
}

/// The exit code in the last line of JSON, if that line is the command's result.
fn printed_exit_code(stdout: &[u8]) -> Option<i64> {
    let last_line = str::from_utf8(stdout).ok()?.lines().last()?;
    let json: serde_json::Value = serde_json::from_str(last_line).ok()?;
    json.get("item").or(json.get("error"))?;
    json["exit_code"].as_i64()
}

/// Like [`run_cli`], but requires exit code 0.
pub async fn run_ok(fixture: &TestFleet, hosts: &[usize], arguments: &str) -> Result<String> {
    let (code, text) = run_cli(fixture, hosts, arguments).await?;
    ensure!(code == 0, "`{arguments}` exited with {code}: {text}");
    Ok(text)
}

/// Like [`run_cli_with`] at one agent, but requires this exit code and this text in the output.
pub async fn expect_exit(
    fixture: &TestFleet,
    environment: &[(String, String)],
    host: usize,
    arguments: &str,
    (code, expected): (i32, &str),
) -> Result<String> {
    let (actual, output) = run_cli_with(fixture, environment, &[host], arguments).await?;
    ensure!(
        actual == code && output.contains(expected),
        "`{arguments}` exited with {actual}, expected {code} and {expected:?}: {output}"
    );
    Ok(output)
}

/// Repeats a command at the first agent until its output contains `needle`.
pub async fn wait_for_output(fixture: &TestFleet, arguments: &str, needle: &str) -> Result<String> {
    let output = async || run_cli(fixture, &[0], arguments).await.ok().map(|(_, output)| output);
    poll_until(&format!("`{arguments}` says {needle:?}"), async || {
        output().await.filter(|output| output.contains(needle))
    })
    .await
}
