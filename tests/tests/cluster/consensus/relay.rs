//! In a large fleet, each non-voting host follows one member of the Raft group, which relays its
//! calls to the leader.
//!
//! These tests lower `cluster.relay_above`, so that three voters and one follower count as a large
//! fleet.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use api::v1::{self, agent_client::AgentClient};
use demo::{programs::Released, releases::Recipe, trust};
use serde_json::json;
use tests::{Network, TestFleet, cluster_show, host, poll_until};
use tonic::{Code, transport::Channel};

const DEFAULT: &str = "[cluster]\n";
const LARGE: &str = "[cluster]\nrelay_above = 3\n";
const UNCHANGED: (&str, &str) = (DEFAULT, DEFAULT);

/// Host indexes by role.
struct Roles {
    leader: usize,
    voters: Vec<usize>,
    follower: usize,
}

async fn roles(fixture: &mut TestFleet) -> Result<Roles> {
    let leader = fixture.leader().await?;
    let voters = cluster_show(fixture, leader).await?.voters;
    let voters =
        voters.iter().map(|voter| fixture.number(&voter.host)).collect::<Result<Vec<_>>>()?;
    let follower = fixture.other_than(&voters)?;
    Ok(Roles { leader, voters, follower })
}

/// Restarts these agents with a threshold that enables relaying.
async fn enable_relaying(fixture: &mut TestFleet, numbers: &[usize]) -> Result<()> {
    restart(fixture, numbers, (DEFAULT, LARGE)).await
}

/// Restarts these agents one by one, with a part of their configuration replaced.
async fn restart(
    fixture: &mut TestFleet,
    numbers: &[usize],
    (old, new): (&str, &str),
) -> Result<()> {
    for &number in numbers {
        fixture.fleet.stop(number).await?;
        let config = &fixture.fleet.agents[number].config;
        fs::write(config, fs::read_to_string(config)?.replace(old, new))?;
        fixture.fleet.start(number)?;
        fixture
            .wait_at(number, "the agent is back", |status| !status.stale && status.leader.is_some())
            .await?;
    }
    Ok(())
}

/// Restarts the other voters until `voter` leads.
async fn make_leader(fixture: &mut TestFleet, voter: usize, follower: usize) -> Result<()> {
    for _ in 0..10 {
        let leader = fixture.leader().await?;
        if leader == voter {
            return Ok(());
        }
        // With the third voter stopped, the leader can only hand over to `voter`.
        let third = fixture.other_than(&[voter, leader, follower])?;
        fixture.fleet.stop(third).await?;
        restart(fixture, &[leader], UNCHANGED).await?;
        fixture.fleet.start(third)?;
        fixture
            .wait_at(third, "the agent is back", |status| !status.stale && status.leader.is_some())
            .await?;
    }
    bail!("leadership did not move to {}", fixture.fleet.agents[voter].host)
}

/// The members that this host has followed, in order.
fn followed_members(fixture: &TestFleet, follower: usize) -> Vec<usize> {
    let agents = &fixture.fleet.agents;
    let log = fs::read_to_string(&agents[follower].log).unwrap_or_default();
    let member =
        |line: &str| agents.iter().position(|agent| line.contains(&agent.advertised.to_string()));
    log.lines().filter(|line| line.contains("follows a member")).filter_map(member).collect()
}

/// The member that this host followed most recently.
fn last_followed(fixture: &TestFleet, follower: usize) -> Option<usize> {
    followed_members(fixture, follower).pop()
}

/// Cuts the follower off from the leader, and waits until it follows another member.
async fn partition_from_leader(
    fixture: &TestFleet,
    network: &Network,
    roles: &Roles,
) -> Result<usize> {
    network.partition(roles.follower, roles.leader);
    let other = || last_followed(fixture, roles.follower).filter(|member| *member != roles.leader);
    poll_until("the host follows a member other than the leader", async || other()).await
}

