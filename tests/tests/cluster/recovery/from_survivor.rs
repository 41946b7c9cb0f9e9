//! Recovery from the surviving voters after the majority is lost.

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase, agent_client::AgentClient};
use demo::{releases::Recipe, trust};
use tests::{
    TestFleet, WAIT_TIMEOUT, host, policy, poll_until, run_cli, run_ok, service_pid, show,
    wait_for_new_cluster,
};

/// Starts five voters that serve release 1. Also returns two hosts to keep, including `with`,
/// and three to lose, including the leader.
async fn five_voters(with: Option<usize>) -> Result<(TestFleet, [usize; 2], [usize; 3])> {
    let (mut fixture, _) = TestFleet::serving(5).await?;
    let five_voters = poll_until("five hosts vote", async || {
        let shown = show(&fixture, 0).await.ok()?;
        (shown.voters.len() == 5 && shown.learners.is_empty()).then_some(())
    });
    five_voters.await?;
    let (left, lost) = split(&mut fixture, with).await?;
    Ok((fixture, left, lost))
}

async fn split(fixture: &mut TestFleet, with: Option<usize>) -> Result<([usize; 2], [usize; 3])> {
    let leader = fixture.leader().await?;
    let first = with.map_or_else(|| fixture.other_than(&[leader]), Ok)?;
    let second = fixture.other_than(&[leader, first])?;
    let lost: Vec<usize> = (0..5).filter(|number| *number != first && *number != second).collect();
    Ok(([first, second], lost.try_into().ok().context("expected three other hosts")?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn minority_recovers_mid_rollout_and_voter_rejoins() -> Result<()> {
    let (mut fixture, ..) = five_voters(None).await?;
    let pids = fixture.pids().await?;
    let source = fixture.release(&Recipe { start_ms: 1500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let changing = fixture.watch(&push).until_phase(HostPhase::Probing).await?;
    let changing = fixture.number(&changing)?;
    let leader = fixture.leader().await?;
    let (left, lost) = if changing == leader {
        // The leader is deploying and will be lost, so no survivor is mid-deployment.
        split(&mut fixture, None).await?
    } else {
        split(&mut fixture, Some(changing)).await?
    };
    let old = show(&fixture, left[0]).await?.cluster;
    let agents = [fixture.fleet.pid(left[0])?, fixture.fleet.pid(left[1])?];
    let back = *lost.iter().find(|number| **number != leader).context("missing returning host")?;
    for number in lost {
        if number == back { fixture.fleet.kill(number).map(drop)? } else { fixture.fleet.lose(number)? }
    }

    let [a, b, c] = lost.map(|number| fixture.fleet.agents[number].host.clone());
    let stale = poll_until("the survivors report the missing hosts", async || {
        let (code, text) = run_cli(&fixture, &left, "status").await.ok()?;
        (code == 69 && [&a, &b, &c].iter().all(|name| text.contains(*name))).then_some(())
    });
    stale.await?;
    let (code, text) =
        run_cli(&fixture, &left, &format!("cluster recover --lost {a} {b} --reason fire --yes")).await?;
    ensure!(code == 5 && text.contains(&c), "{code}: {text}");
    let (code, text) =
        run_cli(&fixture, &left, &format!("cluster recover --lost {a} {b} {c} --reason fire")).await?;
    ensure!(code == 64 && text.contains("confirmation is required"), "{code}: {text}");
    let preview =
        run_ok(&fixture, &left, &format!("cluster recover --lost {a} {b} {c} --reason fire --dry-run"))
            .await?;
    ensure!(preview.contains("acknowledged") && preview.contains("will be paused"), "{preview}");
    assert_eq!(show(&fixture, left[0]).await?.cluster, old, "a dry run should change nothing");

    let output =
        run_ok(&fixture, &left, &format!("cluster recover --lost {a} {b} {c} --reason fire --yes")).await?;
    ensure!(output.contains("was rebuilt on") && output.contains("resume --service web"), "{output}");
    let new = wait_for_new_cluster(&fixture, left[0], &old).await?;
    assert_eq!(wait_for_new_cluster(&fixture, left[1], &old).await?, new);
    assert_eq!([fixture.fleet.pid(left[0])?, fixture.fleet.pid(left[1])?], agents, "no agent should restart");
    for number in left.into_iter().filter(|number| *number != changing) {
        let name = &fixture.fleet.agents[number].host;
        assert_eq!(service_pid(&fixture.fleet.agents[number])?, pids[name], "{name} should keep serving");
    }
    // A request for the old cluster is refused, and the refusal names the new one.
    let credentials = fixture.fleet.credentials_of(left[1])?;
    let address = fixture.fleet.agents[left[0]].address;
    let command = v1::ProposeRequest {
        version: 1,
        cluster: old.clone(),
        command: b"{}".to_vec(),
        ..Default::default()
    };
    // The agent may have forwarded `cluster show`, and may not have switched clusters yet.
    let refusal = poll_until("the agent refuses the old cluster", async || {
        let mut agent = AgentClient::new(trust::connect_as(credentials.clone(), address).await.ok()?);
        let refusal = agent.propose(command.clone()).await.err()?;
        (refusal.code() == tonic::Code::PermissionDenied).then_some(refusal)
    })
    .await?;
    ensure!(refusal.metadata().contains_key("deployinator-successor"), "{refusal:?}");

    // This host kept serving, and its agent still has the old cluster's state.
    let name = fixture.fleet.agents[back].host.clone();
    let serving = service_pid(&fixture.fleet.agents[back]).ok();
    fixture.fleet.start(back)?;
    assert_eq!(wait_for_new_cluster(&fixture, back, &old).await?, new);
    let known = |status: &v1::StatusResponse| {
        host(status, &name).is_some_and(|host| host.pid.is_some() && host.pid == serving)
    };
    if back != changing {
        assert_eq!(serving, Some(pids[&name]));
        fixture.fleet.wait_for("the returning host reports its process", WAIT_TIMEOUT, known).await?;
    }

    for number in lost.into_iter().filter(|number| *number != back) {
        let name = &fixture.fleet.agents[number].host;
        run_ok(&fixture, &left, &format!("hosts remove {name} --reason burned --yes")).await?;
    }
    run_ok(&fixture, &left, "resume --service web").await?;
    let ended = fixture.watch_without(&push, &lost).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    let release = push.release.context("missing release")?.id;
    fixture.all_on(&release).await?;
    assert_eq!(fixture.migrations_of("release-2"), 1, "unexpected number of migration runs");
    // Followers receive the last events slightly later.
    poll_until("both agents have the same events", async || {
        let one = fixture.events_at(back).await.ok()?;
        let other = fixture.events_at(left[0]).await.ok()?;
        (one == other).then_some(())
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn returning_majority_joins_the_new_cluster() -> Result<()> {
    let (mut fixture, left, lost) = five_voters(None).await?;
    let pids = fixture.pids().await?;
    let old = show(&fixture, left[0]).await?.cluster;
    for number in lost {
        fixture.fleet.kill(number)?;
    }
    let [a, b, c] = lost.map(|number| fixture.fleet.agents[number].host.clone());
    let recover = format!("cluster recover --lost {a} --lost {b} --lost {c} --reason fire --yes");
    // Nothing is rebuilt while a majority could still answer, and a second time is refused.
    poll_until("the survivors are without a leader", async || run_ok(&fixture, &left, &recover).await.ok())
        .await?;
    let new = wait_for_new_cluster(&fixture, left[0], &old).await?;
    wait_for_new_cluster(&fixture, left[1], &old).await?;
    let (code, text) = run_cli(&fixture, &left, &recover).await?;
    ensure!(code == 5, "{code}: {text}");
    for number in lost {
        fixture.fleet.start(number)?;
    }
    for number in lost {
        assert_eq!(wait_for_new_cluster(&fixture, number, &old).await?, new);
    }
    let voters = poll_until("five hosts vote in the new cluster", async || {
        let shown = show(&fixture, left[0]).await.ok()?;
        (shown.voters.len() == 5 && shown.cluster == new).then_some(())
    });
    voters.await?;
    assert_eq!(fixture.pids().await?, pids, "the services should keep running");
    let push = fixture.serve(&Recipe::good("release-2")).await?;
    fixture.all_on(&push.release.context("missing release")?.id).await?;
    assert_eq!((fixture.migrations_of("release-1"), fixture.migrations_of("release-2")), (1, 1));
    Ok(())
}
