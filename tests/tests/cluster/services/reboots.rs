//! Services return after a reboot, even if the agent cannot run.

pub(crate) mod shutdown;

use std::fs;

use anyhow::{Context, Result};
use tests::{Disk, TestFleet, poll_until, query_release, wait_for_output, web, with_own_mounts};

async fn completed_release(fixture: &TestFleet) -> Result<String> {
    let status = fixture.fleet.status().await?;
    Ok(web(&status).and_then(|web| web.completed.clone()).context("missing completed release")?.id)
}

async fn assert_serves_without_agent(
    fixture: &mut TestFleet,
    number: usize,
    release: &str,
) -> Result<()> {
    let ended =
        poll_until("the agent exits", async || fixture.fleet.take_exit_status(number)).await?;
    assert_eq!(ended.code(), Some(1));
    let ip = fixture.fleet.agents[number].address.ip();
    assert_eq!(
        poll_until("the service answers", async || query_release(ip).await.ok()).await?,
        release
    );
    Ok(())
}

async fn reboot_with_disk_fault(inject_fault: fn(&Disk) -> Result<()>) -> Result<()> {
    let (mut fixture, mut disks) = TestFleet::with_disks(1).await?;
    let release = completed_release(&fixture).await?;
    fixture.power_off(0)?;
    inject_fault(&disks[0])?;
    fixture.fleet.start(0)?;
    let ip = fixture.fleet.agents[0].address.ip();
    assert_eq!(
        poll_until("the service answers", async || query_release(ip).await.ok()).await?,
        release
    );
    let pid = tests::service_pid(&fixture.fleet.agents[0])?;
    if fixture.fleet.take_exit_status(0).is_none() {
        fixture.fleet.kill(0)?;
    }
    disks[0].repair()?;
    fixture.fleet.start(0)?;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(
        tests::service_pids(&fixture.fleet.agents[0]),
        [pid],
        "the agent should adopt the process"
    );
    assert_eq!(fixture.migration_count("release-1"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn service_returns_with_a_full_disk() -> Result<()> {
    with_own_mounts(|| reboot_with_disk_fault(Disk::fill_including_reserve)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn service_returns_without_free_inodes() -> Result<()> {
    with_own_mounts(|| {
        reboot_with_disk_fault(|disk| {
            disk.remove_reserve()?;
            disk.fill_inodes_leaving(0)
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn broken_tls_files_stop_the_agent_not_the_service() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let release = completed_release(&fixture).await?;
    fixture.power_off(2)?;
    fs::write(fixture.fleet.agents[2].config.with_extension("tls").join("tls.key"), "")?;
    fixture.fleet.start(2)?;
    assert_serves_without_agent(&mut fixture, 2, &release).await?;
    assert!(std::net::TcpStream::connect(fixture.fleet.agents[2].address).is_err());
    wait_for_output(&fixture, "status", "DEGRADED, 2 of 3 in service").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn readdressed_voters_reconnect_by_inventory() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let cluster = fixture.fleet.status().await?.cluster;
    for number in 0..3 {
        fixture.power_off(number)?;
    }
    let port = fixture.fleet.agents[0].address.port();
    for agent in &mut fixture.fleet.agents {
        let config = fs::read_to_string(&agent.config)?;
        fs::write(
            &agent.config,
            config.replace(&format!(":{port}\""), &format!(":{}\"", port + 5)),
        )?;
        agent.address.set_port(port + 5);
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&demo::releases::Recipe::good("release-2")).await?;
    assert_eq!(fixture.fleet.status().await?.cluster, cluster);
    Ok(())
}
