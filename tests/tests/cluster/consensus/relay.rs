//! In a large fleet hosts reach the leader through the member that they follow. Here four hosts are many: three vote, and one follows.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use api::v1::{self, agent_client::AgentClient};
use demo::{programs::Released, releases::Recipe, trust};
use serde_json::json;
use tests::{Stage, Wires, host, show, within};
use tonic::{Code, transport::Channel};

const USUAL: &str = "[cluster]\n";
const LARGE: &str = "[cluster]\nrelay_above = 3\n";
const AS_IT_IS: (&str, &str) = (USUAL, USUAL);

/// Who is what, by number.
struct Roles {
    leader: usize,
    voters: Vec<usize>,
    follower: usize,
}

async fn roles(stage: &mut Stage) -> Result<Roles> {
    let leader = stage.leader().await?;
    let voters = show(stage, leader).await?.voters;
    let voters = voters.iter().map(|voter| stage.number(&voter.host)).collect::<Result<Vec<_>>>()?;
    let follower = stage.other_than(&voters)?;
    Ok(Roles { leader, voters, follower })
}

/// Has these agents take the fleet for a large one.
async fn relay(stage: &mut Stage, numbers: &[usize]) -> Result<()> {
    restart(stage, numbers, (USUAL, LARGE)).await
}

/// Restarts these agents one by one, with a part of their configuration replaced.
async fn restart(stage: &mut Stage, numbers: &[usize], (old, new): (&str, &str)) -> Result<()> {
    for &number in numbers {
        stage.fleet.stop(number).await?;
        let config = &stage.fleet.agents[number].config;
        fs::write(config, fs::read_to_string(config)?.replace(old, new))?;
        stage.fleet.start(number)?;
        stage.wait_at(number, "it is back", |status| !status.stale && status.leader.is_some()).await?;
    }
    Ok(())
}

/// Restarts the other voters until this one leads.
async fn make_lead(stage: &mut Stage, voter: usize, follower: usize) -> Result<()> {
    for _ in 0..10 {
        let leader = stage.leader().await?;
        if leader == voter {
            return Ok(());
        }
        // With the third voter away, a leader that stops has nobody else to hand over to.
        let third = stage.other_than(&[voter, leader, follower])?;
        stage.fleet.stop(third).await?;
        restart(stage, &[leader], AS_IT_IS).await?;
        stage.fleet.start(third)?;
        stage.wait_at(third, "it is back", |status| !status.stale && status.leader.is_some()).await?;
    }
    bail!("the lead does not come to {}", stage.fleet.agents[voter].host)
}

/// The members that this host has followed, in order.
fn all_followed(stage: &Stage, follower: usize) -> Vec<usize> {
    let agents = &stage.fleet.agents;
    let log = fs::read_to_string(&agents[follower].log).unwrap_or_default();
    let member = |line: &str| agents.iter().position(|agent| line.contains(&agent.advertised.to_string()));
    log.lines().filter(|line| line.contains("follows a member")).filter_map(member).collect()
}

/// The member that this host began to follow last.
fn followed(stage: &Stage, follower: usize) -> Option<usize> {
    all_followed(stage, follower).pop()
}

/// Cuts the follower off from the leader, and waits until it follows another member.
async fn part(stage: &Stage, wires: &Wires, roles: &Roles) -> Result<usize> {
    wires.part(roles.follower, roles.leader);
    let other = || followed(stage, roles.follower).filter(|member| *member != roles.leader);
    within("it follows another member than the leader", async || other()).await
}

