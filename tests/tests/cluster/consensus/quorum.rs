//! Fleets that lose their majority, and hosts that join later.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use api::v1::{self, cluster_backup_response::Item};
use demo::releases::{Defect, Recipe};
use rustix::process::{Signal, kill_process};
use tests::{
    TestFleet, WAIT_TIMEOUT, client, cluster_show, exit_code_of, host, next_step_of, policy,
    poll_until, service_pid, web,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lost_majority_fails_push_but_keeps_services() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let pids = fixture.pids().await?;
    fixture.fleet.kill(0)?;
    fixture.fleet.kill(2)?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    for _ in 0..2 {
        let began = Instant::now();
        let refusal =
            fixture.push_at(1, &source, Some(policy())).await?.expect_err("there is no majority");
        let took = began.elapsed();
        // The test runner recognises a timeout by the text "deadline has elapsed".
        assert!(
            took < Duration::from_secs(5),
            "deadline has elapsed: refused after {took:?}: {refusal:?}"
        );
        assert_eq!(exit_code_of(&refusal), Some(69), "{refusal:?}");
        for missing in ["h1", "h3"] {
            assert!(refusal.message().contains(missing), "{missing} is missing: {refusal:?}");
        }
        assert!(next_step_of(&refusal).is_some(), "{refusal:?}");
    }
    let stale = |status: &v1::StatusResponse| status.stale && status.missing.len() == 2;
    let status =
        fixture.wait_at(1, "the status is marked stale and names two missing hosts", stale).await?;
    for missing in ["h1", "h3"] {
        assert!(
            status.missing.iter().any(|name| name.contains(missing))
                && status.stale_reason.contains(missing),
            "{status:#?}"
        );
    }
    assert!(
        web(&status).is_some_and(|web| web.hosts.len() == 3 && web.completed.is_some()),
        "a stale status should include the last known state"
    );
    let show = client(fixture.fleet.agents[1].address)
        .await?
        .cluster_show(v1::ClusterShowRequest {})
        .await?
        .into_inner();
    assert!(show.stale && show.stale_reason.contains("h1"), "{show:#?}");
    for agent in &fixture.fleet.agents {
        assert_eq!(service_pid(agent)?, pids[&agent.host], "the service should keep running");
    }
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));

    fixture.fleet.start(0)?;
    fixture.fleet.start(2)?;
    fixture.leader().await?;
    assert_eq!(fixture.pids().await?, pids);
    let push = fixture.push(&source, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn leader_without_majority_fails_a_push_within_five_seconds() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let leader = fixture.leader().await?;
    for follower in (0..3).filter(|index| *index != leader) {
        fixture.fleet.kill(follower)?;
    }
    for _ in 0..2 {
        let began = Instant::now();
        let refusal = fixture
            .push_at(leader, &source, Some(policy()))
            .await?
            .expect_err("there is no majority");
        let took = began.elapsed();
        assert!(
            took < Duration::from_secs(5),
            "deadline has elapsed: refused after {took:?}: {refusal:?}"
        );
        assert_eq!(exit_code_of(&refusal), Some(69), "{refusal:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_host_gets_the_last_completed_release() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let pids = fixture.pids().await?;
    let bad = Recipe { bad: Some(Defect::Migrate), ..Recipe::good("release-2") };
    let source = fixture.release(&bad)?;
    let failed = fixture.push(&source, policy()).await?;
    assert_eq!(fixture.watch(&failed).wait_for_end().await?.exit_code, 1);
    let failed = failed.release.context("missing release")?.id;

    let joiner = fixture.fleet.add()?;
    fixture.fleet.start(joiner)?;
    let release = first.release.context("missing release")?.id;
    let is_serving = |status: &v1::StatusResponse| {
        host(status, "h4").is_some_and(|host| {
            host.current.as_ref().is_some_and(|current| current.id == release)
                && host.change.is_none()
                && host.availability() == v1::Availability::In
                && host.counted
        })
    };
    fixture.fleet.wait_for("h4 serves release 1", WAIT_TIMEOUT, is_serving).await?;
    assert_eq!(fixture.served_releases().await?, vec![release.clone(); 4]);
    assert_eq!(fixture.history_at(joiner).await?.len(), 2, "no rollout should be needed");
    assert_eq!(fixture.migration_count("release-1"), 1, "the migration must not run again");
    let after = fixture.pids().await?;
    assert!(pids.iter().all(|(host, pid)| after[host] == *pid), "{pids:?} {after:?}");
    let events = fixture.events_at(0).await?;
    let granted: Vec<_> = events
        .iter()
        .filter(|event| event.host.as_deref() == Some("h4") && event.kind == "granted")
        .collect();
    assert_eq!(granted.len(), 1, "{granted:#?}");
    let granted_release = |event: &v1::Event| match &event.detail {
        Some(v1::event::Detail::Granted(granted)) => granted.to.clone(),
        _ => None,
    };
    assert_eq!(granted_release(granted[0]), Some(release), "the host must not get {failed}");
    let show = client(fixture.fleet.agents[joiner].address)
        .await?
        .cluster_show(v1::ClusterShowRequest {})
        .await?
        .into_inner();
    assert!(
        show.voters.len() == 3 && show.voters.iter().all(|voter| voter.host != "h4"),
        "four hosts should have three voters: {show:#?}"
    );

    // The new host takes part in the next rollout like the others.
    let source = fixture.release(&Recipe::good("release-3"))?;
    let push = fixture.push_at(joiner, &source, Some(policy())).await??;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    assert_eq!(fixture.served_releases().await?.len(), 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn bootstrap_waits_for_and_reports_missing_host() -> Result<()> {
    let mut fixture = TestFleet::new(3).await?;
    fixture.fleet.start(0)?;
    fixture.fleet.start(1)?;
    let refused = tests::poll_until("an agent reports that h3 is missing", async || {
        let mut client = client(fixture.fleet.agents[0].address).await.ok()?;
        let refusal =
            client.status(v1::StatusRequest { service: None, brief: false }).await.err()?;
        refusal.message().contains("h3").then_some(refusal)
    });
    let refusal = refused.await?;
    assert_eq!(exit_code_of(&refusal), Some(69), "{refusal:?}");
    fixture.fleet.start(2)?;
    fixture.fleet.wait_until_formed().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_push_is_uncertain_and_applies_once() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let leader = fixture.leader().await?;
    let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    let before = fixture.history_at(leader).await?.len();
    let source = fixture.release(&Recipe::good("release-2"))?;
    // Until its lease expires, the leader accepts proposals that it cannot commit.
    for number in &others {
        fixture.fleet.signal(*number, rustix::process::Signal::STOP)?;
    }
    let answer = fixture.push_at(leader, &source, Some(policy())).await;
    let history = fixture.history_at(leader).await;
    for number in &others {
        fixture.fleet.signal(*number, rustix::process::Signal::CONT)?;
    }
    let refusal = answer?.expect_err("the push should fail without a majority");
    assert_eq!(exit_code_of(&refusal), Some(69), "{refusal:?}");
    assert!(refusal.message().contains("may still take effect"), "{refusal:?}");
    assert!(refusal.metadata().contains_key("deployinator-unsure"), "{refusal:?}");
    assert_eq!(history?.len(), before, "history must omit the uncommitted push");
    let push = fixture.push(&source, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert_eq!(fixture.history_at(leader).await?.len(), before + 1, "the push should apply once");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn follower_reads_from_last_responsive_voter() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(4).await?;
    let voters = cluster_show(&fixture, 0).await?.voters;
    let voters: Vec<usize> =
        voters.iter().map(|voter| fixture.number(&voter.host)).collect::<Result<_>>()?;
    let [dead, stalled, last] = voters[..] else { bail!("expected three voters: {voters:?}") };
    let follower = fixture.other_than(&[dead, stalled, last])?;
    fixture.fleet.kill(dead)?;
    kill_process(fixture.fleet.pid(stalled)?, Signal::STOP)?;
    let has_stale_state = |status: &v1::StatusResponse| {
        status.stale && web(status).is_some_and(|web| web.completed.is_some())
    };
    fixture
        .wait_at(
            follower,
            "an agent without a replica returns the last voter's state",
            has_stale_state,
        )
        .await?;
    let follower_client = client(fixture.fleet.agents[follower].address).await?;
    let header = poll_until("the follower returns a backup", async || {
        let mut parts = follower_client
            .clone()
            .cluster_backup(v1::ClusterBackupRequest {})
            .await
            .ok()?
            .into_inner();
        parts.message().await.ok()??.item
    });
    let Item::About(header) = header.await? else { bail!("the backup has no header") };
    assert!(
        header.stale && header.revision > 0 && header.taken_by == format!("h{}", last + 1),
        "{header:#?}"
    );
    Ok(())
}
