//! What the programs tell to type is typed here in the state in which they tell it, and helps.

use std::{fs, process::Stdio};

use anyhow::{Context, Result, ensure};
use api::v1::{self, Outcome};
use demo::releases::Recipe;
use tests::{PATIENCE, Stage, hold, policy, web, within};
use tokio::time::timeout;

/// What the command line did.
#[derive(Debug)]
struct Ran {
    code: i32,
    /// Both outputs, one after the other.
    said: String,
}

async fn run(stage: &Stage, arguments: &str) -> Result<Ran> {
    let mut command = tokio::process::Command::from(stage.fleet.cli());
    command.args(arguments.split(' ')).env("USER", "ann").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(PATIENCE * 2, command.output()).await;
    let output = output.with_context(|| format!("waited until `{arguments}` ended"))??;
    let code = output.status.code().with_context(|| format!("`{arguments}` ended by {}", output.status))?;
    let said = [output.stdout, output.stderr].concat();
    Ok(Ran { code, said: String::from_utf8_lossy(&said).into_owned() })
}

/// The command with these words that a text tells to type, as somebody types it who is sure.
fn advised(text: &str, words: &str) -> Result<String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut commands =
        text.split('`').skip(1).step_by(2).filter_map(|told| told.strip_prefix("deployinator "));
    let told =
        commands.find(|told| told.contains(words)).with_context(|| format!("no `{words}` in {text}"))?;
    let told = told.replace("WHY", "tested").replace("succeeded|failed|retry", "succeeded");
    let asks = ["locks break", "hosts remove", "migration resolve", "quarantine"];
    Ok(if asks.iter().any(|verb| told.starts_with(verb)) { format!("{told} --yes") } else { told })
}

