//! `check --connect`, first policies, override warnings and `DEPLOYINATOR_ROOT`.

use std::{fs, process::Stdio};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{AgentCommand, TestFleet, expect_exit, poll_until, run_ok, wait_for_output};
use tokio::process::Command;

/// Runs `deployinatord check --connect` on the first host.
async fn check_connectivity(fixture: &TestFleet) -> Result<(Option<i32>, String)> {
    let mut command = Command::new(fixture.agent_program());
    command.args(["check", "--connect", "--config"]).arg(&fixture.fleet.agents[0].config);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

#[tokio::test(flavor = "multi_thread")]
async fn check_connect_reports_failures_until_joined() -> Result<()> {
    let mut fixture = TestFleet::new(2).await?;
    let (code, output) = check_connectivity(&fixture).await?;
    assert_eq!(code, Some(69), "{output}");
    for line in ["ok: inventory: ", "failed: peers: 0 of 1 answer", "failed: cluster: connect to "]
    {
        assert!(output.contains(line), "{output}");
    }
    fixture.fleet.start_all()?;
    let passes =
        async || check_connectivity(&fixture).await.ok().filter(|(code, _)| *code == Some(0));
    let (_, output) = poll_until("all steps pass", passes).await?;
    assert!(
        output.contains("ok: peers: 1 of 1 answer\nok: cluster: this host has joined"),
        "{output}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn first_policy_applies_before_the_first_release() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("web.toml");
    fs::write(&file, "soak = '123ms'\nafter_canary = 'together'\n")?;
    let mut fixture =
        TestFleet::with_service_config(2, &format!("first_policy = {file:?}\n")).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "policy show --service web", "123ms").await?;
    fixture.serve(&Recipe::good("r1")).await?;
    assert!(
        !run_ok(&fixture, &[0], "policy show --service web").await?.contains("123ms"),
        "the push's policy should replace the first policy"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn agent_without_the_first_policy_refuses_the_first_push() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let line = format!("first_policy = {:?}\n", folder.path().join("missing.toml"));
    let mut fixture = TestFleet::with_service_config(2, &line).await?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace(&line, "")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;

    let push = format!("push {}", fixture.release(&Recipe::good("r1"))?);
    expect_exit(&fixture, &[], 0, &push, (5, "missing.toml")).await?;
    fixture.set_policy("").await?;
    run_ok(&fixture, &[0], &push).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn push_reports_overrides_and_sets_root_variable() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    fixture.set_policy("").await?;
    let prelude = r#"echo "$DEPLOYINATOR_ROOT" > tmp/root"#.to_owned();
    let release = fixture.release(&Recipe { prelude, ..Recipe::good("r2") })?;
    fs::write(
        format!("{release}/deployinator.toml"),
        "version = 1\n[service.web]\nprobe = { kind = 'http', path = '/up' }\nwritable = ['tmp']\n",
    )?;
    for flag in ["--dry-run", "--wait"] {
        let expected = (0, "h1 overrides the release's settings of web: probe");
        expect_exit(&fixture, &[], 0, &format!("push {release} {flag}"), expected).await?;
    }
    let current = fixture.fleet.agents[0].state.join("current/web").canonicalize()?;
    let root = fs::read_to_string(current.join("tmp/root")).context("missing service's file")?;
    assert_eq!(fs::canonicalize(root.trim_end())?, current);
    Ok(())
}
