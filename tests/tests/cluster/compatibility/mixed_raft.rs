//! Raft between current agents and those of earlier releases that support TLS, with either version
//! as the leader.
//!
//! Each test stops one of three voters, so that every quorum needs both releases.

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use demo::{fleet::SERVICE, programs::Released, releases::Recipe};
use tests::{AgentCommand, TestFleet, client, cluster_show, poll_until, test_operator};
use tokio::task::JoinSet;

/// Enough entries to get the start of the log purged: agents snapshot every 1,000 entries and keep
/// the last 500.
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
async fn old_cluster(release: Released) -> Result<(TestFleet, Hosts)> {
    let mut fixture = TestFleet::new(3).await?;
    for number in 0..3 {
        start(&mut fixture, number, Version::Old(release))?;
    }
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let leader = fixture.leader().await?;
    let follower = fixture.other_than(&[leader])?;
    let other = fixture.other_than(&[leader, follower])?;
    Ok((fixture, Hosts { leader, follower, other }))
}

fn start(fixture: &mut TestFleet, number: usize, version: Version) -> Result<()> {
    fixture.fleet.agents[number].program = match version {
        Version::Old(release) => Some(release.agent()?),
        Version::New => None,
    };
    fixture.fleet.start(number)
}

/// Restarts a follower as `version`, with election timeouts that outlast the test: it can lead only
/// after a hand-over.
async fn restart_without_elections(
    fixture: &mut TestFleet,
    number: usize,
    version: Version,
) -> Result<()> {
    fixture.fleet.stop(number).await?;
    disable_elections(fixture, number)?;
    start(fixture, number, version)?;
    fixture.wait_at(number, "the host follows again", |status| !status.stale).await.map(drop)
}

fn disable_elections(fixture: &TestFleet, number: usize) -> Result<()> {
    let config = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[number].config);
    config.replace("election_min = \"800ms\"", "election_min = \"9m\"")?;
    config.replace("election_max = \"1500ms\"", "election_max = \"10m\"")
}

/// Waits until a quorum confirms that this host leads.
async fn wait_until_leader(fixture: &TestFleet, number: usize) -> Result<()> {
    let host = &fixture.fleet.agents[number].host;
    let confirmed =
        |cluster: &v1::ClusterShowResponse| !cluster.stale && cluster.leader.as_ref() == Some(host);
    poll_until(&format!("{host} leads"), async || {
        cluster_show(fixture, number).await.ok().filter(confirmed)
    })
    .await
    .map(drop)
}

