//! Successful and failed rollouts, and the state that each leaves.

use anyhow::{Context, Result};
use api::v1;
use demo::releases::{Defect, Recipe};
use tests::{
    TestFleet, WAIT_TIMEOUT, client, exit_code_of, hold, host, next_step_of, policy, service_pid,
    test_operator, web,
};

#[tokio::test(flavor = "multi_thread")]
async fn good_release_rolls_out_without_failed_requests() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let before = fixture.pids().await?;
    let balancer = fixture.balancer.as_ref().context("missing balancer")?;
    balancer.reset_counters("web");
    let load = fixture.load()?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let release = push.release.clone().context("missing release")?.id;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    fixture.wait_until_all_serve(&release).await?;
    let totals = load.stop().await;

    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(totals.releases.contains_key(&release), "{totals:#?}");
    assert_eq!(fixture.migration_count("release-2"), 1);
    assert_eq!(fixture.served_releases().await?, vec![release; 3]);
    let after = fixture.pids().await?;
    assert!(before.iter().all(|(host, pid)| after[host] != *pid), "{before:?} {after:?}");
    let starts = watch.events.iter().filter(|event| match &event.detail {
        Some(v1::event::Detail::HostMoved(moved)) => moved.to() == v1::HostPhase::Starting,
        _ => false,
    });
    assert_eq!(starts.count(), 3, "each host should start once:{}", watch.event_log());
    let counters = fixture.balancer.as_ref().context("missing balancer")?.counters("web");
    assert!(counters.in_service_min >= 2, "{counters:?}");
    Ok(())
}

/// Checks that the fleet is back on release 1, and that the failed release is quarantined.
async fn assert_rolled_back(
    fixture: &mut TestFleet,
    first: &v1::PushResponse,
    source: &str,
    failed: &str,
) -> Result<()> {
    let release = first.release.clone().context("missing release")?.id;
    let status = fixture.wait_until_all_serve(&release).await?;
    assert_eq!(fixture.served_releases().await?, vec![release; 3]);
    let web = web(&status).context("missing service")?;
    let quarantine: Vec<&str> = web.quarantine.iter().map(|entry| entry.release.as_str()).collect();
    assert_eq!(quarantine, [failed], "{status:#?}");
    let refusal =
        fixture.push_at(1, source, None).await?.expect_err("a quarantined release is refused");
    assert_eq!(exit_code_of(&refusal), Some(5), "{refusal:?}");
    assert!(
        refusal.message().contains(failed) && refusal.message().contains("quarantined"),
        "{refusal:?}"
    );
    assert!(
        next_step_of(&refusal).is_some_and(|next| next.contains("quarantine release")),
        "{refusal:?}"
    );
    Ok(())
}

