//! `stop`, `start`, and drains of hosts with several services.

use std::fs;

use anyhow::{Context, Result};
use api::v1::{HostPhase, StatusResponse};
use demo::releases::Recipe;
use tests::{PATIENCE, Stage, done, ends_with, host, policy, says, service_pids, web};

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_service_stays_stopped_through_reboots_and_new_hosts_until_it_is_started() -> Result<()> {
    let (mut stage, first) = Stage::serving(3).await?;
    ends_with(&stage, &[], 0, "stop web --yes", (64, "--reason")).await?;
    ends_with(&stage, &[], 0, "stop web --reason audit", (64, "--yes")).await?;
    let said =
        ends_with(&stage, &[], 0, "stop web --reason audit --yes --wait", (0, "web is stopped")).await?;
    let nothing_runs = |stage: &Stage| stage.fleet.agents.iter().all(|agent| service_pids(agent).is_empty());
    assert!(nothing_runs(&stage), "{said}");
    ends_with(&stage, &[], 0, "status --check", (0, "stopped by engineer (as ann): audit")).await?;
    let second = stage.release(&Recipe::good("release-2"))?;
    ends_with(&stage, &[], 0, &format!("push {second}"), (5, "`deployinator start web`")).await?;

    stage.reboot(1)?;
    let joiner = stage.fleet.add()?;
    stage.fleet.start(joiner)?;
    let has_joined = |status: &StatusResponse| !status.stale && host(status, "h4").is_some();
    stage.wait_at(1, "the new host has enrolled", has_joined).await?;
    done(&stage, &[0], "stop web --reason again --yes --wait").await?;
    assert!(nothing_runs(&stage));
    done(&stage, &[0], "start web --wait").await?;
    stage.all_on(&first.release.context("a release")?.id).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn of_two_hosts_that_are_drained_at_once_one_gets_the_slots_of_both_services() -> Result<()> {
    let mut stage = Stage::headless(3, "[service.jobs]\n")?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let worker = stage.release(&Recipe {
        first: "exec sleep 600".into(),
        migrates: false,
        ..Recipe::good("worker")
    })?;
    let quick = stage.dir().join("policy.toml");
    fs::write(&quick, "soak = '100ms'")?;
    done(&stage, &[0], &format!("push {worker} jobs --policy {} --wait", quick.display())).await?;
    // With the slot of `jobs` taken, a drain that took slots one by one would hold that of `web`.
    done(&stage, &[0], "hosts drain h3 --service jobs --wait").await?;
    tokio::try_join!(done(&stage, &[0], "hosts drain h1"), done(&stage, &[1], "hosts drain h2"))?;
    says(&stage, "status jobs", "no free slot").await?;
    let status = stage.fleet.status().await?;
    assert!(web(&status).context("web")?.hosts.iter().all(|host| host.change.is_none()), "{status:#?}");

    done(&stage, &[0], "hosts admit h3 --service jobs").await?;
    let is_parked = |status: &StatusResponse, name| {
        status
            .services
            .iter()
            .all(|service| service.host(name).and_then(|it| it.phase()) == Some(HostPhase::Parked))
    };
    let one_is_out = |status: &StatusResponse| is_parked(status, "h1") || is_parked(status, "h2");
    let status = stage.fleet.wait_for("one host is drained", PATIENCE, one_is_out).await?;
    let (first, second) = if is_parked(&status, "h1") { ("h1", "h2") } else { ("h2", "h1") };
    done(&stage, &[0], &format!("hosts admit {first} --wait")).await?;
    done(&stage, &[0], &format!("hosts drain {second} --wait")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_drain_is_not_done_while_a_migration_runs_on_the_host() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let slow = stage.release(&Recipe { migrate_ms: 600_000, ..Recipe::good("release-2") })?;
    stage.push(&slow, policy()).await?;
    says(&stage, "status", "running on h1").await?;
    ends_with(
        &stage,
        &[],
        0,
        "hosts drain h1 --wait --timeout 3s",
        (75, "bin/migrate is still running there"),
    )
    .await
    .map(drop)
}
