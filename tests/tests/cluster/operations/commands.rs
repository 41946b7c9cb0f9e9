//! Every operator command, run through the CLI against a real fleet.

use std::{fs, process::Stdio};

use anyhow::{Context, Result};
use api::v1::{self, HostPhase, Outcome};
use demo::releases::Recipe;
use rustix::process::Signal;
use tests::{
    TestFleet, WAIT_TIMEOUT, hold, host, keeper_of, phase_of, policy, poll_until, signal, web,
};
use tokio::time::timeout;

#[derive(Debug)]
struct CliResult {
    code: i32,
    out: String,
    err: String,
}

async fn run(fixture: &TestFleet, arguments: &str) -> Result<CliResult> {
    let mut command = tokio::process::Command::from(fixture.fleet.cli());
    command.args(arguments.split(' ')).env("USER", "ann").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT * 2, command.output()).await;
    let output = output.with_context(|| format!("waited until `{arguments}` exited"))??;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let code = output
        .status
        .code()
        .with_context(|| format!("`{arguments}` exited with {}", output.status))?;
    Ok(CliResult { code, out: text(output.stdout), err: text(output.stderr) })
}

/// Like [`run`], but requires success and returns standard output.
async fn run_ok(fixture: &TestFleet, arguments: &str) -> Result<String> {
    let result = run(fixture, arguments).await?;
    anyhow::ensure!(result.code == 0, "`{arguments}` exited with {result:#?}");
    Ok(result.out)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollout_is_paused_resumed_and_aborted() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let slow = fixture.release(&Recipe { start_ms: 1500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&slow, policy()).await?;
    let mut watch = fixture.watch(&push);
    let updating_host = watch.wait_for_phase(HostPhase::Probing).await?;
    let output = run_ok(&fixture, "pause --service web --reason dinner").await?;
    assert!(
        output.contains(&format!("paused r{}", push.rollout)) && output.contains(&updating_host),
        "{output}"
    );
    watch.wait_for_event("the updating host settled", |event| event.kind == "host_settled").await?;
    let is_paused = |status: &v1::StatusResponse| hold(status, "paused").is_some();
    let status = fixture.fleet.wait_for("the rollout is paused", WAIT_TIMEOUT, is_paused).await?;
    let remedy = hold(&status, "paused").context("missing hold")?.ends_when.clone();
    // Run the command that the hold suggests.
    let resume = remedy
        .split('`')
        .nth(1)
        .and_then(|it| it.strip_prefix("deployinator "))
        .context("missing command")?;
    assert!(run_ok(&fixture, resume).await?.contains("resumed"));
    watch.wait_for_phase(HostPhase::Probing).await?;
    let output = run_ok(&fixture, "abort --service web").await?;
    let suggested = output
        .split('`')
        .nth(1)
        .and_then(|it| it.strip_prefix("deployinator "))
        .context("missing command")?;
    let result = run(&fixture, suggested).await?;
    assert_eq!(result.code, 1, "{result:#?}");
    assert!(result.out.contains("aborted"), "{result:#?}");
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_commands_and_restart_take_effect() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let release = first.release.context("missing release")?.id;
    let output =
        run_ok(&fixture, "hosts drain h2 --service web --wait --timeout 60s --reason disk").await?;
    assert!(
        output.contains("h2 is drained") && output.contains("hosts admit h2 --service web"),
        "{output}"
    );
    let status = fixture.fleet.status().await?;
    assert_eq!(phase_of(&status, "h2"), HostPhase::Parked);
    let silent =
        web(&status).context("missing service")?.hosts.iter().find(|host| host.silent_ms.is_some());
    assert!(silent.is_none(), "unexpected unreachable host: {silent:#?}");
    let output = run_ok(&fixture, "hosts list").await?;
    assert!(
        output.contains("drained by engineer (as ann): disk")
            && output.contains("leader")
            && output.contains("voter"),
        "{output}"
    );
    let output = run_ok(&fixture, "locks list").await?;
    assert!(output.contains("`deployinator hosts admit h2`"), "{output}");
    run_ok(&fixture, "hosts admit h2 --wait --timeout 60s").await?;
    fixture.wait_until_all_serve(&release).await?;

    let result = run(&fixture, "hosts exclude h3 --reason fan").await?;
    assert_eq!(result.code, 64, "confirmation is required: {result:#?}");
    run_ok(&fixture, "hosts exclude h3 --reason fan --yes").await?;
    let second = fixture.release(&Recipe::good("release-2"))?;
    let pushed =
        run_ok(&fixture, &format!("push {second} --service web --until canary --timeout 60s"))
            .await?;
    assert!(pushed.contains("the canary wave has soaked"), "{pushed}");
    run_ok(&fixture, "watch --service web --timeout 60s").await?;
    let status = fixture.fleet.status().await?;
    let release_of = |name: &str| Some(host(&status, name)?.current.as_ref()?.id.clone());
    assert_eq!(release_of("h3"), Some(release), "the excluded host should keep its release");
    run_ok(&fixture, "hosts include h3").await?;
    let new = release_of("h1").context("missing release")?;
    fixture.wait_until_all_serve(&new).await?;

    let before = fixture.pids().await?;
    run_ok(&fixture, "restart --service web --wait --timeout 60s").await?;
    fixture.wait_until_all_serve(&new).await?;
    let after = fixture.pids().await?;
    assert!(before.iter().all(|(host, pid)| after[host] != *pid), "{before:?} {after:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lock_break_and_host_removal_unblock_a_rollout() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let slow = fixture.release(&Recipe { start_ms: 1000, ..Recipe::good("release-2") })?;
    let push = fixture.push(&slow, policy()).await?;
    let holder = fixture.watch(&push).wait_for_phase(HostPhase::Probing).await?;
    let number = fixture.number(&holder)?;
    let survivor = fixture.other_than(&[number])?;
    fixture.fleet.kill(number)?;
    demo::reaper::kill_using_dir(&fixture.fleet.agents[number].state);
    let silent =
        |status: &v1::StatusResponse| !status.stale && hold(status, "host_silent").is_some();
    fixture.wait_at(survivor, "a hold names the silent host", silent).await?;
    let output = run_ok(&fixture, "locks list").await?;
    assert!(output.contains(&holder) && output.contains("unreachable for"), "{output}");
    let break_result =
        run(&fixture, &format!("locks break {holder} --service web --reason hangs --yes")).await?;
    assert_eq!(break_result.code, 0, "{break_result:#?}");
    assert!(
        break_result.err.contains("more hosts than max_unavailable allows"),
        "{break_result:#?}"
    );
    let removed = run_ok(&fixture, &format!("hosts remove {holder} --reason burned --yes")).await?;
    assert!(removed.contains("is removed"), "{removed}");
    let ended = fixture.watch_without(&push, &[number]).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    let events = run_ok(&fixture, "events --service web").await?;
    assert!(events.contains("force-released, by engineer (as ann): hangs"), "{events}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn quarantine_and_policy_commands_take_effect() -> Result<()> {
    let (fixture, _) = TestFleet::serving(3).await?;
    let bad = Recipe { bad: Some(demo::releases::Defect::Exit), ..Recipe::good("release-2") };
    let source = fixture.release(&bad)?;
    let result = run(&fixture, &format!("push {source} --service web --wait")).await?;
    assert_eq!(result.code, 1, "{result:#?}");
    let output = run_ok(&fixture, "quarantine list").await?;
    let release = output
        .split_whitespace()
        .find(|word| word.starts_with("dir-"))
        .context("missing release")?;
    run_ok(&fixture, &format!("quarantine lift {release} --service web --reason disk --yes"))
        .await?;
    assert!(run_ok(&fixture, "quarantine list").await?.contains("no release is quarantined"));

    let file = fixture.dir().join("shown.toml");
    let shown = run_ok(&fixture, "policy show --service web").await?;
    fs::write(&file, shown.replace("max_unavailable = 1", "max_unavailable = 2"))?;
    run_ok(&fixture, &format!("policy set {} --service web", file.display())).await?;
    assert!(run_ok(&fixture, "policy show --service web").await?.contains("max_unavailable = 2"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn minority_marks_its_output_as_stale() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    fixture.fleet.kill(0)?;
    fixture.fleet.kill(1)?;
    for command in ["history --service web", "hosts list", "locks list", "cluster show"] {
        let result = run(&fixture, command).await?;
        assert_eq!(result.code, 69, "{command}: {result:#?}");
        assert!(
            result.out.contains("STALE") && result.out.contains("missing: h1, h2"),
            "{command}: {result:#?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stalled_voters_do_not_block_read_commands() -> Result<()> {
    let (fixture, _) = TestFleet::serving(3).await?;
    for number in [0, 1] {
        signal(fixture.fleet.pid(number)?, Signal::STOP)?;
    }
    let is_stale = |result: &CliResult| {
        result.code == 69 && result.out.contains("STALE") && result.out.contains("missing: h1, h2")
    };
    for command in ["status", "history --service web", "hosts list", "cluster show"] {
        // Retry: until the running voter notices that the other two have stalled, it may still wait
        // for their answers.
        poll_until(command, async || {
            run(&fixture, command).await.ok().filter(|result| is_stale(result))
        })
        .await?;
    }
    for number in [0, 1] {
        signal(fixture.fleet.pid(number)?, Signal::CONT)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn suggested_command_resolves_an_unknown_migration() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { migrate_ms: 1500, ..Recipe::good("release-2") })?;
    let pushed = fixture.push(&source, policy()).await?;
    let locked =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.migration_lock.is_some());
    let status =
        fixture.fleet.wait_for("a host has the migration lock", WAIT_TIMEOUT, locked).await?;
    let lock = web(&status)
        .and_then(|web| web.migration_lock.clone())
        .context("missing migration lock")?;
    poll_until("the migration runs", async || {
        (fixture.migration_count("release-2") == 1).then_some(())
    })
    .await?;
    signal(keeper_of(&fixture.fleet.agents[fixture.number(&lock.host)?])?, Signal::KILL)?;
    fixture
        .fleet
        .wait_for("the migration's result is unknown", WAIT_TIMEOUT, |status| {
            hold(status, "migration_unknown").is_some()
        })
        .await?;

    let watch = format!("watch r{} --service web", pushed.rollout);
    let halted = run(&fixture, &watch).await?;
    assert!(halted.code == 3 && halted.out.contains("migration resolve"), "{halted:#?}");
    let shown = run_ok(&fixture, "migration show").await?;
    let suggestion = shown
        .split('`')
        .find(|word| word.starts_with("deployinator migration resolve"))
        .context("missing command")?;
    let command =
        suggestion.trim_start_matches("deployinator ").replace("succeeded|failed|retry", "failed");
    let unconfirmed = run(&fixture, &command.replace("WHY", "half")).await?;
    assert!(unconfirmed.code == 64 && unconfirmed.err.contains("--yes"), "{unconfirmed:#?}");
    let resolved = run_ok(&fixture, &format!("{} --yes", command.replace("WHY", "half"))).await?;
    assert!(resolved.contains("as failed"), "{resolved}");
    let finished = run(&fixture, &watch).await?;
    assert!(finished.code == 1 && finished.out.contains("failed in migration"), "{finished:#?}");
    assert!(run_ok(&fixture, "quarantine list").await?.contains("engineer (as ann) said so"));
    assert_eq!(fixture.migration_count("release-2"), 1, "the migration should not be retried");
    Ok(())
}
