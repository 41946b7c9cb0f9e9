//! Runs the current CLI, which finds the agents and its certificate through the recording's saved
//! fleet.

use std::{
    env,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{TestFleet, WAIT_TIMEOUT};
use tokio::time::timeout;

use super::{NO_AWS, STAND_INS};

pub(super) fn command(fixture: &TestFleet) -> Command {
    let programs = fixture.agent_program().with_file_name("");
    let path =
        format!("{STAND_INS}:{}:{}", programs.display(), env::var("PATH").unwrap_or_default());
    let mut cli = Command::new(programs.join("deployinator"));
    cli.env_clear().envs(NO_AWS).env("PATH", path).env("USER", "ann");
    cli.env("XDG_CONFIG_HOME", fixture.dir().join("config"))
        .current_dir(fixture.dir())
        .stdin(Stdio::null());
    cli
}

/// Checks the exit code, and that either stream contains the expected text. Returns standard
/// output.
pub(super) async fn expect(
    fixture: &TestFleet,
    arguments: &str,
    expected: (i32, &str),
) -> Result<String> {
    expect_with(command(fixture), arguments, expected).await
}

/// Like [`expect`], with a [`command`] that the caller has adjusted.
pub(super) async fn expect_with(
    cli: Command,
    arguments: &str,
    (code, text): (i32, &str),
) -> Result<String> {
    let mut cli = tokio::process::Command::from(cli);
    cli.args(arguments.split(' ')).kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT, cli.output())
        .await
        .with_context(|| format!("waited for `{arguments}`"))??;
    let out = String::from_utf8(output.stdout)?;
    let err = String::from_utf8(output.stderr)?;
    ensure!(
        output.status.code() == Some(code) && (out.contains(text) || err.contains(text)),
        "`{arguments}`: expected {code} and {text:?}, got {}: {out}{err}",
        output.status
    );
    Ok(out)
}

pub(super) async fn run(fixture: &TestFleet, arguments: &str) -> Result<String> {
    expect(fixture, arguments, (0, "")).await
}

pub(super) async fn json(fixture: &TestFleet, arguments: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run(fixture, &format!("{arguments} --output json")).await?)?)
}

/// Checks that the first `setup` after an upgrade only imports the hosts' files.
pub(super) async fn import(fixture: &TestFleet, hosts: &str, expected: &str) -> Result<()> {
    let output = expect(fixture, &format!("setup {hosts}"), (0, expected)).await?;
    for change in [": writing ", ": removing ", "configuring Caddy"] {
        ensure!(!output.contains(change), "{output}");
    }
    std::fs::write(fixture.dir().join("fleet.toml"), run(fixture, "setup --export").await?)?;
    expect(fixture, "setup --file fleet.toml", (0, "already matches")).await.map(drop)
}
