//! Percentages, and the order by zone.

use anyhow::Result;
use tests::{OneDaemon, Stage, done, web};

use super::fixture::{add_host, push, start};

/// Rolls out a release, and returns the wave of each host.
async fn waves(stage: &mut Stage, release: &str) -> Result<Vec<u32>> {
    let leader = stage.leader().await?;
    done(stage, &[leader], &push(stage, release, "--wait")?).await?;
    Ok(stage.history_at(leader).await?[0].parts.iter().filter_map(|part| part.wave).collect())
}

async fn slots(stage: &Stage) -> Result<Option<u32>> {
    Ok(web(&stage.fleet.status().await?).and_then(|it| it.slots.as_ref()).map(|it| it.limit))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn percentages_grow_with_the_fleet() -> Result<()> {
    let mut stage = Stage::headless(3, "")?;
    start(&mut stage).await?;
    stage.set_policy("max_unavailable = '50%'\nwave = '30%'").await?;
    assert!(done(&stage, &[0], "policy show").await?.contains("max_unavailable = \"50%\""));
    assert_eq!((waves(&mut stage, "second").await?, slots(&stage).await?), (vec![0, 1, 2], Some(1)));

    let second = add_host(&mut stage).await?;
    stage.all_on(&second).await?;
    assert_eq!((waves(&mut stage, "third").await?, slots(&stage).await?), (vec![0, 1, 1, 2], Some(2)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_zone_is_finished_before_the_next() -> Result<()> {
    let mut stage = Stage::headless(4, "")?;
    for (agent, zone) in stage.fleet.agents.iter().zip(["b", "a", "b", "a"]) {
        OneDaemon::new(stage.agent_program(), &agent.config)
            .replace("[agent]", &format!("[agent]\nzone = '{zone}'"))?;
    }
    start(&mut stage).await?;
    stage.set_policy("max_unavailable = 3\norder = 'zone'").await?;
    assert_eq!(waves(&mut stage, "second").await?, [2, 0, 2, 1]);
    Ok(())
}