/// Types what a text tells to, and returns what that says.
async fn follows(stage: &Stage, text: &str, words: &str) -> Result<String> {
    let typed = advised(text, words)?;
    let ran = run(stage, &typed).await?;
    ensure!(ran.code == 0, "`{typed}`, as it was told to, ended with {ran:#?}");
    Ok(ran.said)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lock_of_a_dead_host_in_a_migration_is_broken_as_the_status_says() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let source = stage.release(&Recipe { migrate_ms: 60_000, ..Recipe::good("release-2") })?;
    let long = v1::Policy { migrate_deadline_ms: Some(120_000), ..policy() };
    let push = stage.push(&source, long).await?;
    within("the migration runs", async || (stage.migrations_of("release-2") == 1).then_some(())).await?;
    let locked = |status: &v1::StatusResponse| web(status).is_some_and(|web| web.migration_lock.is_some());
    let status = stage.fleet.wait_for("a host has the migration lock", PATIENCE, locked).await?;
    let holder = web(&status).and_then(|web| web.migration_lock.clone()).context("the lock")?.host;
    let number = stage.number(&holder)?;
    let witness = stage.other_than(&[number])?;
    stage.fleet.kill(number)?;
    demo::reaper::kill_using_dir(&stage.fleet.agents[number].state);
    let silent = |status: &v1::StatusResponse| !status.stale && hold(status, "host_silent").is_some();
    stage.wait_at(witness, "a hold names the silent host", silent).await?;

    let said = run(&stage, "status web").await?.said;
    assert!(said.contains("holds the migration lock") && !said.contains("holds a slot"), "{said}");
    let said = follows(&stage, &said, "locks break").await?;
    follows(&stage, &said, "migration resolve").await?;
    // Whoever is gone still counts, until that is said as well.
    let tells = |status: &v1::StatusResponse| {
        let mut holds = web(status)?.holds.iter().map(|hold| hold.ends_when.clone());
        holds.find(|ends| ends.contains("hosts remove"))
    };
    let status =
        stage.wait_at(witness, "a hold tells to remove it", |status| tells(status).is_some()).await?;
    follows(&stage, &tells(&status).context("the hold")?, "hosts remove").await?;
    let ended = stage.watch_without(&push, &[number]).ended().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_the_status_names_the_way_out() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let left = stage.leader().await?;
    let gone: Vec<usize> = (0..3).filter(|number| *number != left).collect();
    for number in &gone {
        stage.fleet.kill(*number)?;
    }
    let names = |status: &v1::StatusResponse| status.stale && status.missing.len() == 2;
    stage.wait_at(left, "both are missed", names).await?;
    let ran = run(&stage, "status").await?;
    assert_eq!(ran.code, 69, "{ran:#?}");
    let said = follows(&stage, &ran.said, "cluster recover").await?;
    assert!(said.contains("would rebuild"), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_release_that_starts_slowly_gets_its_time_as_its_failure_says() -> Result<()> {
    let (mut stage, _) = Stage::serving(1).await?;
    let write = |name: &str, healthy: &str| {
        let path = stage.dir().join(name);
        fs::write(&path, format!("soak = \"200ms\"\n[deadlines]\nhealthy = \"{healthy}\"\n"))?;
        anyhow::Ok(path.display().to_string())
    };
    let short = write("short.toml", "1s")?;
    let long = write("long.toml", "30s")?;
    let slow = stage.release(&Recipe { start_ms: 3000, ..Recipe::good("release-2") })?;
    let ran = run(&stage, &format!("push {slow} web --policy {short} --wait")).await?;
    assert_eq!(ran.code, 1, "{ran:#?}");
    assert!(ran.said.contains("deadlines.healthy") && ran.said.contains("--policy"), "{}", ran.said);
    follows(&stage, &ran.said, "quarantine").await?;
    let ran = run(&stage, &format!("push {slow} web --policy {long} --wait")).await?;
    assert_eq!(ran.code, 0, "{ran:#?}");
    assert!(ran.said.contains("deadlines.healthy: \"1s\" → \"30s\""), "{}", ran.said);
    stage.pids().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_second_roll_back_goes_on_and_the_release_that_was_left_is_gone_to_by_name() -> Result<()> {
    let (mut stage, first) = Stage::serving(1).await?;
    let mut ids = vec![first.release.context("a release")?.id];
    for name in ["release-2", "release-3"] {
        ids.push(stage.serve(&Recipe::good(name)).await?.release.context("a release")?.id);
    }
    for at in [1, 0] {
        let ran = run(&stage, "rollback --wait").await?;
        assert_eq!(ran.code, 0, "{ran:#?}");
        let told = format!("web rolls back from {} to {}", &ids[at + 1][..12], &ids[at][..12]);
        assert!(ran.said.starts_with(&told), "{told:?} is not said first: {}", ran.said);
        stage.all_on(&ids[at]).await?;
    }
    let ran = run(&stage, "rollback web").await?;
    assert_eq!(ran.code, 5, "{ran:#?}");
    let told = advised(&ran.said, "--to")?.replace("RELEASE", &ids[2][..12]);
    let ran = run(&stage, &format!("{told} --wait")).await?;
    assert_eq!(ran.code, 0, "{ran:#?}");
    stage.all_on(&ids[2]).await?;

    let ran = run(&stage, &format!("push {} web", stage.dir().join("pushed/release-3").display())).await?;
    assert!(ran.code == 0 && ran.said.contains("runs") && ran.said.contains("already"), "{ran:#?}");
    assert!(!ran.said.contains("follow it"), "{ran:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_roll_back_to_a_named_release_goes_there_from_the_middle_of_a_rollout() -> Result<()> {
    let (mut stage, _) = Stage::serving(1).await?;
    let second = stage.serve(&Recipe::good("release-2")).await?.release.context("a release")?.id;
    stage.serve(&Recipe::good("release-3")).await?;
    let slow = stage.release(&Recipe { start_ms: 2000, ..Recipe::good("release-4") })?;
    let push = stage.push(&slow, policy()).await?;
    stage.watch(&push).until_phase(v1::HostPhase::Probing).await?;
    let ran = run(&stage, &format!("rollback web --to {second} --wait")).await?;
    assert_eq!(ran.code, 0, "{ran:#?}");
    stage.all_on(&second).await?;
    Ok(())
}
