//! Queries while the leader hands over to another host.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use api::v1;
use tests::{TestFleet, client, poll_until, run_cli, test_operator};
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn status_stays_fresh_while_the_leader_is_removed() -> Result<()> {
    let mut fixture = TestFleet::formed(3).await?;
    for number in 0..3 {
        fixture.wait_at(number, "the agent knows the leader", |status| !status.stale).await?;
    }
    let leader = fixture.leader().await?;
    let leader = &fixture.fleet.agents[leader];
    let mut client = client(leader.address).await?;
    // The removed host's agent is still running, so it enrols again, and keeps its vote if it is
    // quick enough. Repeat the removal until another host leads.
    let removals = poll_until("the leader has handed over", async || {
        let request =
            v1::RemoveHostRequest { host: leader.host.clone(), by: test_operator("a test") };
        let _ = client.remove_host(request).await;
        None
    });
    let poll = |number| assert_fresh_until_handover(&fixture, number, &leader.host);
    tokio::select! {
        timed_out = removals => timed_out,
        polled = async { tokio::try_join!(poll(0), poll(1), poll(2)) } => polled.map(drop),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn check_fails_until_rare_reports_reach_a_new_leader() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "")?;
    for agent in &fixture.fleet.agents {
        let config = fs::read_to_string(&agent.config)?
            .replace("sighting = \"250ms\"", "sighting = \"4m\"")
            .replace("silent_after = \"2s\"", "silent_after = \"10m\"");
        fs::write(&agent.config, config)?;
    }
    start_and_enrol(&mut fixture).await?;

    let leader = fixture.leader().await?;
    let other = &fixture.fleet.agents[fixture.other_than(&[leader])?];
    let check = format!("status --check --agent {}", other.address);
    fixture.fleet.stop(leader).await?;
    let answer = async || run_cli(&fixture, &[], &check).await.ok().filter(|(code, _)| *code != 69);
    let (code, output) = poll_until("a new leader answers", answer).await?;
    ensure!(code == 1 && output.contains(v1::Notice::UNREPORTED), "{code}: {output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dead_leader_is_awaited_until_it_counts_as_silent() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "")?;
    for agent in &fixture.fleet.agents {
        // The notice appears only if this limit is longer than a status waits for reports.
        let config = fs::read_to_string(&agent.config)?
            .replace("silent_after = \"2s\"", "silent_after = \"6s\"");
        fs::write(&agent.config, config)?;
    }
    start_and_enrol(&mut fixture).await?;

    let leader = fixture.leader().await?;
    let dead = fixture.fleet.agents[leader].host.clone();
    let other = fixture.other_than(&[leader])?;
    fixture.fleet.kill(leader)?;
    let has_new_leader = |status: &v1::StatusResponse| {
        !status.stale && status.leader.as_ref().is_some_and(|host| *host != dead)
    };
    fixture.wait_at(other, "another host leads", has_new_leader).await?;

    // Ask without a pause, because a gap between the two signs would be short.
    let mut client = client(fixture.fleet.agents[other].address).await?;
    let is_awaited = |status: &v1::StatusResponse| {
        status.stale || status.hosts_with_notice(v1::Notice::UNREPORTED).any(|host| *host == dead)
    };
    let notice_ends = async {
        loop {
            let request = v1::StatusRequest { service: None, brief: false };
            let status = client.status(request).await?.into_inner();
            if !is_awaited(&status) {
                return anyhow::Ok(status);
            }
        }
    };
    let status = timeout(Duration::from_secs(60), notice_ends).await??;
    let mut hosts = status.services.iter().flat_map(|service| &service.hosts);
    ensure!(hosts.any(|it| it.host == dead && it.silent_ms.is_some()), "{status:?}");
    Ok(())
}

async fn start_and_enrol(fixture: &mut TestFleet) -> Result<()> {
    fixture.fleet.start_all()?;
    for number in 0..3 {
        let is_formed = |status: &v1::StatusResponse| {
            !status.stale && status.services.iter().any(|service| service.hosts.len() == 3)
        };
        fixture.wait_at(number, "all hosts have enrolled", is_formed).await?;
    }
    Ok(())
}

/// Queries one agent without a pause, until it names another leader.
async fn assert_fresh_until_handover(
    fixture: &TestFleet,
    number: usize,
    leader: &str,
) -> Result<()> {
    let agent = &fixture.fleet.agents[number];
    let mut client = client(agent.address).await?;
    loop {
        let status =
            client.status(v1::StatusRequest { service: None, brief: false }).await?.into_inner();
        ensure!(!status.stale, "the status from {} is stale: {}", agent.host, status.stale_reason);
        if status.leader.is_some_and(|current| current != leader) {
            return Ok(());
        }
    }
}
