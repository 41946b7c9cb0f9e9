//! Raft between today's agents and those of earlier releases with TLS, in both directions.
//!
//! Each test stops one of three voters, so that every quorum needs both releases.

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use demo::{fleet::SERVICE, programs::Released, releases::Recipe};
use tests::{OneDaemon, Stage, by, client, show, within};
use tokio::task::JoinSet;

/// Agents take a snapshot every 1,000 entries and keep the last 500, so this many purge the start of the log.
const ENTRIES_TO_PURGE: usize = 1200;
/// Concurrent callers that fill the log.
const CALLERS: usize = 8;

#[derive(Clone, Copy)]
enum Version {
    Old(Released),
    New,
}

/// The hosts of a cluster, by their roles when it formed.
struct Hosts {
    leader: usize,
    follower: usize,
    other: usize,
}

/// Three old agents that run a service.
async fn old_cluster(release: Released) -> Result<(Stage, Hosts)> {
    let mut stage = Stage::set(3).await?;
    for number in 0..3 {
        start(&mut stage, number, Version::Old(release))?;
    }
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let leader = stage.leader().await?;
    let follower = stage.other_than(&[leader])?;
    let other = stage.other_than(&[leader, follower])?;
    Ok((stage, Hosts { leader, follower, other }))
}

fn start(stage: &mut Stage, number: usize, version: Version) -> Result<()> {
    stage.fleet.agents[number].program = match version {
        Version::Old(release) => Some(release.agent()?),
        Version::New => None,
    };
    stage.fleet.start(number)
}

/// Restarts a follower as `version`, with election timeouts that outlast the test: it can lead only after a hand-over.
async fn restart_without_elections(stage: &mut Stage, number: usize, version: Version) -> Result<()> {
    stage.fleet.stop(number).await?;
    disable_elections(stage, number)?;
    start(stage, number, version)?;
    stage.wait_at(number, "it follows again", |status| !status.stale).await.map(drop)
}

fn disable_elections(stage: &Stage, number: usize) -> Result<()> {
    let config = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[number].config);
    config.replace("election_min = \"800ms\"", "election_min = \"9m\"")?;
    config.replace("election_max = \"1500ms\"", "election_max = \"10m\"")
}

/// Waits until a quorum confirms that this host leads.
async fn leads(stage: &Stage, number: usize) -> Result<()> {
    let host = &stage.fleet.agents[number].host;
    let confirmed = |shown: &v1::ClusterShowResponse| !shown.stale && shown.leader.as_ref() == Some(host);
    within(&format!("{host} leads"), async || show(stage, number).await.ok().filter(confirmed))
        .await
        .map(drop)
}

/// Commits at least `entries` log entries through one agent. Each adds an event.
async fn commit(stage: &Stage, number: usize, entries: usize) -> Result<()> {
    let agent = &stage.fleet.agents[number];
    let request =
        v1::HostRequest { service: SERVICE.into(), host: agent.host.clone(), by: by("fill the log") };
    let mut callers = JoinSet::new();
    for _ in 0..entries.min(CALLERS) {
        let mut client = client(agent.address).await?;
        let request = request.clone();
        callers.spawn(async move {
            for _ in 0..entries.div_ceil(CALLERS) {
                client.exclude_host(request.clone()).await?;
            }
            anyhow::Ok(())
        });
    }
    callers.join_all().await.into_iter().collect()
}

/// Waits until the follower has every event that the leader has now. A voter lists events from its own replica.
async fn catches_up(stage: &Stage, follower: usize, leader: usize) -> Result<()> {
    // Each release words the events in its own way, so only their identities are compared.
    let events = async |number| -> Result<Vec<_>> {
        let events = stage.events_at(number).await?;
        Ok(events.into_iter().map(|event| (event.cursor, event.at_ms, event.kind)).collect())
    };
    let expected = events(leader).await?;
    let has_all = async || events(follower).await.ok()?.starts_with(&expected).then_some(());
    within("the follower catches up", has_all).await
}

