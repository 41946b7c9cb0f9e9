//! What a fleet at rest costs its account.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use demo::cloud::Cloud;
use tests::within;

use crate::serving;

/// How often each host asked how targets are, since the calls were counted from zero.
pub(crate) async fn asked(cloud: &Cloud) -> Result<BTreeMap<String, u64>> {
    let calls = cloud.control.calls().await?;
    let asked = calls.into_iter().filter(|count| count.action.ends_with(":DescribeTargetHealth"));
    Ok(asked.map(|count| (count.caller, count.calls)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn at_rest_the_leader_asks_for_all_and_without_one_a_host_asks_for_itself() -> Result<()> {
    let (cloud, mut stage, _) = serving().await?;
    let leader = stage.fleet.status().await?.leader.context("a leader")?;
    cloud.control.reset_calls().await?;
    let calls = within("the leader to have asked three times", async || {
        asked(&cloud).await.ok().filter(|calls| calls.get(&leader).is_some_and(|calls| *calls >= 3))
    })
    .await?;
    // Each may have asked for itself just after its change.
    let mut others = calls.iter().filter(|(host, _)| **host != leader);
    assert!(others.all(|(_, calls)| *calls <= 1), "{leader} leads: {calls:?}");

    let alone = stage.fleet.agents.iter().position(|agent| agent.host != leader).context("a follower")?;
    for number in (0..3).filter(|number| *number != alone) {
        stage.fleet.kill(number)?;
    }
    let host = stage.fleet.agents[alone].host.clone();
    let before = asked(&cloud).await?.get(&host).copied().unwrap_or_default();
    within("a host without a leader to ask for itself", async || {
        let now = asked(&cloud).await.ok()?.get(&host).copied().unwrap_or_default();
        (before < now).then_some(())
    })
    .await
}
