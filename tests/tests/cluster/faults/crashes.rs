//! Agents and keepers that crash, stop or hang. No step is repeated or skipped, and no request
//! fails.

use anyhow::{Context, Result, bail};
use api::v1::{self, HostPhase};
use demo::releases::Recipe;
use rustix::process::Signal;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, keeper_of, phase_of, policy, poll_until, service_pid,
    signal, web,
};

/// How often a test tries to kill an agent during a given phase. Each attempt uses a new fleet.
const MAX_ATTEMPTS: usize = 6;

/// Counts how often a host entered `phase`.
fn phase_count(events: &[v1::Event], name: &str, phase: HostPhase) -> usize {
    let moved = |event: &&v1::Event| matches!(&event.detail, Some(v1::event::Detail::HostMoved(moved)) if moved.to() == phase);
    events.iter().filter(|event| event.host.as_deref() == Some(name)).filter(moved).count()
}

/// Kills and restarts the slot holder's agent during `phase`. On a busy machine a short phase can
/// end before the kill, so this retries with a new fleet.
async fn crash_holder_during(phase: HostPhase) -> Result<()> {
    for _ in 0..MAX_ATTEMPTS {
        if try_crash_holder(phase).await? {
            return Ok(());
        }
    }
    bail!("each of {MAX_ATTEMPTS} holders was killed too late")
}