/// Waits until the leader knows the current pid of the follower's service. Only sightings report
/// that pid, so this proves that a sighting has arrived.
async fn wait_for_sighting(fixture: &TestFleet, roles: &Roles) -> Result<()> {
    let agent = &fixture.fleet.agents[roles.follower];
    let pid = tests::service_pid(agent)?;
    let has_sighting = |status: &v1::StatusResponse| {
        host(status, &agent.host)
            .is_some_and(|host| host.pid == Some(pid) && host.silent_ms.is_none())
    };
    fixture
        .wait_at(roles.leader, "the leader has a new sighting of the follower", has_sighting)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn relayed_host_updates_and_survives_member_loss() -> Result<()> {
    let (mut fixture, network) = TestFleet::proxied(4).await?;
    let voters = roles(&mut fixture).await?.voters;
    enable_relaying(&mut fixture, &voters).await?;
    let roles = roles(&mut fixture).await?;
    let member = partition_from_leader(&fixture, &network, &roles).await?;
    fixture.serve(&Recipe::good("release-2")).await?;
    wait_for_sighting(&fixture, &roles).await?;

    network.partition(roles.follower, member);
    fixture.serve(&Recipe::good("release-3")).await?;
    wait_for_sighting(&fixture, &roles).await
}

/// Waits until the follower follows its assigned member, and returns that member.
async fn wait_for_assigned_member(
    fixture: &mut TestFleet,
    voters: &[usize],
    follower: usize,
) -> Result<usize> {
    let hash: usize = fixture.fleet.agents[follower].host.bytes().map(usize::from).sum();
    poll_until("the host follows its assigned member, which does not lead", async || {
        let leader = fixture.leader().await.ok()?;
        // Mirrors how agents assign hosts to members.
        let others: Vec<usize> = voters.iter().copied().filter(|voter| *voter != leader).collect();
        let usual = voters[hash % voters.len()];
        let assigned =
            if usual == leader { others[hash / voters.len() % others.len()] } else { usual };
        last_followed(fixture, follower).filter(|member| *member == assigned)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_prefers_assigned_member_unless_it_leads() -> Result<()> {
    let mut fixture = TestFleet::formed(4).await?;
    let Roles { mut voters, follower, .. } = roles(&mut fixture).await?;
    enable_relaying(&mut fixture, &voters).await?;
    voters.sort_unstable();
    let assigned = wait_for_assigned_member(&mut fixture, &voters, follower).await?;
    fixture.fleet.stop(assigned).await?;
    poll_until("the host follows another member", async || {
        last_followed(&fixture, follower).filter(|member| *member != assigned)
    })
    .await?;
    fixture.fleet.start(assigned)?;
    let assigned = wait_for_assigned_member(&mut fixture, &voters, follower).await?;

    let mut tries = 0..10;
    while wait_for_assigned_member(&mut fixture, &voters, follower).await? == assigned {
        tries.next().context("the assigned member did not stay leader")?;
        make_leader(&mut fixture, assigned, follower).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn host_follows_leader_only_as_last_resort() -> Result<()> {
    let (mut fixture, network) = TestFleet::proxied(4).await?;
    let Roles { mut voters, follower, .. } = roles(&mut fixture).await?;
    enable_relaying(&mut fixture, &voters).await?;
    voters.sort_unstable();
    let assigned = wait_for_assigned_member(&mut fixture, &voters, follower).await?;
    let leader = fixture.leader().await?;
    let third = fixture.other_than(&[assigned, leader, follower])?;
    // After a rollout, the member is relaying and the follower knows the leader.
    fixture.serve(&Recipe::good("release-2")).await?;
    wait_for_sighting(&fixture, &Roles { leader, voters, follower }).await?;
    let wait_until_following = async |member, description| {
        poll_until(description, async || {
            last_followed(&fixture, follower).filter(|followed| *followed == member)
        })
        .await
    };
    let before = followed_members(&fixture, follower).len();
    network.partition(follower, assigned);
    wait_until_following(third, "the host follows the third voter").await?;
    assert!(
        !followed_members(&fixture, follower)[before..].contains(&leader),
        "the host followed the leader in between"
    );

    network.partition(follower, third);
    wait_until_following(leader, "the host follows the leader").await?;
    network.heal();
    network.partition(follower, assigned);
    wait_until_following(third, "the host follows the third voter again").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hosts_call_leader_directly_if_it_refuses_relays() -> Result<()> {
    let (mut fixture, network) = TestFleet::proxied(4).await?;
    let roles = roles(&mut fixture).await?;
    let others: Vec<usize> =
        roles.voters.iter().copied().filter(|voter| *voter != roles.leader).collect();
    enable_relaying(&mut fixture, &others).await?;
    // On a busy machine leadership may have moved meanwhile.
    make_leader(&mut fixture, roles.leader, roles.follower).await?;
    let member = partition_from_leader(&fixture, &network, &roles).await?;
    let find_warning =
        || fs::read_to_string(&fixture.fleet.agents[member].log).ok()?.find("cannot relay");
    poll_until("the member says that it cannot relay", async || find_warning()).await?;
    network.heal();
    fixture.serve(&Recipe::good("release-2")).await?;
    wait_for_sighting(&fixture, &roles).await
}

tests::for_each_release!(relaying_works_with_older_agents);

async fn relaying_works_with_older_agents(release: Released) -> Result<()> {
    let mut fixture = TestFleet::plaintext(4).await?;
    let released = Some(release.agent()?);
    fixture.fleet.agents.iter_mut().for_each(|agent| agent.program.clone_from(&released));
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let Roles { leader, voters, follower } = roles(&mut fixture).await?;
    let newer: Vec<usize> = voters.into_iter().filter(|voter| *voter != leader).collect();
    for number in newer.iter().chain([&follower]) {
        fixture.fleet.agents[*number].program = None;
    }
    enable_relaying(&mut fixture, &newer).await?;
    restart(&mut fixture, &[follower], UNCHANGED).await?;
    // On a busy machine leadership may have moved meanwhile.
    make_leader(&mut fixture, leader, follower).await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let current_roles = roles(&mut fixture).await?;
    wait_for_sighting(&fixture, &current_roles).await?;

    fixture.fleet.agents[follower].program = released;
    restart(&mut fixture, &[follower], UNCHANGED).await?;
    fixture.fleet.agents[leader].program = None;
    enable_relaying(&mut fixture, &[leader]).await?;
    fixture.serve(&Recipe::good("release-2")).await?;
    let current_roles = roles(&mut fixture).await?;
    wait_for_sighting(&fixture, &current_roles).await
}

/// A client of the agent `at`, with the certificate of host `caller`.
async fn agent_client(
    fixture: &TestFleet,
    caller: usize,
    at: usize,
) -> Result<AgentClient<Channel>> {
    let channel =
        trust::connect_as(fixture.fleet.credentials_of(caller)?, fixture.fleet.agents[at].address);
    Ok(AgentClient::new(channel.await?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_members_relay_and_only_for_one_hop() -> Result<()> {
    let mut fixture = TestFleet::formed(4).await?;
    for is_large in [false, true] {
        if is_large {
            let voters = roles(&mut fixture).await?.voters;
            enable_relaying(&mut fixture, &voters).await?;
        }
        let Roles { leader, voters, follower } = roles(&mut fixture).await?;
        let member = voters.into_iter().find(|voter| *voter != leader).context("no other voter")?;
        let cluster = cluster_show(&fixture, leader).await?.cluster;
        let leader_host = &fixture.fleet.agents[leader].host;
        let report = json!({ "host": leader_host, "service": "web", "report": { "runs": { "release": null } } });
        let command = json!({ "proposer": format!("{leader_host}/test"), "sequence": 1, "at": 0, "act": { "report": report } });
        let report = |may_relay| v1::ProposeRequest {
            version: 1,
            cluster: cluster.clone(),
            command: command.to_string().into(),
            warrant: None,
            may_relay,
        };
        let denied = Some(Code::PermissionDenied);

        for (caller, expected) in
            [(follower, denied), (member, if is_large { None } else { denied })]
        {
            let mut client = agent_client(&fixture, caller, leader).await?;
            let batch = v1::RelaySightingsRequest {
                version: 1,
                cluster: cluster.clone(),
                sightings: vec![],
            };
            assert_eq!(
                client.relay_sightings(batch).await.err().map(|status| status.code()),
                expected
            );
            assert_eq!(
                client.propose(report(false)).await.err().map(|status| status.code()),
                expected
            );
        }

        let mut client = agent_client(&fixture, follower, member).await?;
        assert_eq!(client.propose(report(true)).await.err().map(|status| status.code()), denied);
        let sighting = v1::SightRequest {
            version: 1,
            cluster: cluster.clone(),
            host: leader_host.clone(),
            may_relay: true,
            ..Default::default()
        };
        assert_eq!(client.sight(sighting).await.err().map(|status| status.code()), denied);

        if is_large {
            let follower_host = &fixture.fleet.agents[follower].host;
            let sighting = |bytes| v1::SightRequest {
                version: 1,
                cluster: cluster.clone(),
                host: follower_host.clone(),
                sightings: format!("{{{}}}", " ".repeat(bytes)).into(),
                may_relay: true,
                ..Default::default()
            };
            poll_until("the member relays", async || client.sight(sighting(0)).await.ok()).await?;
            let refused = client.sight(sighting(1 << 20)).await.err().map(|status| status.code());
            assert_eq!(refused, Some(Code::FailedPrecondition), "one host must not fill a batch");
        }
        for may_relay in [false, true] {
            let listed = client.listed(v1::ListedRequest {
                version: 1,
                cluster: cluster.clone(),
                may_relay,
            });
            let listed = listed.await.map(|listed| listed.into_inner().addresses.len());
            let target_health = v1::StandingRequest {
                version: 1,
                cluster: cluster.clone(),
                host: leader_host.clone(),
                group: "arn:aws:none".into(),
                address: "127.0.0.1:80".into(),
                age_ms: 0,
                may_relay,
            };
            let refusal = client
                .standing(target_health)
                .await
                .err()
                .context("an undeclared group should be refused")?;
            if is_large && may_relay {
                assert_eq!(listed?, 4);
                ensure!(refusal.message().contains("declares no service"), "{refusal}");
            } else {
                assert_eq!(listed.map_err(|status| status.code()), Err(Code::FailedPrecondition));
                assert_eq!(refusal.code(), Code::FailedPrecondition);
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn unchanged_assignment_is_repeated_only_for_older_hosts() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    let agent = &fixture.fleet.agents[0];
    let channel = trust::connect_as(fixture.fleet.credentials_of(0)?, agent.address).await?;
    let cluster = fixture.fleet.status().await?.cluster;

    for accepts_unchanged in [false, true] {
        let request = v1::FollowRequest {
            version: 1,
            cluster: cluster.clone(),
            host: agent.host.clone(),
            accepts_unchanged,
        };
        let mut stream = AgentClient::new(channel.clone()).follow(request).await?.into_inner();
        let mut omitted = Vec::new();
        for _ in 0..4 {
            let response = stream.message().await?.context("the stream has ended")?;
            assert_eq!(response.assignment.is_empty(), response.unchanged_at.is_some());
            omitted.push(response.assignment.is_empty());
        }
        assert_eq!((omitted[0], omitted.contains(&true)), (false, accepts_unchanged));
    }
    Ok(())
}
