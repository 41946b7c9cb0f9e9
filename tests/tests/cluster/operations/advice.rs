//! Runs the commands that the CLI suggests, in the state in which it suggests them.

use std::{fs, process::Stdio};

use anyhow::{Context, Result, ensure};
use api::v1::{self, Outcome};
use demo::releases::Recipe;
use tests::{TestFleet, WAIT_TIMEOUT, hold, policy, poll_until, web};
use tokio::time::timeout;

#[derive(Debug)]
struct CliResult {
    code: i32,
    /// Standard output, followed by standard error.
    text: String,
}

async fn run(fixture: &TestFleet, arguments: &str) -> Result<CliResult> {
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    command.args(arguments.split(' ')).env("USER", "ann").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT * 2, command.output()).await;
    let output = output.with_context(|| format!("waited until `{arguments}` exited"))??;
    let code = output
        .status
        .code()
        .with_context(|| format!("`{arguments}` exited with {}", output.status))?;
    let text = [output.stdout, output.stderr].concat();
    Ok(CliResult { code, text: String::from_utf8_lossy(&text).into_owned() })
}

/// Extracts the suggested command that contains `needle`, fills in placeholders, and adds `--yes`
/// if needed.
fn suggested_command(text: &str, needle: &str) -> Result<String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut commands = text
        .split('`')
        .skip(1)
        .step_by(2)
        .filter_map(|suggestion| suggestion.strip_prefix("deployinator "));
    let suggestion = commands
        .find(|suggestion| suggestion.contains(needle))
        .with_context(|| format!("no `{needle}` in {text}"))?;
    let suggestion =
        suggestion.replace("WHY", "tested").replace("succeeded|failed|retry", "succeeded");
    let needs_confirmation = ["locks break", "hosts remove", "migration resolve", "quarantine"];
    Ok(if needs_confirmation.iter().any(|verb| suggestion.starts_with(verb)) {
        format!("{suggestion} --yes")
    } else {
        suggestion
    })
}

