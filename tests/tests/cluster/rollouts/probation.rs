//! Releases that fail after their rollout has completed.

use std::{fs, net::IpAddr};

use anyhow::{Context, Result};
use demo::{
    fleet::{BESIDE_PORT, SERVICE_PORT},
    releases::Recipe,
};
use rustix::process::{Pid, Signal};
use tests::{
    TestFleet, expect_exit, poll_until, query_release_at, run_ok, service_pid, service_pids,
    signal, wait_for_output,
};

use crate::observability::notifications::receiver::Receiver;

/// Serves `r1` and `r2`, and then pushes `fragile` under this policy. Returns the push's output.
async fn deploy(fixture: &mut TestFleet, policy: &str) -> Result<String> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("r1")).await?;
    fixture.serve(&Recipe::good("r2")).await?;
    fixture.set_policy(&format!("rollback_parallel = 3\n{policy}")).await?;

    let prelude = format!("[ ! -e '{}' ] || exit 3", fixture.dir().join("broken").display());
    let release = fixture.release(&Recipe { prelude, ..Recipe::good("fragile") })?;
    run_ok(fixture, &[0], &format!("push {release} --wait")).await
}

fn signal_services(fixture: &TestFleet, kind: Signal) -> Result<()> {
    for agent in &fixture.fleet.agents {
        signal(Pid::from_raw(service_pid(agent)?.try_into()?).context("no pid")?, kind)?;
    }
    Ok(())
}

fn start_crashing(fixture: &TestFleet) -> Result<()> {
    fs::write(fixture.dir().join("broken"), "")?;
    signal_services(fixture, Signal::KILL)
}

