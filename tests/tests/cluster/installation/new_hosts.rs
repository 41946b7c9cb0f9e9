//! `check --connect`, first policies, override warnings and `DEPLOYINATOR_ROOT`.

use std::{fs, process::Stdio};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{Stage, done, ends_with, says, within};
use tokio::process::Command;

/// Runs `deployinatord check --connect` on the first host.
async fn check_connectivity(stage: &Stage) -> Result<(Option<i32>, String)> {
    let mut command = Command::new(stage.agent_program());
    command.args(["check", "--connect", "--config"]).arg(&stage.fleet.agents[0].config);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

#[tokio::test(flavor = "multi_thread")]
async fn check_connect_names_the_failing_steps_until_the_host_has_joined() -> Result<()> {
    let mut stage = Stage::set(2).await?;
    let (code, output) = check_connectivity(&stage).await?;
    assert_eq!(code, Some(69), "{output}");
    for line in ["ok: inventory: ", "failed: peers: 0 of 1 answer", "failed: cluster: connect to "] {
        assert!(output.contains(line), "{output}");
    }
    stage.fleet.start_all()?;
    let passes = async || check_connectivity(&stage).await.ok().filter(|(code, _)| *code == Some(0));
    let (_, output) = within("all steps pass", passes).await?;
    assert!(output.contains("ok: peers: 1 of 1 answer\nok: cluster: this host has joined"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_policy_applies_before_the_first_release() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("web.toml");
    fs::write(&file, "soak = '123ms'\nafter_canary = 'together'\n")?;
    let mut stage = Stage::set_with(2, &format!("first_policy = {file:?}\n")).await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    says(&stage, "policy show --service web", "123ms").await?;
    stage.serve(&Recipe::good("r1")).await?;
    assert!(
        !done(&stage, &[0], "policy show --service web").await?.contains("123ms"),
        "the push has its own"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_names_overrides_and_its_service_learns_its_root() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    stage.set_policy("").await?;
    let first = r#"echo "$DEPLOYINATOR_ROOT" > tmp/root"#.to_owned();
    let release = stage.release(&Recipe { first, ..Recipe::good("r2") })?;
    fs::write(
        format!("{release}/deployinator.toml"),
        "version = 1\n[service.web]\nprobe = { kind = 'http', path = '/up' }\nwritable = ['tmp']\n",
    )?;
    for flag in ["--dry-run", "--wait"] {
        let expected = (0, "h1 overrides the release's settings of web: probe");
        ends_with(&stage, &[], 0, &format!("push {release} {flag}"), expected).await?;
    }
    let current = stage.fleet.agents[0].state.join("current/web").canonicalize()?;
    let root = fs::read_to_string(current.join("tmp/root")).context("the service's file")?;
    assert_eq!(fs::canonicalize(root.trim_end())?, current);
    Ok(())
}
