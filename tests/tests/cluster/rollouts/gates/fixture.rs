//! Steps that the tests of gates share.

use anyhow::Result;
use demo::releases::Recipe;
use tests::Stage;

/// Starts the fleet, and returns the id of the release that it then serves.
pub(super) async fn start(stage: &mut Stage) -> Result<String> {
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("first")).await?;
    Ok(stage.answers().await?.remove(0))
}

/// Writes a good release, and returns the arguments that push it.
pub(super) fn push(stage: &Stage, name: &str, options: &str) -> Result<String> {
    Ok(format!("push {} web {options}", stage.release(&Recipe::good(name))?).trim_end().to_owned())
}

/// The number of hosts that answer with this release.
pub(super) async fn hosts_on(stage: &Stage, release: &str) -> Result<usize> {
    Ok(stage.answers().await?.iter().filter(|answer| *answer == release).count())
}

/// Adds a host, and returns the release that it serves.
pub(super) async fn add_host(stage: &mut Stage) -> Result<String> {
    let number = stage.fleet.add()?;
    stage.fleet.start(number)?;
    let ip = stage.fleet.agents[number].address.ip();
    tests::within("the new host serves", async || tests::answer(ip).await.ok()).await
}

/// Kills the leader, and starts it again once another host leads.
pub(super) async fn replace_leader(stage: &mut Stage) -> Result<()> {
    let all_vote = async || tests::show(stage, 0).await.ok().filter(|it| it.voters.len() >= 3);
    tests::within("three hosts vote", all_vote).await?;
    let leader = stage.leader().await?;
    stage.fleet.kill(leader)?;
    stage.another_leads(leader).await?;
    stage.fleet.start(leader)?;
    let is_back = |status: &api::v1::StatusResponse| {
        !status.stale
            && status
                .services
                .iter()
                .flat_map(|it| &it.hosts)
                .all(|it| it.pid.is_some() && it.silent_ms.is_none())
    };
    stage.wait_at(leader, "the old leader is back", is_back).await.map(drop)
}