/// Asserts that all hosts serve the release of this push, counted from 1.
async fn assert_serves(fixture: &TestFleet, push: usize) -> Result<()> {
    let mut history = fixture.history_at(0).await?;
    history.sort_by_key(|rollout| rollout.id);
    let release = history[push - 1].target.clone().context("no target")?.id;
    assert_eq!(fixture.served_releases().await?, vec![release; fixture.fleet.agents.len()]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn crashing_release_goes_back_once() -> Result<()> {
    let mut fixture = TestFleet::new(3).await?;
    let output = deploy(&mut fixture, "probation = '10m'").await?;
    assert!(output.contains("is on probation") && !output.contains("unnoticed"), "{output}");
    let leader = fixture.leader().await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;
    fixture.fleet.start(leader)?;
    wait_for_output(&fixture, "status --details", "is on probation").await?;

    start_crashing(&fixture)?;
    let watch = "watch web --until stable";
    let output = expect_exit(&fixture, &[], 0, watch, (1, "web kept crashing")).await?;
    assert!(output.contains("web runs dir-"), "{output}");
    assert_serves(&fixture, 2).await?;

    expect_exit(&fixture, &[], 0, "rollback --wait", (0, "the fleet has already rolled")).await?;
    assert_serves(&fixture, 2).await?;
    run_ok(&fixture, &[0], "rollback --wait").await?;
    assert_serves(&fixture, 1).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hanging_release_goes_back() -> Result<()> {
    let mut fixture =
        TestFleet::with_service_config(1, &format!("beside = {BESIDE_PORT}\n")).await?;
    deploy(&mut fixture, "probation = '10m'\nstop_grace = '1s'").await?;
    let agent = &fixture.fleet.agents[0];
    poll_until("the old process has stopped", async || {
        (service_pids(agent).len() == 1).then_some(())
    })
    .await?;
    signal_services(&fixture, Signal::STOP)?;

    let early = "watch web --until stable --timeout 15s";
    expect_exit(&fixture, &[], 0, early, (75, "the probation continues")).await?;
    let output = expect_exit(
        &fixture,
        &[],
        0,
        "watch web --until stable --details",
        (1, "web stopped answering"),
    )
    .await?;
    let (_, rollback) = output.split_once("rollback to").context(output.clone())?;
    assert!(rollback.contains("starting: beside"), "{output}");
    run_ok(&fixture, &[0], "status --check").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn status_offers_the_rollback_after_the_probation() -> Result<()> {
    let mut fixture = TestFleet::new(1).await?;
    deploy(&mut fixture, "probation = '1s'").await?;
    expect_exit(&fixture, &[], 0, "watch web --until stable", (0, "probation passed")).await?;
    assert!(!run_ok(&fixture, &[0], "status").await?.contains("To go back"));

    start_crashing(&fixture)?;
    let status = wait_for_output(&fixture, "status", "crash loop").await?;
    let (_, advice) = status.split_once("To go back").context(status.clone())?;
    let (_, command) = advice.split_once("deployinator ").context(status.clone())?;
    let command = command.split(['`', '\n']).next().unwrap_or_default();
    run_ok(&fixture, &[0], &format!("{command} --wait")).await?;
    assert_serves(&fixture, 2).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn pausing_policy_only_notifies() -> Result<()> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let mut fixture =
        TestFleet::headless(1, &receiver.webhook_config("chat").replace("'1s'", "'1h'"))?;
    let file = &fixture.fleet.agents[0].config;
    let config = fs::read_to_string(file)?;
    let probe = config.lines().find(|line| line.starts_with("probe = ")).context("no probe")?;
    fs::write(file, config.replace(probe, "probe = { kind = 'tcp' }"))?;
    let output = deploy(&mut fixture, "probation = '10m'\non_failure = 'pause'").await?;
    assert!(output.contains("a hang goes unnoticed"), "{output}");

    start_crashing(&fixture)?;
    expect_exit(&fixture, &[], 0, "watch web --until stable", (2, "on_failure is not")).await?;
    let message = receiver.wait_for_message("failed its probation; it was not rolled back").await?;
    assert!(message.text.contains("deployinator rollback"), "{}", message.text);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_restart_does_not_end_the_probation() -> Result<()> {
    let mut fixture = TestFleet::new(1).await?;
    deploy(&mut fixture, "probation = '10m'").await?;
    run_ok(&fixture, &[0], "restart --wait").await?;
    let watch = "watch web --until stable --timeout 3s";
    expect_exit(&fixture, &[], 0, watch, (75, "the probation continues")).await?;

    fs::write(fixture.dir().join("broken"), "")?;
    run_ok(&fixture, &[0], "restart").await?;
    wait_for_output(&fixture, "status", "which has completed").await?;
    assert_serves(&fixture, 2).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_ends_if_an_outage_breaks_both_releases() -> Result<()> {
    let settings = format!("beside = {BESIDE_PORT}\nbeside_fallback = true\n");
    let mut fixture = TestFleet::with_service_config(3, &settings).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let broken = fixture.dir().join("broken");
    let prelude = format!("[ ! -e '{}' ] || exit 3", broken.display());
    let recipe = |name| Recipe { prelude: prelude.clone(), ..Recipe::good(name) };
    fixture.serve(&recipe("old")).await?;
    fixture.set_policy("probation = '10m'").await?;
    let release = fixture.release(&recipe("new"))?;
    run_ok(&fixture, &[0], &format!("push {release} --wait")).await?;
    poll_until("the old processes have stopped", async || {
        fixture.fleet.agents.iter().all(|agent| service_pids(agent).len() == 1).then_some(())
    })
    .await?;
    let new = served_release(fixture.fleet.agents[0].address.ip()).await?;

    start_crashing(&fixture)?;
    expect_exit(&fixture, &[], 0, "watch web --until stable", (2, "did not succeed")).await?;
    fs::remove_file(broken)?;
    for agent in &fixture.fleet.agents {
        assert_eq!(served_release(agent.address.ip()).await?, new);
    }
    assert!(fixture.history_at(0).await?.iter().all(|it| it.exit_code().is_some()));
    Ok(())
}

/// Waits for an answer on either port of a host.
async fn served_release(ip: IpAddr) -> Result<String> {
    poll_until("the service answers", async || {
        let beside = query_release_at(ip, BESIDE_PORT).await;
        beside.or(query_release_at(ip, SERVICE_PORT).await).ok()
    })
    .await
}
