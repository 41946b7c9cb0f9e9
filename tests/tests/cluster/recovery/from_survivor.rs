//! Recovery from the surviving voters after the majority is lost.

use std::fs;

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase, agent_client::AgentClient};
use demo::{releases::Recipe, trust};
use tests::{
    TestFleet, WAIT_TIMEOUT, cluster_show, host, policy, poll_until, run_cli, run_ok, service_pid,
    wait_for_new_cluster,
};

/// Starts five voters that serve release 1. Also returns two hosts to keep, including `survivor`,
/// and three to lose, including the leader.
async fn five_voters(survivor: Option<usize>) -> Result<(TestFleet, [usize; 2], [usize; 3])> {
    let (mut fixture, _) = TestFleet::serving(5).await?;
    let all_vote = poll_until("five hosts vote", async || {
        let membership = cluster_show(&fixture, 0).await.ok()?;
        (membership.voters.len() == 5 && membership.learners.is_empty()).then_some(())
    });
    all_vote.await?;
    let (survivors, lost) = choose_survivors(&mut fixture, survivor).await?;
    Ok((fixture, survivors, lost))
}

async fn choose_survivors(
    fixture: &mut TestFleet,
    survivor: Option<usize>,
) -> Result<([usize; 2], [usize; 3])> {
    let leader = fixture.leader().await?;
    let first = survivor.map_or_else(|| fixture.other_than(&[leader]), Ok)?;
    let second = fixture.other_than(&[leader, first])?;
    let lost: Vec<usize> = (0..5).filter(|number| *number != first && *number != second).collect();
    Ok(([first, second], lost.try_into().ok().context("expected three other hosts")?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn minority_recovers_mid_rollout_and_voter_rejoins() -> Result<()> {
    let (mut fixture, ..) = five_voters(None).await?;
    let pids = fixture.pids().await?;
    // The first host starts only after the loss, so that the rollout reaches no other host.
    let gate = fixture.dir().join("majority-lost");
    let prelude = format!("until [ -e '{}' ]; do sleep 0.05; done", gate.display());
    let source = fixture.release(&Recipe { prelude, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let updating_host = fixture.watch(&push).wait_for_phase(HostPhase::Probing).await?;
    let updating_host = fixture.number(&updating_host)?;
    let leader = fixture.leader().await?;
    let (survivors, lost) = if updating_host == leader {
        // The leader is deploying and will be lost, so no survivor is mid-deployment.
        choose_survivors(&mut fixture, None).await?
    } else {
        choose_survivors(&mut fixture, Some(updating_host)).await?
    };
    let old_cluster = cluster_show(&fixture, survivors[0]).await?.cluster;
    let agent_pids = [fixture.fleet.pid(survivors[0])?, fixture.fleet.pid(survivors[1])?];
    let returning =
        *lost.iter().find(|number| **number != leader).context("missing returning host")?;
    for number in lost {
        if number == returning {
            fixture.fleet.kill(number).map(drop)?;
        } else {
            fixture.fleet.destroy_host(number)?;
        }
    }
    fs::write(gate, "")?;

    let [a, b, c] = lost.map(|number| fixture.fleet.agents[number].host.clone());
    let stale = poll_until("the survivors report the missing hosts", async || {
        let (code, text) = run_cli(&fixture, &survivors, "status").await.ok()?;
        (code == 69 && [&a, &b, &c].iter().all(|name| text.contains(*name))).then_some(())
    });
    stale.await?;
    let (code, text) = run_cli(
        &fixture,
        &survivors,
        &format!("cluster recover --lost {a} {b} --reason fire --yes"),
    )
    .await?;
    ensure!(code == 5 && text.contains(&c), "{code}: {text}");
    let (code, text) =
        run_cli(&fixture, &survivors, &format!("cluster recover --lost {a} {b} {c} --reason fire"))
            .await?;
    ensure!(code == 64 && text.contains("confirmation is required"), "{code}: {text}");
    let preview = run_ok(
        &fixture,
        &survivors,
        &format!("cluster recover --lost {a} {b} {c} --reason fire --dry-run"),
    )
    .await?;
    ensure!(preview.contains("acknowledged") && preview.contains("will be paused"), "{preview}");
    assert_eq!(
        cluster_show(&fixture, survivors[0]).await?.cluster,
        old_cluster,
        "a dry run should change nothing"
    );

    let output = run_ok(
        &fixture,
        &survivors,
        &format!("cluster recover --lost {a} {b} {c} --reason fire --yes"),
    )
    .await?;
    ensure!(
        output.contains("was rebuilt on") && output.contains("resume --service web"),
        "{output}"
    );
    let new_cluster = wait_for_new_cluster(&fixture, survivors[0], &old_cluster).await?;
    assert_eq!(wait_for_new_cluster(&fixture, survivors[1], &old_cluster).await?, new_cluster);
    assert_eq!(
        [fixture.fleet.pid(survivors[0])?, fixture.fleet.pid(survivors[1])?],
        agent_pids,
        "no agent should restart"
    );
    for number in survivors.into_iter().filter(|number| *number != updating_host) {
        let name = &fixture.fleet.agents[number].host;
        assert_eq!(
            service_pid(&fixture.fleet.agents[number])?,
            pids[name],
            "{name} should keep serving"
        );
    }
    // A request for the old cluster is refused, and the refusal names the new one.
    let credentials = fixture.fleet.credentials_of(survivors[1])?;
    let address = fixture.fleet.agents[survivors[0]].address;
    let command = v1::ProposeRequest {
        version: 1,
        cluster: old_cluster.clone(),
        command: b"{}".to_vec(),
        ..Default::default()
    };
    // The agent may have forwarded `cluster show`, and may not have switched clusters yet.
    let refusal = poll_until("the agent refuses the old cluster", async || {
        let mut agent =
            AgentClient::new(trust::connect_as(credentials.clone(), address).await.ok()?);
        let refusal = agent.propose(command.clone()).await.err()?;
        (refusal.code() == tonic::Code::PermissionDenied).then_some(refusal)
    })
    .await?;
    ensure!(refusal.metadata().contains_key("deployinator-successor"), "{refusal:?}");

    // This host kept serving, and its agent still has the old cluster's state.
    let name = fixture.fleet.agents[returning].host.clone();
    let service_pid_before = service_pid(&fixture.fleet.agents[returning]).ok();
    fixture.fleet.start(returning)?;
    assert_eq!(wait_for_new_cluster(&fixture, returning, &old_cluster).await?, new_cluster);
    let reports_pid = |status: &v1::StatusResponse| {
        host(status, &name).is_some_and(|host| host.pid.is_some() && host.pid == service_pid_before)
    };
    if returning != updating_host {
        assert_eq!(service_pid_before, Some(pids[&name]));
        fixture
            .fleet
            .wait_for("the returning host reports its process", WAIT_TIMEOUT, reports_pid)
            .await?;
    }

    for number in lost.into_iter().filter(|number| *number != returning) {
        let name = &fixture.fleet.agents[number].host;
        run_ok(&fixture, &survivors, &format!("hosts remove {name} --reason burned --yes")).await?;
    }
    run_ok(&fixture, &survivors, "resume --service web").await?;
    let ended = fixture.watch_without(&push, &lost).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    let release = push.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(fixture.migration_count("release-2"), 1, "unexpected number of migration runs");
    // Followers receive the last events slightly later.
    poll_until("both agents have the same events", async || {
        let one = fixture.events_at(returning).await.ok()?;
        let other = fixture.events_at(survivors[0]).await.ok()?;
        (one == other).then_some(())
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn returning_majority_joins_the_new_cluster() -> Result<()> {
    let (mut fixture, survivors, lost) = five_voters(None).await?;
    let pids = fixture.pids().await?;
    let old_cluster = cluster_show(&fixture, survivors[0]).await?.cluster;
    for number in lost {
        fixture.fleet.kill(number)?;
    }
    let [a, b, c] = lost.map(|number| fixture.fleet.agents[number].host.clone());
    let recover = format!("cluster recover --lost {a} --lost {b} --lost {c} --reason fire --yes");
    // Recovery is refused while a majority could still answer, so retry until it is accepted. Once
    // it has succeeded, the same command must be refused.
    poll_until("the survivors are without a leader", async || {
        run_ok(&fixture, &survivors, &recover).await.ok()
    })
    .await?;
    let new_cluster = wait_for_new_cluster(&fixture, survivors[0], &old_cluster).await?;
    wait_for_new_cluster(&fixture, survivors[1], &old_cluster).await?;
    let (code, text) = run_cli(&fixture, &survivors, &recover).await?;
    ensure!(code == 5, "{code}: {text}");
    for number in lost {
        fixture.fleet.start(number)?;
    }
    for number in lost {
        assert_eq!(wait_for_new_cluster(&fixture, number, &old_cluster).await?, new_cluster);
    }
    let voters = poll_until("five hosts vote in the new cluster", async || {
        let membership = cluster_show(&fixture, survivors[0]).await.ok()?;
        (membership.voters.len() == 5 && membership.cluster == new_cluster).then_some(())
    });
    voters.await?;
    assert_eq!(fixture.pids().await?, pids, "the services should keep running");
    let push = fixture.serve(&Recipe::good("release-2")).await?;
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    assert_eq!(
        (fixture.migration_count("release-1"), fixture.migration_count("release-2")),
        (1, 1)
    );
    Ok(())
}
