//! The only voter of two hosts is restored from an older disk snapshot.

use std::fs;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal};
use tests::{cluster_show, expect_exit, poll_until, service_pid, signal, wait_for_new_cluster};

use super::small_fleets::fixture::Site;

/// Copies the voter's disk. Its agent then restarts, so the copy lacks a term too.
async fn take_snapshot(site: &mut Site, voter: usize) -> Result<()> {
    site.fixture.copy_disk(voter)?;
    site.fixture.fleet.kill(voter)?;
    site.fixture.fleet.start(voter)?;
    poll_until("the voter leads again", async || site.run("thaw").await.ok()).await?;
    poll_until("the fleet is healthy", async || site.run("status --check").await.ok()).await?;
    Ok(())
}

fn restore_snapshot(site: &mut Site, voter: usize) -> Result<()> {
    site.power_off(voter)?;
    site.fixture.restore_disk(voter)?;
    site.power_on(voter)
}

async fn wait_for_choice(site: &Site, voter: usize) -> Result<()> {
    let hint = format!("`deployinator cluster recover --lost h{} --reason WHY`", voter + 1);
    for host in [0, 1] {
        let check = async || {
            expect_exit(&site.fixture, &[], host, "status --check", (69, &hint)).await.ok()
        };
        poll_until("the check fails with a hint", check).await?;
        let log = fs::read_to_string(&site.fixture.fleet.agents[host].log)?;
        ensure!(!log.contains("panicked"), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn hint_recovers_the_newer_log() -> Result<()> {
    let mut site = Site::start(2).await?;
    let voter = site.fixture.leader().await?;
    take_snapshot(&mut site, voter).await?;
    site.deploy().await?;
    restore_snapshot(&mut site, voter)?;
    wait_for_choice(&site, voter).await?;

    let agent = &site.fixture.fleet.agents[voter];
    let pid = poll_until("the service runs", async || service_pid(agent).ok()).await?;
    signal(Pid::from_raw(pid.try_into()?).context("missing pid")?, Signal::KILL)?;
    poll_until("the service restarts", async || service_pid(agent).ok().filter(|it| *it != pid))
        .await?;

    site.follow_hints().await?;
    assert_eq!(site.fixture.history_at(voter).await?.len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn late_learner_is_noticed_and_its_log_can_be_discarded() -> Result<()> {
    let mut site = Site::start(2).await?;
    let voter = site.fixture.leader().await?;
    let learner = 1 - voter;
    take_snapshot(&mut site, voter).await?;
    site.deploy().await?;
    let old = cluster_show(&site.fixture, voter).await?;
    site.power_off(learner)?;
    restore_snapshot(&mut site, voter)?;

    poll_until("the voter reuses the lost revisions", async || {
        site.run("thaw").await.ok()?;
        (cluster_show(&site.fixture, voter).await.ok()?.revision > old.revision + 5).then_some(())
    })
    .await?;
    site.power_on(learner)?;
    wait_for_choice(&site, voter).await?;

    let keep_voter = format!("cluster recover --lost h{} --reason distrusted --yes", learner + 1);
    let output = expect_exit(&site.fixture, &[], learner, &keep_voter, (0, "was rebuilt")).await?;
    assert!(!output.contains("hosts remove"), "{output}");
    wait_for_new_cluster(&site.fixture, learner, &old.cluster).await?;
    assert_eq!(site.fixture.history_at(learner).await?.len(), 1);
    site.follow_hints().await
}
