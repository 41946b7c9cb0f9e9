//! Queries while the leader hands over to another host.

use anyhow::{Result, ensure};
use api::v1;
use tests::{TestFleet, client, poll_until, test_operator};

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