/// Kills the leader, and has a `candidate` agent elected by the only other voter, which is a `voter` agent.
///
/// Returns the hosts by their new roles. The killed one is `other`.
async fn elected(release: Released, candidate: Version, voter: Version) -> Result<(Stage, Hosts)> {
    let (mut stage, Hosts { leader, follower, other }) = old_cluster(release).await?;
    stage.fleet.stop(follower).await?;
    start(&mut stage, follower, candidate)?;
    stage.wait_at(follower, "it follows again", |status| !status.stale).await?;
    // The voter misses an entry, so it cannot win.
    stage.fleet.stop(other).await?;
    commit(&stage, leader, 1).await?;
    stage.fleet.kill(leader)?;
    start(&mut stage, other, voter)?;
    leads(&stage, follower).await?;
    Ok((stage, Hosts { leader: follower, follower: other, other: leader }))
}

async fn is_elected_replicates_and_sends_a_snapshot(
    release: Released,
    leading: Version,
    following: Version,
) -> Result<()> {
    let (mut stage, Hosts { leader, follower, other }) = elected(release, leading, following).await?;
    commit(&stage, leader, 1).await?;
    catches_up(&stage, follower, leader).await?;

    start(&mut stage, other, leading)?;
    catches_up(&stage, other, leader).await?;
    stage.fleet.stop(follower).await?;
    commit(&stage, leader, ENTRIES_TO_PURGE).await?;
    // A leader postpones the purge of entries that it is trying to send. Its successor has purged them as a follower.
    stage.fleet.stop(leader).await?;
    start(&mut stage, follower, following)?;
    leads(&stage, other).await?;
    commit(&stage, other, 1).await?;
    catches_up(&stage, follower, other).await?;
    // The API does not show how a follower caught up. The new agent, at either end, logs it.
    let (witness, line) = match leading {
        Version::New => (other, "sent a snapshot"),
        Version::Old(_) => (follower, "received a snapshot"),
    };
    let log = &stage.fleet.agents[witness].log;
    within(&format!("the log has {line:?}"), async || {
        fs::read_to_string(log).ok()?.contains(line).then_some(())
    })
    .await?;

    // The follower restarts from the snapshot that it received.
    stage.fleet.stop(follower).await?;
    start(&mut stage, follower, following)?;
    stage.wait_at(follower, "a quorum is back", |status| !status.stale).await?;
    catches_up(&stage, follower, other).await
}

async fn an_old_leader_is_elected_by_a_new_follower_and_sends_it_entries_and_a_snapshot(
    release: Released,
) -> Result<()> {
    is_elected_replicates_and_sends_a_snapshot(release, Version::Old(release), Version::New).await
}

async fn a_new_leader_is_elected_by_an_old_follower_and_sends_it_entries_and_a_snapshot(
    release: Released,
) -> Result<()> {
    is_elected_replicates_and_sends_a_snapshot(release, Version::New, Version::Old(release)).await
}

/// The successor needs the vote of the leader that stops. That leader's lease is still valid, so it grants the vote
/// only if it recognises the request as a hand-over.
async fn leadership_is_handed_from_old_to_new_and_back_without_an_election_timeout(
    release: Released,
) -> Result<()> {
    let (mut stage, Hosts { leader: first, follower: second, other: third }) = old_cluster(release).await?;
    restart_without_elections(&mut stage, second, Version::New).await?;
    restart_without_elections(&mut stage, third, Version::Old(release)).await?;

    stage.fleet.stop(third).await?;
    commit(&stage, first, 1).await?;
    stage.fleet.stop(first).await?;
    start(&mut stage, third, Version::Old(release))?;
    leads(&stage, second).await.context("from old to new")?;

    commit(&stage, second, 1).await?;
    stage.fleet.stop(second).await?;
    disable_elections(&stage, first)?;
    start(&mut stage, first, Version::Old(release))?;
    leads(&stage, third).await.context("from new to old")?;
    commit(&stage, third, 1).await?;
    catches_up(&stage, first, third).await
}

tests::for_each_release!(
    from level 2:
    an_old_leader_is_elected_by_a_new_follower_and_sends_it_entries_and_a_snapshot,
    a_new_leader_is_elected_by_an_old_follower_and_sends_it_entries_and_a_snapshot,
    leadership_is_handed_from_old_to_new_and_back_without_an_election_timeout
);
