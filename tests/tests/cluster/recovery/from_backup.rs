//! Recovery from a backup after every voter has lost its disk.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use api::v1::{self, agent_client::AgentClient};
use demo::{releases::Recipe, trust};
use rustix::process::Signal;
use tests::{
    TestFleet, WAIT_TIMEOUT, cluster_show, poll_until, run_cli, run_ok, service_pid,
    wait_for_new_cluster, web,
};

/// Marks `cluster` as superseded by the lost cluster `to`, as the first half of a recovery does.
async fn supersede(fixture: &TestFleet, cluster: &str, to: &str) -> Result<()> {
    let by = r#"{"name":"ann","reason":"fire","caller":{"known_by":"loopback","name":"h1"}}"#;
    // `give_way` is the serialized name of the mutation that supersedes a cluster.
    let mutation = format!(r#"{{"give_way":{{"to":"{to}","by":{by}}}}}"#);
    let host = &fixture.fleet.agents[0].host;
    let command = format!(r#"{{"proposer":"{host}/test","sequence":1,"at":0,"act":{mutation}}}"#);
    let request = v1::ProposeRequest {
        warrant: None,
        may_relay: false,
        version: 1,
        cluster: cluster.to_owned(),
        command: command.into_bytes(),
    };
    let credentials = fixture.fleet.credentials_of(0)?;
    let proposal = poll_until("the leader accepts the proposal", async || {
        for agent in &fixture.fleet.agents {
            let channel = trust::connect_as(credentials.clone(), agent.address).await.ok()?;
            let mut agent = AgentClient::new(channel);
            if let Ok(answer) = agent.propose(request.clone()).await {
                return Some(String::from_utf8_lossy(&answer.into_inner().reply).into_owned());
            }
        }
        None
    });
    let reply = proposal.await?;
    ensure!(reply.contains("done"), "{reply}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_restores_after_all_disks_are_lost() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let old_cluster = cluster_show(&fixture, 0).await?.cluster;
    let file = fixture.dir().join("fleet.backup").display().to_string();
    let output = run_ok(&fixture, &[1], &format!("cluster backup --to {file}")).await?;
    ensure!(output.contains(&old_cluster[..11]) && output.contains("h1, h2, h3"), "{output}");
    let (code, text) = run_cli(
        &fixture,
        &[0],
        &format!("cluster recover --from {file} --lost h1 h2 h3 --reason x --yes"),
    )
    .await?;
    ensure!(code == 5 && text.contains("still has its log"), "{code}: {text}");

    for number in 0..3 {
        fixture.fleet.destroy_host(number)?;
    }
    // With empty disks, the hosts form a new cluster.
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let empty_cluster = cluster_show(&fixture, 0).await?.cluster;
    ensure!(empty_cluster != old_cluster);
    // Simulate an interrupted recovery: the superseded cluster refuses pushes, and repeating the
    // command completes it.
    supersede(&fixture, &empty_cluster, &old_cluster).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let (code, text) =
        run_cli(&fixture, &[0, 1, 2], &format!("push {source} --service web")).await?;
    ensure!(
        code == 5 && text.contains("is superseded by") && text.contains("cluster recover --from"),
        "{code}: {text}"
    );
    let output = run_ok(
        &fixture,
        &[0, 1, 2],
        &format!("cluster recover --from {file} --lost h1 h2 h3 --reason fire --yes"),
    )
    .await?;
    ensure!(output.contains("was rebuilt on"), "{output}");
    let new_cluster = wait_for_new_cluster(&fixture, 0, &empty_cluster).await?;
    for number in [1, 2] {
        assert_eq!(wait_for_new_cluster(&fixture, number, &empty_cluster).await?, new_cluster);
    }
    let release = first.release.context("missing release")?.id;
    let has_three_hosts =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.hosts.len() == 3);
    fixture.fleet.wait_for("all three have enrolled again", WAIT_TIMEOUT, has_three_hosts).await?;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(fixture.served_releases().await?, vec![release; 3]);
    assert_eq!(fixture.migration_count("release-1"), 1, "the migration should not run again");
    assert_eq!(fixture.history_at(2).await?.len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_needs_a_majority_in_the_empty_cluster() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let old_cluster = cluster_show(&fixture, 0).await?.cluster;
    let file = fixture.dir().join("fleet.backup").display().to_string();
    run_ok(&fixture, &[0], &format!("cluster backup --to {file}")).await?;
    for number in 0..3 {
        fixture.fleet.destroy_host(number)?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    // Include the leader in the lost hosts. A surviving leader could accept a proposal that it
    // cannot commit, and the outcome of that proposal would be unknown.
    let lost_leader = fixture.leader().await?;
    let lost_follower = fixture.other_than(&[lost_leader])?;
    let survivor = fixture.other_than(&[lost_leader, lost_follower])?;
    let empty_cluster = cluster_show(&fixture, survivor).await?.cluster;
    for number in [lost_leader, lost_follower] {
        fixture.fleet.destroy_host(number)?;
    }
    let restore = format!("cluster recover --from {file} --lost h1 h2 h3 --reason fire --yes");
    let (code, text) = run_cli(&fixture, &[survivor], &restore).await?;
    ensure!(
        code == 69 && text.contains("no majority") && text.contains("cluster recover --lost h"),
        "{code}: {text}"
    );
    assert_eq!(
        cluster_show(&fixture, survivor).await?.cluster,
        empty_cluster,
        "the refused restore should change nothing"
    );

    let lost_names = host_names(&fixture, [lost_leader, lost_follower]);
    run_ok(
        &fixture,
        &[survivor],
        &format!("cluster recover --lost {lost_names} --reason flood --yes"),
    )
    .await?;
    let recovered_cluster = wait_for_new_cluster(&fixture, survivor, &empty_cluster).await?;
    run_ok(&fixture, &[survivor], &restore).await?;
    let new_cluster = wait_for_new_cluster(&fixture, survivor, &recovered_cluster).await?;
    ensure!(![&old_cluster, &empty_cluster].contains(&&new_cluster), "{new_cluster}");
    for number in [lost_leader, lost_follower] {
        fixture.fleet.start(number)?;
    }
    let has_three_hosts =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.hosts.len() == 3);
    fixture.fleet.wait_for("all three have enrolled again", WAIT_TIMEOUT, has_three_hosts).await?;
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    assert_eq!(wait_for_new_cluster(&fixture, lost_leader, &empty_cluster).await?, new_cluster);
    assert_eq!(fixture.migration_count("release-1"), 1);
    Ok(())
}

/// Waits until five hosts vote. Returns the indexes of the voters and of the other hosts.
pub(crate) async fn wait_for_five_voters(
    fixture: &TestFleet,
    agent: usize,
) -> Result<(Vec<usize>, Vec<usize>)> {
    let membership = poll_until("there are five voters and no learners", async || {
        let membership = cluster_show(fixture, agent).await.ok()?;
        (membership.voters.len() == 5 && membership.learners.is_empty() && !membership.stale)
            .then_some(membership.voters)
    });
    let names: Vec<String> = membership.await?.into_iter().map(|voter| voter.host).collect();
    let is_voter = |number: &usize| names.contains(&fixture.fleet.agents[*number].host);
    Ok((0..fixture.fleet.agents.len()).partition(is_voter))
}

pub(crate) fn host_names(fixture: &TestFleet, numbers: impl IntoIterator<Item = usize>) -> String {
    let names: BTreeSet<&str> =
        numbers.into_iter().map(|number| fixture.fleet.agents[number].host.as_str()).collect();
    names.into_iter().collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn non_voters_restore_from_a_backup_twice() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(7).await?;
    let (lost, survivors) = wait_for_five_voters(&fixture, 0).await?;
    let one = survivors[0];
    let other = survivors[1];
    let old_cluster = cluster_show(&fixture, one).await?.cluster;
    let pids =
        [service_pid(&fixture.fleet.agents[one])?, service_pid(&fixture.fleet.agents[other])?];
    let file = fixture.dir().join("fleet.backup").display().to_string();
    run_ok(&fixture, &[one], &format!("cluster backup --to {file}")).await?;

    // Keep this agent down until the new cluster has its voters, so that it is a non-voter there
    // too.
    fixture.fleet.kill(other)?;
    for number in &lost {
        fixture.fleet.destroy_host(*number)?;
    }
    let voter_names = host_names(&fixture, lost.clone());
    // Non-voters have no copy of the log.
    let (code, text) = run_cli(
        &fixture,
        &[one],
        &format!("cluster recover --lost {voter_names} --reason fire --yes"),
    )
    .await?;
    ensure!(code == 5 && text.contains("--from"), "{code}: {text}");
    run_ok(
        &fixture,
        &[one],
        &format!("cluster recover --from {file} --lost {voter_names} --reason fire --yes"),
    )
    .await?;
    let new_cluster = wait_for_new_cluster(&fixture, one, &old_cluster).await?;

    for number in &lost {
        fixture.fleet.start(*number)?;
    }
    wait_for_five_voters(&fixture, one).await?;
    fixture.fleet.start(other)?;
    assert_eq!(wait_for_new_cluster(&fixture, other, &old_cluster).await?, new_cluster);
    let release = first.release.context("missing release")?.id;
    let has_seven_hosts =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.hosts.len() == 7);
    fixture.fleet.wait_for("the new machines have joined", WAIT_TIMEOUT, has_seven_hosts).await?;
    fixture.wait_until_all_serve(&release).await?;
    for number in &lost {
        assert_eq!(wait_for_new_cluster(&fixture, *number, &old_cluster).await?, new_cluster);
    }
    let pids_after =
        [service_pid(&fixture.fleet.agents[one])?, service_pid(&fixture.fleet.agents[other])?];
    assert_eq!(pids_after, pids, "the services should keep running");
    assert_eq!(fixture.migration_count("release-1"), 1);

    // Lose the new cluster's voters too. Two non-voters remain again, and neither knows more than
    // the other.
    let (voters, survivors) = wait_for_five_voters(&fixture, one).await?;
    let contacted: Vec<usize> =
        survivors.iter().copied().filter(|number| *number != other).collect();
    ensure!(contacted.len() == 1, "h{} should be a non-voter: {survivors:?}", other + 1);
    for number in &voters {
        fixture.fleet.destroy_host(*number)?;
    }
    let (code, text) = run_cli(
        &fixture,
        &contacted,
        &format!("cluster recover --from {file} --lost {voter_names} --reason flood --yes"),
    )
    .await?;
    ensure!(
        code == 5 && text.contains("no answer from"),
        "--lost must also name the current voters: {code}: {text}"
    );
    let lost_names = host_names(&fixture, lost.iter().chain(&voters).copied());
    run_ok(
        &fixture,
        &contacted,
        &format!("cluster recover --from {file} --lost {lost_names} --reason flood --yes"),
    )
    .await?;
    let third = wait_for_new_cluster(&fixture, contacted[0], &new_cluster).await?;
    assert_eq!(wait_for_new_cluster(&fixture, other, &new_cluster).await?, third);
    assert_eq!(fixture.migration_count("release-1"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn original_backup_restores_a_lost_rebuilt_cluster() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(2).await?;
    let membership = cluster_show(&fixture, 0).await?;
    let [voter] = &membership.voters[..] else {
        anyhow::bail!("expected one voter: {membership:?}")
    };
    let one = (0..2)
        .find(|number| fixture.fleet.agents[*number].host == voter.host)
        .context("missing voter")?;
    let other = 1 - one;
    let old_cluster = membership.cluster.clone();
    let [one_name, other_name] =
        [one, other].map(|number| fixture.fleet.agents[number].host.clone());
    let file = fixture.dir().join("fleet.backup").display().to_string();
    run_ok(&fixture, &[one], &format!("cluster backup --to {file}")).await?;
    let recover = format!("cluster recover --from {file} --lost {one_name} --reason fire --yes");

    fixture.fleet.destroy_host(one)?;
    run_ok(&fixture, &[other], &recover).await?;
    let second = wait_for_new_cluster(&fixture, other, &old_cluster).await?;
    fixture.fleet.start(one)?;
    let has_two_hosts =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.hosts.len() == 2);
    fixture.fleet.wait_for("both are in the second cluster", WAIT_TIMEOUT, has_two_hosts).await?;
    assert_eq!(wait_for_new_cluster(&fixture, one, &old_cluster).await?, second);
    // The second cluster cannot be replaced while a host still has its log.
    let (code, text) = run_cli(&fixture, &[one], &recover).await?;
    ensure!(code == 5, "{code}: {text}");

    // An unreachable voter may only be partitioned, so it does not count as lost.
    fixture.fleet.signal(other, Signal::STOP)?;
    let (code, text) = run_cli(&fixture, &[one], &recover).await?;
    ensure!(code == 5 && text.contains(&format!("no answer from {other_name}")), "{code}: {text}");
    fixture.fleet.signal(other, Signal::CONT)?;
    assert_eq!(cluster_show(&fixture, one).await?.cluster, second);

    fixture.fleet.destroy_host(other)?;
    let recover = format!(
        "cluster recover --from {file} --lost {one_name} {other_name} --reason flood --yes"
    );
    run_ok(&fixture, &[one], &recover).await?;
    let third = wait_for_new_cluster(&fixture, one, &second).await?;
    ensure!(third != old_cluster, "{third}");
    fixture.fleet.start(other)?;
    let release = first.release.context("missing release")?.id;
    fixture.fleet.wait_for("both are in the third cluster", WAIT_TIMEOUT, has_two_hosts).await?;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(wait_for_new_cluster(&fixture, other, &second).await?, third);
    assert_eq!(fixture.migration_count("release-1"), 1);
    Ok(())
}
