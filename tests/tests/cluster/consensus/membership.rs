//! The Raft group keeps working while hosts join and leave.

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{fleet::SERVICE, releases::Recipe};
use rustix::process::Signal;
use tests::{
    TestFleet, WAIT_TIMEOUT, client, cluster_show, hold, host, phase_of, policy, poll_until,
    run_cli, run_ok, test_operator, web,
};
use tonic::Code;

/// Waits for `count` voters, none of them in `excluded`, and returns their hosts. Also waits until
/// there are no learners, except that a fleet of several hosts with a single voter keeps one
/// learner.
async fn wait_for_voters(
    fixture: &TestFleet,
    agent: usize,
    count: usize,
    excluded: &[String],
) -> Result<Vec<String>> {
    let description = format!("{count} hosts vote, none of {excluded:?}");
    let settled = poll_until(&description, async || {
        let cluster = cluster_show(fixture, agent).await.ok().filter(|cluster| !cluster.stale)?;
        let hosts: Vec<String> = cluster.voters.iter().map(|voter| voter.host.clone()).collect();
        let is_expected = hosts.len() == count && !hosts.iter().any(|host| excluded.contains(host));
        let learners = usize::from(count == 1 && cluster.hosts.len() > 1);
        (is_expected && cluster.learners.len() == learners).then_some(hosts)
    });
    match settled.await {
        Ok(hosts) => Ok(hosts),
        Err(error) => {
            Err(error.context(format!("cluster state: {:#?}", cluster_show(fixture, agent).await)))
        }
    }
}

async fn remove(fixture: &TestFleet, agent: usize, host: &str) -> Result<()> {
    let request =
        v1::RemoveHostRequest { host: host.into(), by: test_operator("its machine is gone") };
    // The call returns `Unavailable` until a lost leader is replaced.
    let description = format!("{host} can be removed");
    let answered = poll_until(&description, async || {
        let mut client = client(fixture.fleet.agents[agent].address).await.ok()?;
        let answer = client.remove_host(request.clone()).await;
        let has_no_leader = answer.as_ref().is_err_and(|status| status.code() == Code::Unavailable);
        (!has_no_leader).then_some(answer)
    });
    answered.await??;
    Ok(())
}

/// Pushes a release through one agent, and waits until every host that is left runs it.
async fn deploy(fixture: &mut TestFleet, agent: usize, name: &str) -> Result<String> {
    let source = fixture.release(&Recipe::good(name))?;
    let push = fixture.push_at(agent, &source, Some(policy())).await??;
    let ended = fixture.watch(&push).wait_for_end().await?;
    ensure!(ended.exit_code == 0, "{name} ended with {ended:#?}");
    let release = push.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    Ok(release)
}

