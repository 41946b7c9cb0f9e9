//! Concurrent, invalid and forwarded pushes, and operator commands during a rollout.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result};
use api::v1::{self, HostPhase, RolloutWord};
use demo::{
    fleet::SERVICE,
    releases::{Defect, Recipe},
};
use tests::{
    TestFleet, WAIT_TIMEOUT, client, exit_code_of, hold, next_step_of, policy, rollout_phase,
    test_operator, web,
};

fn release_id(push: &v1::PushResponse) -> Result<String> {
    Ok(push.release.clone().context("missing release")?.id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn repeated_push_joins_the_existing_rollout() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { start_ms: 500, ..Recipe::good("release-2") })?;
    let push = fixture.push_at(2, &source, Some(policy())).await??;
    assert!(!push.joined && push.rollout != first.rollout, "{push:?}");
    let mut watch = fixture.watch(&push);
    watch.wait_for_phase(HostPhase::Probing).await?;
    for number in 0..3 {
        let again = fixture.push_at(number, &source, None).await??;
        assert!(again.joined && again.rollout == push.rollout, "{again:?}");
    }
    let ended = watch.wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.wait_until_all_serve(&release_id(&push)?).await?;
    let pids = fixture.pids().await?;
    for number in 0..3 {
        let again = fixture.push_at(number, &source, None).await??;
        assert!(again.joined && again.rollout == push.rollout, "after its end: {again:?}");
        let ended = fixture.watch(&again).wait_for_end().await?;
        assert_eq!((ended.rollout, ended.exit_code), (push.rollout, 0), "{ended:#?}");
        assert_eq!(fixture.history_at(number).await?.len(), 2, "no rollout should be added");
    }
    assert_eq!(fixture.pids().await?, pids);
    assert_eq!(fixture.migration_count("release-2"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn newer_push_supersedes_the_active_rollout() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let start_flag = fixture.dir().join("gate");
    let prelude = format!("until [ -e '{}' ]; do sleep 0.05; done", start_flag.display());
    let second = fixture.release(&Recipe { prelude, ..Recipe::good("release-2") })?;
    let third = fixture.release(&Recipe::good("release-3"))?;
    let old = fixture.push(&second, policy()).await?;
    let mut old_watch = fixture.watch(&old);
    let holder = old_watch.wait_for_phase(HostPhase::Probing).await?;
    let new = fixture.push(&third, policy()).await?;
    std::fs::write(start_flag, "")?;
    let ended = old_watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Superseded, 4), "{ended:#?}");
    assert_eq!(ended.superseded_by, Some(new.rollout));
    let mut watch = fixture.watch(&new);
    let ended = watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    let status = fixture.wait_until_all_serve(&release_id(&new)?).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(
        web(&status).is_some_and(|web| web.quarantine.is_empty()),
        "a superseded release should not be quarantined"
    );
    let events = fixture.events_at(0).await?;
    let granted =
        events.iter().filter(|event| event.rollout == Some(old.rollout) && event.kind == "granted");
    let granted: Vec<_> = granted.filter_map(|event| event.host.clone()).collect();
    assert_eq!(granted, [holder], "the updating host should finish and no other should start");
    assert_eq!(
        (fixture.migration_count("release-2"), fixture.migration_count("release-3")),
        (1, 1)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn push_queues_behind_a_rollback() -> Result<()> {
    let slow = Recipe { start_ms: 1500, ..Recipe::good("release-1") };
    let (mut fixture, _) = TestFleet::serving_recipe(3, &slow).await?;
    let bad = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-2") })?;
    let good = fixture.release(&Recipe::good("release-3"))?;
    let old = fixture.push(&bad, policy()).await?;
    let mut old_watch = fixture.watch(&old);
    old_watch.wait_for_event("a host failed", |event| event.kind == "host_failed").await?;
    let new = fixture.push(&good, policy()).await?;
    let is_queued = |status: &v1::StatusResponse| {
        web(status).and_then(|web| web.next.as_ref()).is_some_and(|next| next.id == new.rollout)
            && hold(status, "queued").is_some()
    };
    fixture.fleet.wait_for("a hold reports the queued push", WAIT_TIMEOUT, is_queued).await?;
    let ended = old_watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::RolledBack, 1), "{ended:#?}");
    let mut watch = fixture.watch(&new);
    let ended = watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    fixture.wait_until_all_serve(&release_id(&new)?).await?;
    let events = fixture.events_at(1).await?;
    let rolled_back = events
        .iter()
        .position(|event| event.rollout == Some(old.rollout) && event.kind == "rollout_ended");
    let began = events
        .iter()
        .position(|event| event.rollout == Some(new.rollout) && event.kind == "granted");
    assert!(
        rolled_back.context("missing end of the old rollout")?
            < began.context("missing grant of the new rollout")?
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn invalid_source_is_refused_without_side_effects() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(2).await?;
    let pids = fixture.pids().await?;
    let parent = fixture.dir().join("pushed");
    let dir = |name: &str| -> Result<String> {
        fs::create_dir_all(parent.join(name).join("bin"))?;
        Ok(parent.join(name).display().to_string())
    };
    let missing = parent.join("nothing").display().to_string();
    let empty = dir("empty")?;
    let not_executable = dir("plain")?;
    fs::write(format!("{not_executable}/bin/serve"), "#!/bin/sh\n")?;
    let file = format!("{not_executable}/bin/serve");
    let cases = [
        (missing.as_str(), missing.as_str()),
        (&file, "directory"),
        (&empty, "bin/serve"),
        (&not_executable, "executable"),
        ("pushed/empty", "absolute"),
    ];
    for (source, expected) in cases {
        let refusal = fixture.push_at(1, source, None).await?.expect_err(source);
        assert_eq!(exit_code_of(&refusal), Some(5), "{refusal:?}");
        let text = refusal.message();
        assert!(text.contains(expected), "{source:?} is refused without {expected:?}: {text}");
        assert!(
            next_step_of(&refusal).is_some_and(|next| next.contains("bin/serve")),
            "{refusal:?}"
        );
    }
    let good = fixture.release(&Recipe::good("release-2"))?;
    let request = v1::PushRequest {
        service: "api".into(),
        source: good,
        policy: None,
        by: test_operator("a test"),
        provenance: None,
        basis: None,
        ..Default::default()
    };
    let refusal = client(fixture.fleet.agents[0].address)
        .await?
        .push(request)
        .await
        .expect_err("no such service");
    assert_eq!(exit_code_of(&refusal), Some(5), "{refusal:?}");
    assert!(
        refusal.message().contains("api") && refusal.message().contains(SERVICE),
        "expected the known services: {refusal:?}"
    );
    assert!(next_step_of(&refusal).is_some_and(|next| next.contains("declare")), "{refusal:?}");
    assert_eq!(fixture.history_at(0).await?.len(), 1, "no rollout should start");
    assert_eq!(fixture.pids().await?, pids);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn non_voter_answers_every_call() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(4).await?;
    let mut first_client = client(fixture.fleet.agents[0].address).await?;
    let show = first_client.cluster_show(v1::ClusterShowRequest {}).await?.into_inner();
    let voters: BTreeSet<String> = show.voters.iter().map(|voter| voter.host.clone()).collect();
    assert_eq!(voters.len(), 3, "{show:#?}");
    let follower = fixture
        .fleet
        .agents
        .iter()
        .position(|agent| !voters.contains(&agent.host))
        .context("missing follower")?;
    let member = fixture.other_than(&[follower])?;
    let other_hosts: Vec<usize> = (0..4).filter(|number| *number != follower).collect();

    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push_at(follower, &source, Some(policy())).await??;
    let mut watch = fixture.watch_without(&push, &other_hosts);
    let ended = watch.wait_for_end().await?;
    assert_eq!((ended.exit_code, watch.failovers), (0, 0), "{ended:#?}");
    fixture.wait_until_all_serve(&release_id(&push)?).await?;

    let status = fixture.fleet.status_of(follower).await?;
    assert!(!status.stale && web(&status).is_some_and(|web| web.hosts.len() == 4), "{status:#?}");
    assert_eq!(fixture.history_at(follower).await?, fixture.history_at(member).await?);
    assert_eq!(fixture.events_at(follower).await?, fixture.events_at(member).await?);
    let mut follower_client = client(fixture.fleet.agents[follower].address).await?;
    let show = follower_client.cluster_show(v1::ClusterShowRequest {}).await?.into_inner();
    assert!(!show.stale && show.voters.len() == 3, "{show:#?}");
    let pause = v1::PauseRequest { service: SERVICE.into(), by: test_operator("a test") };
    let refusal = client(fixture.fleet.agents[follower].address)
        .await?
        .pause(pause)
        .await
        .expect_err("nothing to pause");
    assert_eq!(exit_code_of(&refusal), Some(5), "{refusal:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watch_fails_over_without_gaps_or_duplicates() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { start_ms: 500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    let holder = watch.wait_for_phase(HostPhase::Probing).await?;
    let watched = watch.address();
    let number = fixture
        .fleet
        .agents
        .iter()
        .position(|agent| agent.address == watched)
        .context("missing agent")?;
    eprintln!("{holder} is probed; the watched agent {number} dies");
    fixture.fleet.kill(number)?;
    if fixture.fleet.agents[number].host != holder {
        watch.wait_for_event("a host settled", |event| event.kind == "host_settled").await?;
    }
    fixture.fleet.start(number)?;
    let ended = watch.wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    assert_eq!(watch.gaps, 0);
    assert!(watch.failovers > 0);
    let from = watch.events.first().context("missing events")?;
    let to = watch.events.last().context("missing events")?;
    let position = |event: &v1::Event| event.cursor.map(|cursor| (cursor.revision, cursor.index));
    let events = fixture.events_at(fixture.other_than(&[number])?).await?;
    let between: Vec<_> = events
        .into_iter()
        .filter(|event| (position(from)..=position(to)).contains(&position(event)))
        .collect();
    assert_eq!(
        position(from).map(|(revision, _)| revision),
        Some(push.rollout),
        "the push should come first"
    );
    assert_eq!(watch.events, between);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_restores_the_previous_release() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    let request = v1::RollbackRequest {
        service: SERVICE.into(),
        by: test_operator("release 2 is ugly"),
        basis: None,
    };
    let rollback =
        client(fixture.fleet.agents[1].address).await?.rollback(request).await?.into_inner();
    let ended = fixture.watch(&rollback).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    let status = fixture.wait_until_all_serve(&release_id(&first)?).await?;
    assert_eq!(fixture.served_releases().await?, vec![release_id(&first)?; 3]);
    assert!(
        web(&status).is_some_and(|web| web.quarantine.is_empty()),
        "release 2 should not be quarantined"
    );
    let history = fixture.history_at(2).await?;
    assert_eq!(history[0].kind(), v1::RolloutKind::Rollback, "{history:#?}");
    assert_eq!(fixture.migration_count("release-1"), 1, "the migration should not run again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn abort_reverts_updated_hosts() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let source = fixture.release(&Recipe { start_ms: 500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    watch.wait_for_event("a host settled", |event| event.kind == "host_settled").await?;
    let abort = v1::AbortRequest {
        service: SERVICE.into(),
        by: test_operator("changed my mind"),
        leave: false,
        basis: None,
    };
    client(fixture.fleet.agents[2].address).await?.abort(abort).await?;
    // During the rollback, a watch without a rollout id follows the aborted rollout.
    let default_watch =
        v1::WatchRequest { service: SERVICE.into(), rollout: None, after: None, brief: false };
    let mut default_watch =
        client(fixture.fleet.agents[1].address).await?.watch(default_watch).await?.into_inner();
    let ended = watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Aborted, 1), "{ended:#?}");
    let mut last = None;
    while let Some(message) = default_watch.message().await? {
        last = message.item;
    }
    let Some(v1::watch_response::Item::Ended(default_ended)) = last else {
        anyhow::bail!("expected an end message: {last:?}")
    };
    assert_eq!(
        (default_ended.rollout, default_ended.outcome(), default_ended.exit_code),
        (push.rollout, v1::Outcome::Aborted, 1)
    );
    let status = fixture.wait_until_all_serve(&release_id(&first)?).await?;
    assert_eq!(fixture.served_releases().await?, vec![release_id(&first)?; 3]);
    assert!(
        web(&status).is_some_and(|web| web.quarantine.is_empty()),
        "an aborted release should not be quarantined"
    );
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_rollout_starts_no_host_until_it_is_resumed() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { start_ms: 500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    watch.wait_for_phase(HostPhase::Starting).await?;
    let pause = v1::PauseRequest { service: SERVICE.into(), by: test_operator("lunch") };
    client(fixture.fleet.agents[1].address).await?.pause(pause).await?;
    watch
        .wait_for_event("the updating host finished", |event| event.kind == "host_settled")
        .await?;
    let is_paused = |status: &v1::StatusResponse| {
        hold(status, "paused")
            .is_some_and(|hold| hold.text.contains("test") && hold.ends_when.contains("resume"))
            && rollout_phase(status) == Some(RolloutWord::Rolling)
            && web(status)
                .is_some_and(|web| web.slots.as_ref().is_some_and(|slots| slots.holders.is_empty()))
    };
    let status = fixture
        .fleet
        .wait_for("the rollout is paused and all slots are free", WAIT_TIMEOUT, is_paused)
        .await?;
    let parts = &web(&status).and_then(|web| web.active.as_ref()).context("missing rollout")?.parts;
    let changed = parts.iter().filter(|part| part.state() == v1::PartState::Changed).count();
    assert_eq!(changed, 1, "{parts:#?}");
    let resume = v1::ResumeRequest { service: SERVICE.into(), by: test_operator("back") };
    client(fixture.fleet.agents[0].address).await?.resume(resume).await?;
    let ended = watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    let paused = watch
        .events
        .iter()
        .position(|event| event.kind == "paused")
        .context("missing pause event")?;
    let resumed = watch
        .events
        .iter()
        .position(|event| event.kind == "resumed")
        .context("missing resume event")?;
    let granted =
        watch.events[paused..resumed].iter().filter(|event| event.kind == "granted").count();
    assert_eq!(granted, 0, "{}", watch.event_log());
    Ok(())
}