/// Waits until the leader knows the pid that the follower's service has now, which only a sighting tells.
async fn is_seen(stage: &Stage, roles: &Roles) -> Result<()> {
    let agent = &stage.fleet.agents[roles.follower];
    let pid = tests::service_pid(agent)?;
    let seen = |status: &v1::StatusResponse| {
        host(status, &agent.host).is_some_and(|host| host.pid == Some(pid) && host.silent_ms.is_none())
    };
    stage.wait_at(roles.leader, "the leader has a new sighting of the follower", seen).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_is_seen_and_rolled_without_a_connection_to_the_leader_and_when_its_member_is_lost()
-> Result<()> {
    let (mut stage, wires) = Stage::wired(4).await?;
    let voters = roles(&mut stage).await?.voters;
    relay(&mut stage, &voters).await?;
    let roles = roles(&mut stage).await?;
    let member = part(&stage, &wires, &roles).await?;
    stage.serve(&Recipe::good("release-2")).await?;
    is_seen(&stage, &roles).await?;

    wires.part(roles.follower, member);
    stage.serve(&Recipe::good("release-3")).await?;
    is_seen(&stage, &roles).await
}

/// Waits until the follower is with the member whose share it is, and returns that one.
async fn follows_own(stage: &mut Stage, voters: &[usize], follower: usize) -> Result<usize> {
    let lot: usize = stage.fleet.agents[follower].host.bytes().map(usize::from).sum();
    within("it follows its own member, which does not lead", async || {
        let leader = stage.leader().await.ok()?;
        // As agents share the hosts out.
        let others: Vec<usize> = voters.iter().copied().filter(|voter| *voter != leader).collect();
        let usual = voters[lot % voters.len()];
        let own = if usual == leader { others[lot / voters.len() % others.len()] } else { usual };
        followed(stage, follower).filter(|member| *member == own)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_host_returns_to_its_own_member_when_that_is_back_and_leaves_it_when_it_leads() -> Result<()> {
    let mut stage = Stage::formed(4).await?;
    let Roles { mut voters, follower, .. } = roles(&mut stage).await?;
    relay(&mut stage, &voters).await?;
    voters.sort_unstable();
    let own = follows_own(&mut stage, &voters, follower).await?;
    stage.fleet.stop(own).await?;
    within("it follows another", async || followed(&stage, follower).filter(|member| *member != own)).await?;
    stage.fleet.start(own)?;
    let own = follows_own(&mut stage, &voters, follower).await?;

    let mut tries = 0..10;
    while follows_own(&mut stage, &voters, follower).await? == own {
        tries.next().context("its member does not keep the lead")?;
        make_lead(&mut stage, own, follower).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn a_host_whose_member_is_out_of_reach_turns_to_the_leader_last_and_leaves_it_for_any_member()
-> Result<()> {
    let (mut stage, wires) = Stage::wired(4).await?;
    let Roles { mut voters, follower, .. } = roles(&mut stage).await?;
    relay(&mut stage, &voters).await?;
    voters.sort_unstable();
    let own = follows_own(&mut stage, &voters, follower).await?;
    let leader = stage.leader().await?;
    let third = stage.other_than(&[own, leader, follower])?;
    // By then its member relays, and has told it who leads.
    stage.serve(&Recipe::good("release-2")).await?;
    is_seen(&stage, &Roles { leader, voters, follower }).await?;
    let follows = async |member, what| {
        within(what, async || followed(&stage, follower).filter(|followed| *followed == member)).await
    };
    let before = all_followed(&stage, follower).len();
    wires.part(follower, own);
    follows(third, "it follows the third voter").await?;
    assert!(
        !all_followed(&stage, follower)[before..].contains(&leader),
        "it has followed the leader meanwhile"
    );

    wires.part(follower, third);
    follows(leader, "it follows the leader").await?;
    wires.heal();
    wires.part(follower, own);
    follows(third, "it follows the third voter again").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hosts_call_the_leader_themselves_where_it_takes_nothing_that_is_relayed() -> Result<()> {
    let (mut stage, wires) = Stage::wired(4).await?;
    let roles = roles(&mut stage).await?;
    let others: Vec<usize> = roles.voters.iter().copied().filter(|voter| *voter != roles.leader).collect();
    relay(&mut stage, &others).await?;
    // On a busy machine the lead may have moved meanwhile.
    make_lead(&mut stage, roles.leader, roles.follower).await?;
    let member = part(&stage, &wires, &roles).await?;
    let says = || fs::read_to_string(&stage.fleet.agents[member].log).ok()?.find("cannot relay");
    within("the member says that it cannot relay", async || says()).await?;
    wires.heal();
    stage.serve(&Recipe::good("release-2")).await?;
    is_seen(&stage, &roles).await
}

tests::for_each_release!(older_agents_lead_and_follow_in_a_fleet_that_relays);

async fn older_agents_lead_and_follow_in_a_fleet_that_relays(release: Released) -> Result<()> {
    let mut stage = Stage::plaintext(4).await?;
    let released = Some(release.agent()?);
    stage.fleet.agents.iter_mut().for_each(|agent| agent.program.clone_from(&released));
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let Roles { leader, voters, follower } = roles(&mut stage).await?;
    let newer: Vec<usize> = voters.into_iter().filter(|voter| *voter != leader).collect();
    for number in newer.iter().chain([&follower]) {
        stage.fleet.agents[*number].program = None;
    }
    relay(&mut stage, &newer).await?;
    restart(&mut stage, &[follower], AS_IT_IS).await?;
    // On a busy machine the lead may have moved meanwhile.
    make_lead(&mut stage, leader, follower).await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let now = roles(&mut stage).await?;
    is_seen(&stage, &now).await?;

    stage.fleet.agents[follower].program = released;
    restart(&mut stage, &[follower], AS_IT_IS).await?;
    stage.fleet.agents[leader].program = None;
    relay(&mut stage, &[leader]).await?;
    stage.serve(&Recipe::good("release-2")).await?;
    let now = roles(&mut stage).await?;
    is_seen(&stage, &now).await
}

/// A client of the agent `at`, with the certificate of host `who`.
async fn agent(stage: &Stage, who: usize, at: usize) -> Result<AgentClient<Channel>> {
    let channel = trust::connect_as(stage.fleet.credentials_of(who)?, stage.fleet.agents[at].address);
    Ok(AgentClient::new(channel.await?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_members_of_a_large_fleet_speak_for_others_and_nothing_is_passed_on_twice() -> Result<()> {
    let mut stage = Stage::formed(4).await?;
    for is_large in [false, true] {
        if is_large {
            let voters = roles(&mut stage).await?.voters;
            relay(&mut stage, &voters).await?;
        }
        let Roles { leader, voters, follower } = roles(&mut stage).await?;
        let member = voters.into_iter().find(|voter| *voter != leader).context("another voter")?;
        let cluster = show(&stage, leader).await?.cluster;
        let other = &stage.fleet.agents[leader].host;
        let report = json!({ "host": other, "service": "web", "report": { "runs": { "release": null } } });
        let command = json!({ "proposer": format!("{other}/test"), "sequence": 1, "at": 0, "act": { "report": report } });
        let report = |may_relay| v1::ProposeRequest {
            version: 1,
            cluster: cluster.clone(),
            command: command.to_string().into(),
            warrant: None,
            may_relay,
        };
        let denied = Some(Code::PermissionDenied);

        for (who, expected) in [(follower, denied), (member, if is_large { None } else { denied })] {
            let mut client = agent(&stage, who, leader).await?;
            let batch = v1::RelaySightingsRequest { version: 1, cluster: cluster.clone(), sightings: vec![] };
            assert_eq!(client.relay_sightings(batch).await.err().map(|status| status.code()), expected);
            assert_eq!(client.propose(report(false)).await.err().map(|status| status.code()), expected);
        }

        let mut client = agent(&stage, follower, member).await?;
        assert_eq!(client.propose(report(true)).await.err().map(|status| status.code()), denied);
        let sighting = v1::SightRequest {
            version: 1,
            cluster: cluster.clone(),
            host: other.clone(),
            may_relay: true,
            ..Default::default()
        };
        assert_eq!(client.sight(sighting).await.err().map(|status| status.code()), denied);

        if is_large {
            let own = &stage.fleet.agents[follower].host;
            let sighting = |bytes| v1::SightRequest {
                version: 1,
                cluster: cluster.clone(),
                host: own.clone(),
                sightings: format!("{{{}}}", " ".repeat(bytes)).into(),
                may_relay: true,
                ..Default::default()
            };
            within("the member relays", async || client.sight(sighting(0)).await.ok()).await?;
            let refused = client.sight(sighting(1 << 20)).await.err().map(|status| status.code());
            assert_eq!(refused, Some(Code::FailedPrecondition), "one host is not to fill a batch");
        }
        for may_relay in [false, true] {
            let listed = client.listed(v1::ListedRequest { version: 1, cluster: cluster.clone(), may_relay });
            let listed = listed.await.map(|listed| listed.into_inner().addresses.len());
            let standing = v1::StandingRequest {
                version: 1,
                cluster: cluster.clone(),
                host: other.clone(),
                group: "arn:aws:none".into(),
                address: "127.0.0.1:80".into(),
                age_ms: 0,
                may_relay,
            };
            let standing = client.standing(standing).await.err().context("no such group is declared")?;
            if is_large && may_relay {
                assert_eq!(listed?, 4);
                ensure!(standing.message().contains("declares no service"), "{standing}");
            } else {
                assert_eq!(listed.map_err(|status| status.code()), Err(Code::FailedPrecondition));
                assert_eq!(standing.code(), Code::FailedPrecondition);
            }
        }
    }
    Ok(())
}