/// Runs a suggested command and returns its output.
async fn follow_advice(fixture: &TestFleet, text: &str, needle: &str) -> Result<String> {
    let command = suggested_command(text, needle)?;
    let result = run(fixture, &command).await?;
    ensure!(result.code == 0, "the suggested `{command}` exited with {result:#?}");
    Ok(result.text)
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_breaks_a_dead_hosts_migration_lock() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { migrate_ms: 60_000, ..Recipe::good("release-2") })?;
    let long = v1::Policy { migrate_deadline_ms: Some(120_000), ..policy() };
    let push = fixture.push(&source, long).await?;
    poll_until("the migration runs", async || {
        (fixture.migration_count("release-2") == 1).then_some(())
    })
    .await?;
    let locked =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.migration_lock.is_some());
    let status =
        fixture.fleet.wait_for("a host has the migration lock", WAIT_TIMEOUT, locked).await?;
    let holder =
        web(&status).and_then(|web| web.migration_lock.clone()).context("missing lock")?.host;
    let number = fixture.number(&holder)?;
    let witness = fixture.other_than(&[number])?;
    fixture.fleet.kill(number)?;
    demo::reaper::kill_using_dir(&fixture.fleet.agents[number].state);
    let silent =
        |status: &v1::StatusResponse| !status.stale && hold(status, "host_silent").is_some();
    fixture.wait_at(witness, "a hold names the silent host", silent).await?;

    let text = run(&fixture, "status web").await?.text;
    assert!(
        text.contains("holds the migration lock") && !text.contains("holds an upgrade lock"),
        "{text}"
    );
    let text = follow_advice(&fixture, &text, "locks break").await?;
    follow_advice(&fixture, &text, "migration resolve").await?;
    // The dead host counts as unavailable until it is removed.
    let removal_advice = |status: &v1::StatusResponse| {
        let mut holds = web(status)?.holds.iter().map(|hold| hold.ends_when.clone());
        holds.find(|remedy| remedy.contains("hosts remove"))
    };
    let status = fixture
        .wait_at(witness, "a hold suggests removing the host", |status| {
            removal_advice(status).is_some()
        })
        .await?;
    follow_advice(&fixture, &removal_advice(&status).context("missing hold")?, "hosts remove")
        .await?;
    let ended = fixture.watch_without(&push, &[number]).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_suggests_recovery_without_a_majority() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let survivor = fixture.leader().await?;
    let lost: Vec<usize> = (0..3).filter(|number| *number != survivor).collect();
    for number in &lost {
        fixture.fleet.kill(*number)?;
    }
    let two_missing = |status: &v1::StatusResponse| status.stale && status.missing.len() == 2;
    fixture.wait_at(survivor, "both hosts are missing", two_missing).await?;
    let result = run(&fixture, "status").await?;
    assert_eq!(result.code, 69, "{result:#?}");
    let text = follow_advice(&fixture, &result.text, "cluster recover").await?;
    assert!(text.contains("would rebuild"), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn advice_fixes_a_slow_start_failure() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let write = |name: &str, healthy: &str| {
        let path = fixture.dir().join(name);
        fs::write(&path, format!("soak = \"200ms\"\n[deadlines]\nhealthy = \"{healthy}\"\n"))?;
        anyhow::Ok(path.display().to_string())
    };
    let short = write("short.toml", "1s")?;
    let long = write("long.toml", "30s")?;
    let slow = fixture.release(&Recipe { start_ms: 3000, ..Recipe::good("release-2") })?;
    let result = run(&fixture, &format!("push {slow} web --policy {short} --wait")).await?;
    assert_eq!(result.code, 1, "{result:#?}");
    assert!(result.text.contains("policy set deadlines.healthy=5m web"), "{}", result.text);
    follow_advice(&fixture, &result.text, "quarantine").await?;
    let result = run(&fixture, &format!("push {slow} web --policy {long} --wait")).await?;
    assert_eq!(result.code, 0, "{result:#?}");
    assert!(result.text.contains("deadlines.healthy: \"1s\" → \"30s\""), "{}", result.text);
    fixture.pids().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn repeated_rollback_goes_further_back() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(1).await?;
    let mut ids = vec![first.release.context("missing release")?.id];
    for name in ["release-2", "release-3"] {
        ids.push(fixture.serve(&Recipe::good(name)).await?.release.context("missing release")?.id);
    }
    for index in [1, 0] {
        let result = run(&fixture, "rollback --wait").await?;
        assert_eq!(result.code, 0, "{result:#?}");
        let headline =
            format!("web rolls back from {} to {}", &ids[index + 1][..12], &ids[index][..12]);
        assert!(result.text.starts_with(&headline), "expected {headline:?} first: {}", result.text);
        fixture.wait_until_all_serve(&ids[index]).await?;
    }
    let result = run(&fixture, "rollback web").await?;
    assert_eq!(result.code, 5, "{result:#?}");
    let suggestion = suggested_command(&result.text, "--to")?.replace("RELEASE", &ids[2][..12]);
    let result = run(&fixture, &format!("{suggestion} --wait")).await?;
    assert_eq!(result.code, 0, "{result:#?}");
    fixture.wait_until_all_serve(&ids[2]).await?;

    let result =
        run(&fixture, &format!("push {} web", fixture.dir().join("pushed/release-3").display()))
            .await?;
    assert!(
        result.code == 0 && result.text.contains("runs") && result.text.contains("already"),
        "{result:#?}"
    );
    assert!(!result.text.contains("follow it"), "{result:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_to_named_release_works_mid_rollout() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let second =
        fixture.serve(&Recipe::good("release-2")).await?.release.context("missing release")?.id;
    fixture.serve(&Recipe::good("release-3")).await?;
    let slow = fixture.release(&Recipe { start_ms: 2000, ..Recipe::good("release-4") })?;
    let push = fixture.push(&slow, policy()).await?;
    fixture.watch(&push).wait_for_phase(v1::HostPhase::Probing).await?;
    let result = run(&fixture, &format!("rollback web --to {second} --wait")).await?;
    assert_eq!(result.code, 0, "{result:#?}");
    fixture.wait_until_all_serve(&second).await?;
    Ok(())
}
