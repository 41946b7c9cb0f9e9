//! The AWS calls of an idle fleet.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use demo::cloud::Cloud;
use tests::poll_until;

use crate::serving_fleet;

/// Each host's `DescribeTargetHealth` calls since the counters were reset.
pub(crate) async fn health_calls(cloud: &Cloud) -> Result<BTreeMap<String, u64>> {
    let calls = cloud.control.calls().await?;
    let health_calls =
        calls.into_iter().filter(|count| count.action.ends_with(":DescribeTargetHealth"));
    Ok(health_calls.map(|count| (count.caller, count.calls)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_poll_health_only_without_a_leader() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    let leader = fixture.fleet.status().await?.leader.context("missing leader")?;
    cloud.control.reset_calls().await?;
    let calls = poll_until("the leader to poll three times", async || {
        health_calls(&cloud)
            .await
            .ok()
            .filter(|calls| calls.get(&leader).is_some_and(|calls| *calls >= 3))
    })
    .await?;
    // Each follower may have polled once, just after its own deployment.
    let mut others = calls.iter().filter(|(host, _)| **host != leader);
    assert!(others.all(|(_, calls)| *calls <= 1), "{leader} leads: {calls:?}");

    let survivor = fixture
        .fleet
        .agents
        .iter()
        .position(|agent| agent.host != leader)
        .context("missing follower")?;
    for number in (0..3).filter(|number| *number != survivor) {
        fixture.fleet.kill(number)?;
    }
    let host = fixture.fleet.agents[survivor].host.clone();
    let before = health_calls(&cloud).await?.get(&host).copied().unwrap_or_default();
    poll_until("a leaderless host to poll target health", async || {
        let current = health_calls(&cloud).await.ok()?.get(&host).copied().unwrap_or_default();
        (before < current).then_some(())
    })
    .await
}
