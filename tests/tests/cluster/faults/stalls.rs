//! Agents that SIGSTOP stalls for longer than every timeout. A hold names the host, and no step is
//! repeated or skipped.

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::{Defect, Recipe};
use rustix::process::{Pid, Signal};
use tests::{
    RolloutUnderLoad, TestFleet, exit_code_of, keeper_of, policy, poll_until, query_release,
    service_pids, signal as send, web,
};

/// Whether a hold says that this host is silent.
fn reports_silent(status: &v1::StatusResponse, host: &str) -> bool {
    web(status).is_some_and(|web| {
        web.holds
            .iter()
            .any(|hold| hold.name == "host_silent" && hold.host.as_deref() == Some(host))
    })
}

/// Stalls one agent while a host is probing, checks the status, resumes the agent, and verifies the
/// outcome.
///
/// `choose` picks the agent, given the slot holder and the leader.
async fn stall_agent(
    recipe: Recipe,
    choose: fn(&TestFleet, usize, usize) -> Result<usize>,
) -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let leader = fixture.leader().await?;
    // The health deadline is short enough to pass during the stall.
    let policy = v1::Policy { healthy_deadline_ms: Some(1500), ..policy() };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy).await?;
    let holder = rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    let number = fixture.number(&holder)?;
    let stalled = choose(&fixture, number, leader)?;
    fixture.fleet.signal(stalled, Signal::STOP)?;
    let name = fixture.fleet.agents[stalled].host.clone();
    let witness = fixture.other_than(&[stalled])?;
    let is_reported = |status: &v1::StatusResponse| !status.stale && reports_silent(status, &name);
    let status = fixture.wait_at(witness, "a hold names the stalled host", is_reported).await?;
    assert_ne!(status.leader.as_deref(), Some(&*name), "the stalled host must not lead");
    let is_active = web(&status).is_some_and(|web| web.active.is_some());
    assert!(is_active, "the rollout ended without {name}: {status:#?}");
    fixture.fleet.signal(stalled, Signal::CONT)?;
    // The watch may be stuck on the stalled agent. A new watch replays all events.
    rollout.watch = fixture.watch(&rollout.push);
    rollout.assert_outcome(&mut fixture).await?;
    Ok(())
}

fn slow_release() -> Recipe {
    Recipe { start_ms: 700, ..Recipe::good("release-2") }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn stalled_leader_is_replaced_and_steps_down() -> Result<()> {
    stall_agent(slow_release(), |_, _, leader| Ok(leader)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn stalled_holder_does_not_fail_a_good_release() -> Result<()> {
    stall_agent(Recipe { start_ms: 700, ..Recipe::good("release-2") }, |_, holder, _| Ok(holder))
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn stalled_holder_reverts_a_bad_release_after_resuming() -> Result<()> {
    stall_agent(
        Recipe { bad: Some(Defect::Health), ..Recipe::good("release-2") },
        |_, holder, _| Ok(holder),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn rollout_waits_for_a_stalled_voter() -> Result<()> {
    stall_agent(slow_release(), |fixture, holder, leader| fixture.other_than(&[holder, leader]))
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn stalled_majority_is_reported_and_recovers() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    let holder = rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    let holder = fixture.number(&holder)?;
    let stalled: Vec<usize> = (0..3).filter(|number| *number != holder).collect();
    for number in &stalled {
        fixture.fleet.signal(*number, Signal::STOP)?;
    }
    // The holder's grant lets it finish its change without the cluster.
    let ip = fixture.fleet.agents[holder].address.ip();
    let release = rollout.release()?;
    poll_until("the holder has finished alone", async || {
        query_release(ip).await.ok().filter(|served| *served == release)
    })
    .await?;
    let names: Vec<&str> =
        stalled.iter().map(|number| &*fixture.fleet.agents[*number].host).collect();
    let names_all_stalled = |status: &v1::StatusResponse| {
        status.stale
            && names.iter().all(|name| status.missing.iter().any(|missing| missing == name))
    };
    let status = fixture
        .wait_at(holder, "the status names the two stalled hosts", names_all_stalled)
        .await?;
    assert!(names.iter().all(|name| status.stale_reason.contains(name)), "{status:#?}");
    let source = fixture.release(&Recipe::good("release-3"))?;
    let refusal =
        fixture.push_at(holder, &source, Some(policy())).await?.expect_err("there is no majority");
    assert_eq!(exit_code_of(&refusal), Some(69), "{refusal:?}");
    assert!(names.iter().all(|name| refusal.message().contains(name)), "{refusal:?}");
    for number in stalled {
        fixture.fleet.signal(number, Signal::CONT)?;
    }
    rollout.watch = fixture.watch(&rollout.push);
    let events = rollout.assert_outcome(&mut fixture).await.context("after the agents resumed")?;
    assert!(!events.is_empty());
    Ok(())
}

/// Signals a host's agent, keeper and service.
fn signal_host(fixture: &mut TestFleet, number: usize, signal: Signal) -> Result<()> {
    fixture.fleet.signal(number, signal)?;
    let agent = &fixture.fleet.agents[number];
    let services =
        service_pids(agent).into_iter().filter_map(|pid| Pid::from_raw(pid.cast_signed()));
    std::iter::once(keeper_of(agent)?).chain(services).try_for_each(|pid| send(pid, signal))
}

/// Stalls all processes of the slot holder for longer than its deadline, as a hypervisor might.
async fn stall_host(phase: HostPhase, policy: v1::Policy) -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { start_ms: 1_500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy).await?;
    let holder = fixture.watch(&push).wait_for_phase(phase).await?;
    let number = fixture.number(&holder)?;
    signal_host(&mut fixture, number, Signal::STOP)?;
    let witness = fixture.other_than(&[number])?;
    let is_reported =
        |status: &v1::StatusResponse| !status.stale && reports_silent(status, &holder);
    fixture.wait_at(witness, "a hold names the stalled host", is_reported).await?;
    // This sleep is the length of the stall, not a wait for a condition.
    tokio::time::sleep(std::time::Duration::from_secs(7)).await;
    signal_host(&mut fixture, number, Signal::CONT)?;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    let failed = watch.events.iter().find(|event| event.kind == "host_failed");
    assert!(failed.is_none(), "{failed:#?}");
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn host_stall_while_probing_does_not_fail_release() -> Result<()> {
    let policy = v1::Policy { healthy_deadline_ms: Some(6_000), ..policy() };
    stall_host(HostPhase::Probing, policy).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn host_stall_while_soaking_does_not_fail_release() -> Result<()> {
    stall_host(HostPhase::Soaking, v1::Policy { soak_ms: Some(3_000), ..policy() }).await
}
