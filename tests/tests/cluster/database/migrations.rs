//! `bin/migrate` runs once under the migration lock, despite crashes. An unknown result is never
//! retried automatically.

use anyhow::{Context, Result};
use api::v1::{self, MigrationWord, Outcome, RolloutWord};
use demo::{fleet::SERVICE, releases::Recipe};
use rustix::process::Signal;
use tests::{
    TestFleet, WAIT_TIMEOUT, client, exit_code_of, hold, keeper_of, policy, poll_until,
    rollout_phase, signal, test_operator, web,
};

/// Pushes release 2, and waits until its migration runs. Also returns the index of the migrating
/// host.
async fn start_migration(migrate_ms: u64) -> Result<(TestFleet, v1::PushResponse, usize)> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { migrate_ms, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let locked =
        |status: &v1::StatusResponse| web(status).is_some_and(|web| web.migration_lock.is_some());
    let status =
        fixture.fleet.wait_for("a host has the migration lock", WAIT_TIMEOUT, locked).await?;
    let lock = web(&status)
        .and_then(|web| web.migration_lock.clone())
        .context("missing migration lock")?;
    poll_until("the migration runs", async || {
        (fixture.migration_count("release-2") == 1).then_some(())
    })
    .await?;
    let number = fixture.number(&lock.host)?;
    Ok((fixture, push, number))
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_survives_agent_crash_and_runs_once() -> Result<()> {
    let (mut fixture, push, number) = start_migration(2000).await?;
    fixture.fleet.kill(number)?;
    let witness = fixture.other_than(&[number])?;
    let status = fixture.wait_at(witness, "a leader answers", |status| !status.stale).await?;
    assert_eq!(
        rollout_phase(&status),
        Some(RolloutWord::Migrating),
        "the agent was killed too late: {status:#?}"
    );
    fixture.fleet.start(number)?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    assert_eq!(fixture.migration_count("release-2"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_migration_result_waits_for_operator() -> Result<()> {
    let (mut fixture, push, number) = start_migration(1500).await?;
    let before = fixture.pids().await?;
    signal(keeper_of(&fixture.fleet.agents[number])?, Signal::KILL)?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Halted, 3), "{ended:#?}");
    let is_held = |status: &v1::StatusResponse| {
        hold(status, "halted").is_some() || hold(status, "migration_unknown").is_some()
    };
    let status =
        fixture.fleet.wait_for("a hold reports the unknown result", WAIT_TIMEOUT, is_held).await?;
    let release = push.release.clone().context("missing release")?.id;
    let migration = web(&status)
        .and_then(|web| web.migrations.iter().find(|migration| migration.release == release));
    let state = migration
        .and_then(|migration| migration.state.clone())
        .context("missing migration's state")?;
    assert_eq!(state.word(), MigrationWord::Unknown, "{state:#?}");
    assert_eq!(fixture.pids().await?, before, "no host should change");

    let mut resolve = v1::ResolveMigrationRequest {
        service: SERVICE.into(),
        by: test_operator(""),
        release,
        verdict: v1::Verdict::Succeeded.into(),
    };
    let mut client = client(fixture.fleet.agents[0].address).await?;
    let refusal =
        client.resolve_migration(resolve.clone()).await.expect_err("a reason is required");
    assert_eq!(exit_code_of(&refusal), Some(5), "{refusal:?}");
    resolve.by = test_operator("the table is there");
    client.resolve_migration(resolve).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    assert_eq!(fixture.migration_count("release-2"), 1, "the migration must not be retried");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn per_host_migrations_run_once_each_in_sequence() -> Result<()> {
    let (fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { migrate_ms: 300, ..Recipe::good("release-2") })?;
    let push = fixture
        .push(&source, v1::Policy { migrate_per: v1::MigratePer::Host.into(), ..policy() })
        .await?;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    assert_eq!(fixture.migration_count("release-2"), 3);
    let mut running: Option<String> = None;
    for event in &watch.events {
        let Some(v1::event::Detail::Migration(migration)) = &event.detail else { continue };
        match migration.state.as_ref().map(v1::MigrationState::word) {
            Some(MigrationWord::Running) => {
                assert!(
                    running.is_none() || running == event.host,
                    "migrations overlapped:{}",
                    watch.event_log()
                );
                running.clone_from(&event.host);
            }
            _ => running = None,
        }
    }
    Ok(())
}
