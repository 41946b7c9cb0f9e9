//! Wave sizes given as percentages, and rollouts that proceed zone by zone.

use anyhow::Result;
use tests::{AgentCommand, TestFleet, run_ok, web};

use super::fixture::{add_host, push_command, start};

/// Rolls out a release, and returns the wave of each host.
async fn deploy_and_list_waves(fixture: &mut TestFleet, release: &str) -> Result<Vec<u32>> {
    let leader = fixture.leader().await?;
    run_ok(fixture, &[leader], &push_command(fixture, release, "--wait")?).await?;
    Ok(fixture.history_at(leader).await?[0].parts.iter().filter_map(|part| part.wave).collect())
}

async fn slot_limit(fixture: &TestFleet) -> Result<Option<u32>> {
    Ok(web(&fixture.fleet.status().await?).and_then(|it| it.slots.as_ref()).map(|it| it.limit))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn percentages_grow_with_the_fleet() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "")?;
    start(&mut fixture).await?;
    fixture.set_policy("max_unavailable = '50%'\nwave = '30%'").await?;
    assert!(run_ok(&fixture, &[0], "policy show").await?.contains("max_unavailable = \"50%\""));
    assert_eq!(
        (deploy_and_list_waves(&mut fixture, "second").await?, slot_limit(&fixture).await?),
        (vec![0, 1, 2], Some(1))
    );

    let second = add_host(&mut fixture).await?;
    fixture.wait_until_all_serve(&second).await?;
    assert_eq!(
        (deploy_and_list_waves(&mut fixture, "third").await?, slot_limit(&fixture).await?),
        (vec![0, 1, 1, 2], Some(2))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_zone_is_finished_before_the_next() -> Result<()> {
    let mut fixture = TestFleet::headless(4, "")?;
    for (agent, zone) in fixture.fleet.agents.iter().zip(["b", "a", "b", "a"]) {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("[agent]", &format!("[agent]\nzone = '{zone}'"))?;
    }
    start(&mut fixture).await?;
    fixture.set_policy("max_unavailable = 3\norder = 'zone'").await?;
    assert_eq!(deploy_and_list_waves(&mut fixture, "second").await?, [2, 0, 2, 1]);
    Ok(())
}
