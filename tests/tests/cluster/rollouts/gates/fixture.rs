//! Steps that the tests of gates share.

use anyhow::Result;
use demo::releases::Recipe;
use tests::TestFleet;

/// Starts the fleet, and returns the id of the release that it then serves.
pub(super) async fn start(fixture: &mut TestFleet) -> Result<String> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("first")).await?;
    Ok(fixture.served_releases().await?.remove(0))
}

/// Writes a good release, and returns the arguments that push it.
pub(super) fn push_command(fixture: &TestFleet, name: &str, options: &str) -> Result<String> {
    Ok(format!("push {} web {options}", fixture.release(&Recipe::good(name))?)
        .trim_end()
        .to_owned())
}

/// The number of hosts that answer with this release.
pub(super) async fn hosts_on(fixture: &TestFleet, release: &str) -> Result<usize> {
    Ok(fixture.served_releases().await?.iter().filter(|answer| *answer == release).count())
}

/// Adds a host, and returns the release that it serves.
pub(super) async fn add_host(fixture: &mut TestFleet) -> Result<String> {
    let number = fixture.fleet.add()?;
    fixture.fleet.start(number)?;
    let ip = fixture.fleet.agents[number].address.ip();
    tests::poll_until("the new host serves", async || tests::query_release(ip).await.ok()).await
}

/// Kills the leader, and starts it again once another host leads.
pub(super) async fn replace_leader(fixture: &mut TestFleet) -> Result<()> {
    let all_vote =
        async || tests::cluster_show(fixture, 0).await.ok().filter(|it| it.voters.len() >= 3);
    tests::poll_until("three hosts vote", all_vote).await?;
    let leader = fixture.leader().await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;
    fixture.fleet.start(leader)?;
    let is_back = |status: &api::v1::StatusResponse| {
        let mut hosts = status.services.iter().flat_map(|service| &service.hosts);
        !status.stale && hosts.all(|host| host.pid.is_some() && host.silent_ms.is_none())
    };
    fixture.wait_at(leader, "the old leader is back", is_back).await.map(drop)
}