/// Returns whether the holder was still in `phase` when it was killed.
async fn try_crash_holder(phase: HostPhase) -> Result<bool> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    // Make the target phase long enough for the kill to land in it. The load's slow requests
    // already prolong `Draining`. To prolong `Starting`, pad the release: its verification
    // begins with the drain, and is then still running when the drain ends.
    let recipe = Recipe {
        start_ms: if phase == HostPhase::Probing { 1000 } else { 100 },
        padding_bytes: if phase == HostPhase::Starting { 64 << 20 } else { 0 },
        ..Recipe::good("release-2")
    };
    let source = fixture.release(&recipe)?;
    let soak_ms = if phase == HostPhase::Soaking { 1000 } else { 200 };
    let push = fixture.push(&source, v1::Policy { soak_ms: Some(soak_ms), ..policy() }).await?;
    let mut watch = fixture.watch(&push);
    let holder = watch.wait_for_phase(phase).await?;
    let number = fixture.number(&holder)?;
    fixture.fleet.kill(number)?;
    let witness = fixture.other_than(&[number])?;
    let status = fixture.wait_at(witness, "a leader answers", |status| !status.stale).await?;
    if phase_of(&status, &holder) != phase {
        return Ok(false);
    }
    let started = matches!(phase, HostPhase::Probing | HostPhase::Soaking);
    let pid = if started { Some(service_pid(&fixture.fleet.agents[number])?) } else { None };
    fixture.fleet.start(number)?;

    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    let release = push.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()), "{}", watch.event_log());
    assert_eq!(fixture.migration_count("release-2"), 1);
    assert_eq!(fixture.served_releases().await?, vec![release; 3]);
    if let Some(pid) = pid {
        assert_eq!(
            service_pid(&fixture.fleet.agents[number])?,
            pid,
            "the service must not restart"
        );
    }
    for step in [HostPhase::Draining, HostPhase::Stopping, HostPhase::Starting, HostPhase::Soaking]
    {
        assert_eq!(
            phase_count(&watch.events, &holder, step),
            1,
            "{}:{}",
            step.as_str_name(),
            watch.event_log()
        );
    }
    Ok(true)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn holder_resumes_after_crash_while_draining() -> Result<()> {
    crash_holder_during(HostPhase::Draining).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn holder_resumes_after_crash_while_starting() -> Result<()> {
    crash_holder_during(HostPhase::Starting).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn holder_resumes_after_crash_while_probing() -> Result<()> {
    crash_holder_during(HostPhase::Probing).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn holder_resumes_after_crash_while_soaking() -> Result<()> {
    crash_holder_during(HostPhase::Soaking).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollout_survives_leader_crash() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let leader = fixture.leader().await?;
    let source = fixture.release(&Recipe { start_ms: 600, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch_without(&push, &[leader]);
    watch.wait_for_phase(HostPhase::Probing).await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;
    fixture.fleet.start(leader)?;
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert_eq!(fixture.migration_count("release-2"), 1);
    for agent in &fixture.fleet.agents {
        assert_eq!(
            phase_count(&watch.events, &agent.host, HostPhase::Starting),
            1,
            "{}",
            watch.event_log()
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_survives_crash_of_all_agents() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let source = fixture.release(&Recipe { start_ms: 600, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    watch.wait_for_phase(HostPhase::Probing).await?;
    for number in 0..3 {
        fixture.fleet.kill(number)?;
    }
    fixture.fleet.start_all()?;
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert_eq!(fixture.migration_count("release-2"), 1);
    assert_eq!(watch.gaps, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn service_survives_agent_and_keeper_crashes() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let before = fixture.pids().await?;
    let leader = fixture.leader().await?;
    let mut expected = before.clone();

    for number in 0..3 {
        fixture.fleet.kill(number)?;
        assert_eq!(
            service_pid(&fixture.fleet.agents[number])?,
            before[&fixture.fleet.agents[number].host]
        );
        fixture.fleet.start(number)?;
    }
    assert_eq!(fixture.pids().await?, expected, "services should survive agent crashes");

    fixture.wait_at(leader, "the agent is ready to handle signals", |_| true).await?;
    let status = fixture.fleet.stop(leader).await?;
    assert!(status.success(), "{status}");
    let host = fixture.fleet.agents[leader].host.clone();
    assert_eq!(service_pid(&fixture.fleet.agents[leader])?, before[&host]);
    fixture.fleet.start(leader)?;
    assert_eq!(fixture.pids().await?, expected, "services should survive an agent's shutdown");

    let agent = &fixture.fleet.agents[0];
    let keeper = keeper_of(agent)?;
    signal(keeper, Signal::KILL)?;
    let renewed = poll_until("a new keeper supervises the service", async || {
        keeper_of(agent).ok().filter(|current| *current != keeper)
    });
    renewed.await?;
    assert_eq!(fixture.pids().await?, expected, "services should survive a keeper crash");

    // The host with the replaced keeper updates like the others.
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    expected = fixture.pids().await?;
    assert!(before.iter().all(|(host, pid)| expected[host] != *pid), "{before:?} {expected:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stopping_leader_hands_over_without_election() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let leader = fixture.leader().await?;
    let witness = fixture.other_than(&[leader])?;
    // From here on an election takes longer than this test waits.
    for number in (0..3).filter(|number| *number != leader) {
        fixture.fleet.stop(number).await?;
        let config =
            AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[number].config);
        config.replace("election_min = \"800ms\"", "election_min = \"9m\"")?;
        config.replace("election_max = \"1500ms\"", "election_max = \"10m\"")?;
        fixture.fleet.start(number)?;
        fixture.wait_at(number, "the host follows again", |status| !status.stale).await?;
    }
    assert_eq!(fixture.leader().await?, leader);
    let status = fixture.fleet.stop(leader).await?;
    assert!(status.success(), "{status}");
    fixture.wait_for_new_leader(leader).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push_at(witness, &source, Some(policy())).await??;
    // The stopped host uses up the unavailability budget, so the rollout continues only once it is
    // back.
    fixture.fleet.start(leader)?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_holder_keeps_its_slot_and_is_reported() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let source = fixture.release(&Recipe { start_ms: 800, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    let holder = watch.wait_for_phase(HostPhase::Probing).await?;
    let number = fixture.number(&holder)?;
    fixture.fleet.signal(number, Signal::STOP)?;
    let witness = fixture.other_than(&[number])?;
    let reports_silent_holder = |status: &v1::StatusResponse| {
        web(status).is_some_and(|web| {
            let silent = |hold: &v1::Hold| {
                hold.name == "host_silent" && hold.host.as_deref() == Some(&*holder)
            };
            web.holds.iter().any(|hold| {
                silent(hold)
                    && hold.text.contains("holds an upgrade lock")
                    && hold.ends_when.contains("locks break")
            })
        })
    };
    let status =
        fixture.wait_at(witness, "a hold names the silent holder", reports_silent_holder).await?;
    let web = web(&status).context("missing service")?;
    assert_eq!(
        web.slots.as_ref().context("missing slots")?.holders,
        std::slice::from_ref(&holder),
        "no other host may hold a slot"
    );
    let hold = web.holds.iter().find(|hold| hold.name == "host_silent").context("missing hold")?;
    assert!(
        hold.lasted_ms < u64::try_from(WAIT_TIMEOUT.as_millis())?,
        "implausible duration: {hold:#?}"
    );

    fixture.fleet.signal(number, Signal::CONT)?;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    assert_eq!(
        phase_count(&watch.events, &holder, HostPhase::Starting),
        1,
        "{}",
        watch.event_log()
    );
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    Ok(())
}
