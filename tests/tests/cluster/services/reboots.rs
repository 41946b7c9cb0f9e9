//! A host that served comes back serving, also when its agent cannot run.

pub(crate) mod shutdown;

use std::fs;

use anyhow::{Context, Result};
use tests::{Disk, Stage, answer, says, web, with_own_mounts, within};

async fn completed(stage: &Stage) -> Result<String> {
    let status = stage.fleet.status().await?;
    Ok(web(&status).and_then(|web| web.completed.clone()).context("a completed release")?.id)
}

async fn serves_without_agent(stage: &mut Stage, number: usize, release: &str) -> Result<()> {
    let ended = within("the agent ends", async || stage.fleet.take_ended(number)).await?;
    assert_eq!(ended.code(), Some(1));
    let ip = stage.fleet.agents[number].address.ip();
    assert_eq!(within("the service answers", async || answer(ip).await.ok()).await?, release);
    Ok(())
}

async fn with_a_spoilt_disk(spoil: fn(&Disk) -> Result<()>) -> Result<()> {
    let (mut stage, mut disks) = Stage::with_disks(1).await?;
    let release = completed(&stage).await?;
    stage.power_off(0)?;
    spoil(&disks[0])?;
    stage.fleet.start(0)?;
    let ip = stage.fleet.agents[0].address.ip();
    assert_eq!(within("the service answers", async || answer(ip).await.ok()).await?, release);
    let pid = tests::service_pid(&stage.fleet.agents[0])?;
    if stage.fleet.take_ended(0).is_none() {
        stage.fleet.kill(0)?;
    }
    disks[0].mend()?;
    stage.fleet.start(0)?;
    stage.all_on(&release).await?;
    assert_eq!(tests::service_pids(&stage.fleet.agents[0]), [pid], "the agent adopts the process");
    assert_eq!(stage.migrations_of("release-1"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn with_a_full_disk() -> Result<()> {
    with_own_mounts("reboots::with_a_full_disk", || with_a_spoilt_disk(Disk::fill_including_reserve)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn without_free_inodes() -> Result<()> {
    with_own_mounts("reboots::without_free_inodes", || {
        with_a_spoilt_disk(|disk| {
            disk.remove_reserve()?;
            disk.leave_room_for(0)
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn with_unusable_tls_files_and_never_in_plaintext() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let release = completed(&stage).await?;
    stage.power_off(2)?;
    fs::write(stage.fleet.agents[2].config.with_extension("tls").join("tls.key"), "")?;
    stage.fleet.start(2)?;
    serves_without_agent(&mut stage, 2, &release).await?;
    assert!(std::net::TcpStream::connect(stage.fleet.agents[2].address).is_err());
    says(&stage, "status", "DEGRADED, 2 of 3 in service").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn voters_that_all_have_new_addresses_find_each_other_by_the_inventory() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let cluster = stage.fleet.status().await?.cluster;
    for number in 0..3 {
        stage.power_off(number)?;
    }
    let port = stage.fleet.agents[0].address.port();
    for agent in &mut stage.fleet.agents {
        let config = fs::read_to_string(&agent.config)?;
        fs::write(&agent.config, config.replace(&format!(":{port}\""), &format!(":{}\"", port + 5)))?;
        agent.address.set_port(port + 5);
    }
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&demo::releases::Recipe::good("release-2")).await?;
    assert_eq!(stage.fleet.status().await?.cluster, cluster);
    Ok(())
}