/// Commits at least `entries` log entries through one agent. Each adds an event.
async fn commit(fixture: &TestFleet, number: usize, entries: usize) -> Result<()> {
    let agent = &fixture.fleet.agents[number];
    let request = v1::HostRequest {
        service: SERVICE.into(),
        host: agent.host.clone(),
        by: test_operator("fill the log"),
    };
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

/// Waits until the follower has every event that the leader has now. A voter lists events from its
/// own replica.
async fn wait_for_catch_up(fixture: &TestFleet, follower: usize, leader: usize) -> Result<()> {
    // The text of events differs between releases, so only their identities are compared.
    let events = async |number| -> Result<Vec<_>> {
        let events = fixture.events_at(number).await?;
        Ok(events.into_iter().map(|event| (event.cursor, event.at_ms, event.kind)).collect())
    };
    let expected = events(leader).await?;
    let has_all = async || events(follower).await.ok()?.starts_with(&expected).then_some(());
    poll_until("the follower catches up", has_all).await
}

/// Kills the leader, and makes an agent of version `candidate` win the election. It needs the vote
/// of the only other running agent, whose version is `voter`.
///
/// Returns the hosts by their new roles. The killed leader is `other`.
async fn force_election(
    release: Released,
    candidate: Version,
    voter: Version,
) -> Result<(TestFleet, Hosts)> {
    let (mut fixture, Hosts { leader, follower, other }) = old_cluster(release).await?;
    fixture.fleet.stop(follower).await?;
    start(&mut fixture, follower, candidate)?;
    fixture.wait_at(follower, "the host follows again", |status| !status.stale).await?;
    // The voter misses an entry, so it cannot win.
    fixture.fleet.stop(other).await?;
    commit(&fixture, leader, 1).await?;
    fixture.fleet.kill(leader)?;
    start(&mut fixture, other, voter)?;
    wait_until_leader(&fixture, follower).await?;
    Ok((fixture, Hosts { leader: follower, follower: other, other: leader }))
}

async fn check_election_and_replication(
    release: Released,
    leader_version: Version,
    follower_version: Version,
) -> Result<()> {
    let (mut fixture, Hosts { leader, follower, other }) =
        force_election(release, leader_version, follower_version).await?;
    commit(&fixture, leader, 1).await?;
    wait_for_catch_up(&fixture, follower, leader).await?;

    start(&mut fixture, other, leader_version)?;
    wait_for_catch_up(&fixture, other, leader).await?;
    fixture.fleet.stop(follower).await?;
    commit(&fixture, leader, ENTRIES_TO_PURGE).await?;
    // Change the leader to force a snapshot transfer. This leader keeps the entries that it is
    // still trying to send to the stopped follower, but its successor has already purged them.
    fixture.fleet.stop(leader).await?;
    start(&mut fixture, follower, follower_version)?;
    wait_until_leader(&fixture, other).await?;
    commit(&fixture, other, 1).await?;
    wait_for_catch_up(&fixture, follower, other).await?;
    // The API does not show whether a snapshot was used. The new agent logs that, as the sender or
    // as the receiver.
    let (witness, line) = match leader_version {
        Version::New => (other, "sent a snapshot"),
        Version::Old(_) => (follower, "received a snapshot"),
    };
    let log = &fixture.fleet.agents[witness].log;
    poll_until(&format!("the log has {line:?}"), async || {
        fs::read_to_string(log).ok()?.contains(line).then_some(())
    })
    .await?;

    // The follower restarts from the snapshot that it received.
    fixture.fleet.stop(follower).await?;
    start(&mut fixture, follower, follower_version)?;
    fixture.wait_at(follower, "a quorum is back", |status| !status.stale).await?;
    wait_for_catch_up(&fixture, follower, other).await
}

async fn old_leader_replicates_to_new_follower(release: Released) -> Result<()> {
    check_election_and_replication(release, Version::Old(release), Version::New).await
}

async fn new_leader_replicates_to_old_follower(release: Released) -> Result<()> {
    check_election_and_replication(release, Version::New, Version::Old(release)).await
}

/// The successor needs the vote of the leader that stops. That leader's lease is still valid, so it
/// grants the vote only if it recognises the request as a hand-over.
async fn handover_between_versions_needs_no_timeout(release: Released) -> Result<()> {
    let (mut fixture, Hosts { leader: first, follower: second, other: third }) =
        old_cluster(release).await?;
    restart_without_elections(&mut fixture, second, Version::New).await?;
    restart_without_elections(&mut fixture, third, Version::Old(release)).await?;

    fixture.fleet.stop(third).await?;
    commit(&fixture, first, 1).await?;
    fixture.fleet.stop(first).await?;
    start(&mut fixture, third, Version::Old(release))?;
    wait_until_leader(&fixture, second).await.context("from old to new")?;

    commit(&fixture, second, 1).await?;
    fixture.fleet.stop(second).await?;
    disable_elections(&fixture, first)?;
    start(&mut fixture, first, Version::Old(release))?;
    wait_until_leader(&fixture, third).await.context("from new to old")?;
    commit(&fixture, third, 1).await?;
    wait_for_catch_up(&fixture, first, third).await
}

tests::for_each_release!(
    from level 2:
    old_leader_replicates_to_new_follower,
    new_leader_replicates_to_old_follower,
    handover_between_versions_needs_no_timeout
);