/// Pushes a bad release to a fleet that serves release 1 under load; its canary fails with
/// `reason`.
async fn assert_canary_fails(bad: Defect, reason: &str, tail: &str) -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let before = fixture.pids().await?;
    let load = fixture.load()?;
    let source = fixture.release(&Recipe { bad: Some(bad), ..Recipe::good("release-2") })?;
    let push =
        fixture.push(&source, v1::Policy { healthy_deadline_ms: Some(1500), ..policy() }).await?;
    let failed = push.release.clone().context("missing release")?.id;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_rolled_back(&mut fixture, &first, &source, &failed).await?;
    let totals = load.stop().await;

    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::RolledBack, 1), "{ended:#?}");
    assert!(ended.rollback.is_some(), "{ended:#?}");
    assert_eq!(ended.rollback_outcome(), v1::Outcome::Completed, "{ended:#?}");
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(
        !totals.releases.contains_key(&failed),
        "the bad release should serve no request: {totals:#?}"
    );
    let event = watch.events.iter().find(|event| event.kind == "host_failed");
    let event = event.with_context(|| format!("no host failed:{}", watch.event_log()))?;
    assert!(event.text.contains(reason) && event.tail.contains(tail), "{event:#?}");
    let canary = event.host.clone().context("missing canary")?;
    let status = fixture.fleet.status().await?;
    let failure = host(&status, &canary).and_then(|host| host.last_failure.clone());
    let failure =
        failure.with_context(|| format!("missing last failure of {canary}: {status:#?}"))?;
    assert!(failure.reason.contains(reason) && failure.tail.contains(tail), "{failure:#?}");
    assert_eq!(failure.cause(), v1::Cause::Release);
    let after = fixture.pids().await?;
    let changed: Vec<&String> =
        before.keys().filter(|host| before[*host] != after[*host]).collect();
    assert_eq!(changed, [&canary], "no other host should change");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn crashing_release_is_reverted_and_quarantined() -> Result<()> {
    assert_canary_fails(Defect::Exit, "exited with code 1", "was built to exit").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unhealthy_release_is_reverted_and_quarantined() -> Result<()> {
    assert_canary_fails(Defect::Health, "503", "listens on").await
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_migration_leaves_hosts_unchanged() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let before = fixture.pids().await?;
    let source =
        fixture.release(&Recipe { bad: Some(Defect::Migrate), ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let failed = push.release.clone().context("missing release")?.id;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::FailedInMigration, 1),
        "{ended:#?}"
    );
    assert!(!ended.reason.is_empty(), "{ended:#?}");
    assert_rolled_back(&mut fixture, &first, &source, &failed).await?;
    assert_eq!(fixture.pids().await?, before);
    assert_eq!(fixture.migration_count("release-2"), 1);
    let tail = "column \"fleet\" does not exist";
    assert!(
        watch.events.iter().any(|event| event.kind == "migration" && event.tail.contains(tail)),
        "{}",
        watch.event_log()
    );
    let status = fixture.fleet.status().await?;
    let migration = web(&status)
        .and_then(|web| web.migrations.iter().find(|migration| migration.release == failed));
    let state = migration
        .and_then(|migration| migration.state.clone())
        .context("missing migration's state")?;
    assert_eq!(state.word(), v1::MigrationWord::Failed);
    assert!(state.tail.contains(tail), "{state:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn first_rollout_that_fails_leaves_nothing_running() -> Result<()> {
    let mut fixture = TestFleet::formed(3).await?;
    let source =
        fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-1") })?;
    let push = fixture.push(&source, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Failed, 1), "{ended:#?}");
    let idle = |status: &v1::StatusResponse| {
        web(status).is_some_and(|web| {
            web.active.is_none()
                && web.hosts.iter().all(|host| host.change.is_none() && host.current.is_none())
        })
    };
    fixture.fleet.wait_for("every host is steady without a release", WAIT_TIMEOUT, idle).await?;
    for agent in &fixture.fleet.agents {
        assert!(service_pid(agent).is_err(), "unexpected process on {}", agent.host);
    }
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "a good release should still deploy: {ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn on_failure_pause_halts_and_abort_rolls_back() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let before = first.release.clone().context("missing release")?.id;
    let script = "if [ \"$DEPLOYINATOR_HOST\" = h3 ]; then echo not on h3; exit 7; fi".to_owned();
    let source = fixture.release(&Recipe { prelude: script, ..Recipe::good("release-2") })?;
    let push = fixture
        .push(&source, v1::Policy { on_failure: v1::OnFailure::Pause.into(), ..policy() })
        .await?;
    let release = push.release.clone().context("missing release")?.id;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Halted, 3), "{ended:#?}");
    assert!(ended.reason.contains("h3") && ended.next.contains("abort"), "{ended:#?}");

    let mixed = |status: &v1::StatusResponse| {
        let is_on = |name: &str, wanted: &str| {
            host(status, name).is_some_and(|host| {
                host.change.is_none()
                    && host.current.as_ref().is_some_and(|current| current.id == wanted)
            })
        };
        is_on("h1", &release)
            && is_on("h2", &release)
            && is_on("h3", &before)
            && hold(status, "halted").is_some()
    };
    let description = "the rollout is halted, with h1 and h2 on release 2 and h3 on release 1";
    fixture.fleet.wait_for(description, WAIT_TIMEOUT, mixed).await?;
    let abort = v1::AbortRequest {
        service: "web".into(),
        by: test_operator("it fails"),
        leave: false,
        basis: None,
    };
    client(fixture.fleet.agents[2].address).await?.abort(abort).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Aborted, 1), "{ended:#?}");
    fixture.wait_until_all_serve(&before).await?;
    assert_eq!(fixture.served_releases().await?, vec![before; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn late_crash_of_an_updated_host_rolls_back() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let script = "( sleep 1.2; kill -9 $$ ) &".to_owned();
    let source = fixture.release(&Recipe { prelude: script, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let failed = push.release.clone().context("missing release")?.id;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::RolledBack, 1), "{ended:#?}");
    assert_rolled_back(&mut fixture, &first, &source, &failed).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn max_unavailable_limits_parallel_updates() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(5).await?;
    let load = fixture.load()?;
    fixture.balancer.as_ref().context("missing balancer")?.reset_counters("web");
    let source = fixture.release(&Recipe { start_ms: 500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, v1::Policy { max_unavailable: Some(2), ..policy() }).await?;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    let totals = load.stop().await;
    let counters = fixture.balancer.as_ref().context("missing balancer")?.counters("web");
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert_eq!(
        counters.in_service_min, 3,
        "exactly two hosts should update at a time: {counters:?}"
    );
    let mut slots_in_use = 0;
    let mut max_slots_in_use = 0;
    for event in &watch.events {
        match event.kind.as_str() {
            "granted" => slots_in_use += 1,
            "host_settled" => slots_in_use -= 1,
            _ => (),
        }
        max_slots_in_use = max_slots_in_use.max(slots_in_use);
    }
    assert_eq!((slots_in_use, max_slots_in_use), (0, 2), "{}", watch.event_log());
    let release = push.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    Ok(())
}