/// Starts six hosts, five of which vote. Also returns the index of the non-voter.
async fn fleet_with_non_voter() -> Result<(TestFleet, usize)> {
    let (fixture, _) = TestFleet::serving(6).await?;
    let voters = wait_for_voters(&fixture, 0, 5, &[]).await?;
    let follower = (0..6).find(|number| !voters.contains(&fixture.fleet.agents[*number].host));
    Ok((fixture, follower.context("missing non-voter")?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn voter_removed_while_stalled_rejoins() -> Result<()> {
    let (mut fixture, follower) = fleet_with_non_voter().await?;
    let pids = fixture.pids().await?;
    let leader = fixture.leader().await?;
    let stalled = fixture.other_than(&[follower, leader])?;
    let name = fixture.fleet.agents[stalled].host.clone();
    fixture.fleet.signal(stalled, Signal::STOP)?;
    remove(&fixture, follower, &name).await?;
    let voters = wait_for_voters(&fixture, follower, 5, std::slice::from_ref(&name)).await?;
    ensure!(voters.contains(&fixture.fleet.agents[follower].host), "{voters:?}");

    // The host is not notified that it lost its vote, and still believes that it has a leader.
    fixture.fleet.signal(stalled, Signal::CONT)?;
    let has_rejoined = |status: &v1::StatusResponse| {
        host(status, &name).is_some_and(|host| host.current.is_some())
    };
    fixture.fleet.wait_for("the host is back", WAIT_TIMEOUT, has_rejoined).await?;
    assert_eq!(fixture.pids().await?, pids, "services must not restart");
    let release = deploy(&mut fixture, stalled, "release-2").await?;
    let status = fixture.wait_at(stalled, "the status is fresh", |status| !status.stale).await?;
    let current = host(&status, &name)
        .and_then(|host| host.current.clone())
        .context("missing current release")?;
    assert_eq!(current.id, release);
    assert_eq!(
        fixture.events_at(stalled).await?,
        fixture.events_at(follower).await?,
        "the host should have caught up"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn host_joins_through_a_follower() -> Result<()> {
    let (mut fixture, follower) = fleet_with_non_voter().await?;
    let joiner = fixture.fleet.add_with_inventory(&[follower])?;
    fixture.fleet.start(joiner)?;
    let name = fixture.fleet.agents[joiner].host.clone();
    let is_serving = |status: &v1::StatusResponse| {
        host(status, &name).is_some_and(|host| {
            host.current.is_some()
                && host.change.is_none()
                && host.availability() == v1::Availability::In
        })
    };
    fixture.fleet.wait_for("the joiner serves", WAIT_TIMEOUT, is_serving).await?;
    fixture.wait_at(joiner, "the joiner gives a fresh status", |status| !status.stale).await?;
    Ok(())
}

/// Waits until this host is in service on `release`, with no change in progress.
async fn wait_until_serving(
    fixture: &TestFleet,
    agent: usize,
    name: &str,
    release: &str,
) -> Result<()> {
    let is_serving = |status: &v1::StatusResponse| {
        host(status, name).is_some_and(|host| {
            host.current.as_ref().is_some_and(|current| current.id == release)
                && host.change.is_none()
                && host.availability() == v1::Availability::In
        })
    };
    fixture.wait_at(agent, &format!("{name} serves {release}"), is_serving).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_voter_is_replaced_only_after_removal() -> Result<()> {
    let (mut fixture, follower) = fleet_with_non_voter().await?;
    let leader = fixture.leader().await?;
    let name = fixture.fleet.agents[leader].host.clone();
    fixture.fleet.destroy_host(leader)?;
    let silent = |status: &v1::StatusResponse| {
        hold(status, "host_silent").is_some_and(|hold| hold.host.as_deref() == Some(&*name))
            || host(status, &name)
                .is_some_and(|host| host.availability() == v1::Availability::Unknown)
    };
    fixture.wait_at(follower, "the lost host is silent", silent).await?;
    let cluster = cluster_show(&fixture, follower).await?;
    assert!(
        cluster.voters.iter().any(|voter| voter.host == name),
        "an unreachable host must keep its vote: {cluster:#?}"
    );

    remove(&fixture, follower, &name).await?;
    let after = wait_for_voters(&fixture, follower, 5, std::slice::from_ref(&name)).await?;
    ensure!(after.contains(&fixture.fleet.agents[follower].host), "{after:?}");
    deploy(&mut fixture, follower, "release-2").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn wiped_host_reuses_its_name_only_after_removal() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(5).await?;
    let release = first.release.context("missing release")?.id;
    let before = cluster_show(&fixture, 0).await?.voters;
    fixture.fleet.destroy_host(3)?;
    fixture.fleet.start(3)?;
    let log = fixture.fleet.agents[3].log.clone();
    let refused = poll_until("the log says that the name is taken", async || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.contains("the fleet rejected this host").then_some(())
    });
    refused.await?;
    remove(&fixture, 0, "h4").await?;
    wait_until_serving(&fixture, 0, "h4", &release).await?;
    let after = poll_until("five hosts vote, the new h4 among them", async || {
        let cluster = cluster_show(&fixture, 0)
            .await
            .ok()
            .filter(|cluster| !cluster.stale && cluster.voters.len() == 5)?;
        let has_new_voter =
            cluster.voters.iter().any(|voter| voter.host == "h4" && !before.contains(voter));
        (has_new_voter && cluster.learners.is_empty()).then_some(cluster.voters)
    });
    let after = after.await?;
    assert_eq!(
        after.iter().filter(|voter| before.contains(voter)).count(),
        4,
        "{before:#?} {after:#?}"
    );

    // A machine that returns under a new name before the old name is removed counts as a second
    // host.
    fixture.fleet.destroy_host(4)?;
    let renamed = fixture.fleet.add()?;
    fixture.fleet.start(renamed)?;
    wait_until_serving(&fixture, 0, "h6", &release).await?;
    remove(&fixture, 0, "h5").await?;
    let after = wait_for_voters(&fixture, 0, 5, &["h5".into()]).await?;
    ensure!(after.contains(&"h6".to_owned()), "{after:?}");
    deploy(&mut fixture, renamed, "release-2").await?;
    Ok(())
}

/// Drains a host, destroys it with its disk, and removes it from the fleet.
async fn decommission(fixture: &mut TestFleet, agent: usize, number: usize) -> Result<()> {
    let name = fixture.fleet.agents[number].host.clone();
    let request = v1::HostRequest {
        service: SERVICE.into(),
        host: name.clone(),
        by: test_operator("it is replaced"),
    };
    client(fixture.fleet.agents[agent].address).await?.drain_host(request).await?;
    let parked = |status: &v1::StatusResponse| phase_of(status, &name) == v1::HostPhase::Parked;
    fixture.wait_at(agent, &format!("{name} is out of service"), parked).await?;
    let description = format!("{name} is no longer a voter");
    let demoted = poll_until(&description, async || {
        let cluster = cluster_show(fixture, agent).await.ok().filter(|cluster| !cluster.stale)?;
        (!cluster.voters.iter().any(|voter| voter.host == name)).then_some(())
    });
    demoted.await?;
    fixture.fleet.destroy_host(number)?;
    remove(fixture, agent, &name).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn all_hosts_can_be_replaced_during_rollouts() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(5).await?;
    let load = fixture.load()?;
    let mut release = first.release.context("missing release")?.id;
    let mut rollouts = vec![first.rollout];
    for number in 0..5 {
        let joiner = fixture.fleet.add()?;
        fixture.fleet.start(joiner)?;
        let name = fixture.fleet.agents[joiner].host.clone();
        let listed = |status: &v1::StatusResponse| host(status, &name).is_some();
        fixture.wait_at(joiner, "the new host has enrolled", listed).await?;
        // Push while the new host joins, and decommission an old host during the rollout. The last
        // old host waits for its slot long after it has handed over its vote, so it must
        // keep following the cluster although all its original peers are gone.
        let mut recipe = Recipe::good(&format!("release-{}", number + 2));
        if number == 4 {
            recipe.start_ms = 3_000;
        }
        let source = fixture.release(&recipe)?;
        let push = fixture.push_at(joiner, &source, Some(policy())).await??;
        wait_until_serving(
            &fixture,
            joiner,
            &name,
            &push.release.clone().context("missing release")?.id,
        )
        .await?;
        decommission(&mut fixture, joiner, number).await?;
        let gone: Vec<usize> = (0..=number).collect();
        let ended = fixture.watch_without(&push, &gone).wait_for_end().await?;
        ensure!((ended.outcome(), ended.exit_code) == (v1::Outcome::Completed, 0), "{ended:#?}");
        release = push.release.context("missing release")?.id;
        rollouts.push(push.rollout);
    }
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));

    let originals: Vec<String> = (1..=5).map(|number| format!("h{number}")).collect();
    let after = wait_for_voters(&fixture, 9, 5, &originals).await?;
    assert_eq!(after.len(), 5, "{after:?}");
    let status = fixture.wait_until_all_serve(&release).await?;
    let web = web(&status).context("missing service")?;
    let hosts: Vec<&str> = web.hosts.iter().map(|host| &*host.host).collect();
    assert_eq!(hosts, ["h10", "h6", "h7", "h8", "h9"], "all five original hosts should be gone");
    let history: Vec<u64> =
        fixture.history_at(9).await?.iter().rev().map(|rollout| rollout.id).collect();
    assert_eq!(history, rollouts, "history should list every rollout in order");
    let converged = poll_until("the agents have the same events", async || {
        let events = fixture.events_at(9).await.ok()?;
        let others = fixture.events_at(5).await.ok()?;
        (events == others).then_some(events)
    });
    let events = converged.await?;
    for kind in ["rollout_began", "rollout_ended"] {
        assert_eq!(
            events.iter().filter(|event| event.kind == kind).count(),
            6,
            "{kind} of each rollout"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn single_host_survives_restart_and_replacement() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let pids = fixture.pids().await?;
    fixture.fleet.kill(0)?;
    fixture.fleet.start(0)?;
    assert_eq!(fixture.pids().await?, pids);
    let release = deploy(&mut fixture, 0, "release-2").await?;

    let other = fixture.fleet.add()?;
    fixture.fleet.start(other)?;
    wait_until_serving(&fixture, other, "h2", &release).await?;
    assert_eq!(
        wait_for_voters(&fixture, other, 1, &[]).await?,
        ["h1"],
        "two hosts should have one voter"
    );
    decommission(&mut fixture, other, 0).await?;
    assert_eq!(wait_for_voters(&fixture, other, 1, &[]).await?, ["h2"]);
    deploy(&mut fixture, other, "release-3").await?;
    assert_eq!(fixture.history_at(other).await?.len(), 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn bootstrap_without_host_lets_it_join_later() -> Result<()> {
    let mut fixture = TestFleet::new(3).await?;
    fixture.fleet.start(0)?;
    fixture.fleet.start(1)?;
    let missing =
        poll_until("an agent names the missing host and suggests a command", async || {
            let (code, text) = run_cli(&fixture, &[0], "status").await.ok()?;
            (code == 69 && text.contains("h3") && text.contains("cluster bootstrap --without"))
                .then_some(())
        });
    missing.await?;
    let (code, text) =
        run_cli(&fixture, &[0], "cluster bootstrap --without h1 --reason x --yes").await?;
    ensure!(code == 5, "{code}: {text}");
    run_ok(&fixture, &[0], "cluster bootstrap --without h3 --reason burned --yes").await?;
    let has_two_hosts =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.hosts.len() == 2);
    fixture.fleet.wait_for("the two have formed a cluster", WAIT_TIMEOUT, has_two_hosts).await?;
    let first = fixture.serve(&Recipe::good("release-1")).await?;
    let cluster = cluster_show(&fixture, 0).await?.cluster;

    fixture.fleet.start(2)?;
    let is_serving = |status: &v1::StatusResponse| {
        host(status, "h3").is_some_and(|host| {
            host.availability() == v1::Availability::In && host.change.is_none()
        })
    };
    fixture.fleet.wait_for("h3 serves", WAIT_TIMEOUT, is_serving).await?;
    assert_eq!(cluster_show(&fixture, 2).await?.cluster, cluster, "a second cluster formed");
    assert_eq!(
        fixture.served_releases().await?,
        vec![first.release.context("missing release")?.id; 3]
    );
    assert_eq!(fixture.migration_count("release-1"), 1);
    let has_three_voters = poll_until("three hosts vote", async || {
        (cluster_show(&fixture, 2).await.ok()?.voters.len() == 3).then_some(())
    });
    has_three_voters.await
}
