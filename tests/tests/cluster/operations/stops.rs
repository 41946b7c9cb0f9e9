//! `stop`, `start`, and drains of hosts with several services.

use std::fs;

use anyhow::{Context, Result};
use api::v1::{HostPhase, StatusResponse};
use demo::releases::Recipe;
use tests::{
    TestFleet, WAIT_TIMEOUT, expect_exit, host, policy, run_ok, service_pids, wait_for_output, web,
};

#[tokio::test(flavor = "multi_thread")]
async fn stop_persists_through_reboots_and_new_hosts() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    expect_exit(&fixture, &[], 0, "stop web --yes", (64, "--reason")).await?;
    expect_exit(&fixture, &[], 0, "stop web --reason audit", (64, "--yes")).await?;
    let output = expect_exit(
        &fixture,
        &[],
        0,
        "stop web --reason audit --yes --wait",
        (0, "web is stopped"),
    )
    .await?;
    let nothing_runs = |fixture: &TestFleet| {
        fixture.fleet.agents.iter().all(|agent| service_pids(agent).is_empty())
    };
    assert!(nothing_runs(&fixture), "{output}");
    expect_exit(&fixture, &[], 0, "status --check", (0, "stopped by engineer (as ann): audit"))
        .await?;
    let second = fixture.release(&Recipe::good("release-2"))?;
    expect_exit(&fixture, &[], 0, &format!("push {second}"), (5, "`deployinator start web`"))
        .await?;

    fixture.reboot(1)?;
    let joiner = fixture.fleet.add()?;
    fixture.fleet.start(joiner)?;
    let has_joined = |status: &StatusResponse| !status.stale && host(status, "h4").is_some();
    fixture.wait_at(1, "the new host has enrolled", has_joined).await?;
    run_ok(&fixture, &[0], "stop web --reason again --yes --wait").await?;
    assert!(nothing_runs(&fixture));
    run_ok(&fixture, &[0], "start web --wait").await?;
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn concurrent_drains_take_all_slots_atomically() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "[service.jobs]\n")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let worker = fixture.release(&Recipe {
        prelude: "exec sleep 600".into(),
        migrates: false,
        ..Recipe::good("worker")
    })?;
    let policy_file = fixture.dir().join("policy.toml");
    fs::write(&policy_file, "soak = '100ms'")?;
    run_ok(
        &fixture,
        &[0],
        &format!("push {worker} jobs --policy {} --wait", policy_file.display()),
    )
    .await?;
    // Draining h3 takes the only slot of `jobs`. The next two drains each need a slot of both
    // services, so they must wait without taking the slot of `web`.
    run_ok(&fixture, &[0], "hosts drain h3 --service jobs --wait").await?;
    tokio::try_join!(
        run_ok(&fixture, &[0], "hosts drain h1"),
        run_ok(&fixture, &[1], "hosts drain h2")
    )?;
    wait_for_output(&fixture, "status jobs", "no more hosts may update").await?;
    let status = fixture.fleet.status().await?;
    assert!(
        web(&status).context("missing web")?.hosts.iter().all(|host| host.change.is_none()),
        "{status:#?}"
    );

    run_ok(&fixture, &[0], "hosts admit h3 --service jobs").await?;
    let is_parked = |status: &StatusResponse, name| {
        let mut services = status.services.iter();
        services
            .all(|service| service.host(name).and_then(|it| it.phase()) == Some(HostPhase::Parked))
    };
    let one_is_out = |status: &StatusResponse| is_parked(status, "h1") || is_parked(status, "h2");
    let status = fixture.fleet.wait_for("one host is drained", WAIT_TIMEOUT, one_is_out).await?;
    let (first, second) = if is_parked(&status, "h1") { ("h1", "h2") } else { ("h2", "h1") };
    run_ok(&fixture, &[0], &format!("hosts admit {first} --wait")).await?;
    run_ok(&fixture, &[0], &format!("hosts drain {second} --wait")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn drain_waits_for_a_running_migration() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let slow = fixture.release(&Recipe { migrate_ms: 600_000, ..Recipe::good("release-2") })?;
    fixture.push(&slow, policy()).await?;
    wait_for_output(&fixture, "status", "running on h1").await?;
    expect_exit(
        &fixture,
        &[],
        0,
        "hosts drain h1 --wait --timeout 3s",
        (75, "the migration is still running there"),
    )
    .await
    .map(drop)
}
