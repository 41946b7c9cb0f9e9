//! Agents that are frozen for longer than every timeout. A hold names the host, and no step is repeated or skipped.

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::{Bad, Recipe};
use rustix::process::{Pid, Signal};
use tests::{
    RolloutUnderLoad, TestFleet, answer, exit_of, keeper_of, policy, poll_until, service_pids,
    signal as send, web,
};

/// Whether a hold says that this host is silent.
fn reports_silent(status: &v1::StatusResponse, host: &str) -> bool {
    web(status).is_some_and(|web| {
        web.holds.iter().any(|hold| hold.name == "host_silent" && hold.host.as_deref() == Some(host))
    })
}

/// Freezes one agent while a host is probing, checks the status, thaws the agent, and verifies the outcome.
///
/// `choose` picks the agent, given the slot holder and the leader.
async fn freeze_agent(recipe: Recipe, choose: fn(&TestFleet, usize, usize) -> Result<usize>) -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let leader = fixture.leader().await?;
    // The deadline of the holder passes while it is frozen.
    let policy = v1::Policy { healthy_deadline_ms: Some(1500), ..policy() };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy).await?;
    let holder = rollout.watch.until_phase(HostPhase::Probing).await?;
    let number = fixture.number(&holder)?;
    let frozen = choose(&fixture, number, leader)?;
    fixture.fleet.signal(frozen, Signal::STOP)?;
    let name = fixture.fleet.agents[frozen].host.clone();
    let witness = fixture.other_than(&[frozen])?;
    let named = |status: &v1::StatusResponse| !status.stale && reports_silent(status, &name);
    let status = fixture.wait_at(witness, "a hold names the frozen host", named).await?;
    assert_ne!(status.leader.as_deref(), Some(&*name), "the frozen host must not lead");
    let is_active = web(&status).is_some_and(|web| web.active.is_some());
    assert!(is_active, "the rollout ended without {name}: {status:#?}");
    fixture.fleet.signal(frozen, Signal::CONT)?;
    // The watch may be stuck on the frozen agent. A new one replays all events.
    rollout.watch = fixture.watch(&rollout.push);
    rollout.verify_outcome(&mut fixture).await?;
    Ok(())
}

fn slow_release() -> Recipe {
    Recipe { start_ms: 700, ..Recipe::good("release-2") }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn frozen_leader_is_replaced_and_steps_down() -> Result<()> {
    freeze_agent(slow_release(), |_, _, leader| Ok(leader)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn frozen_holder_does_not_fail_a_good_release() -> Result<()> {
    freeze_agent(Recipe { start_ms: 700, ..Recipe::good("release-2") }, |_, holder, _| Ok(holder)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn frozen_holder_reverts_a_bad_release_after_thaw() -> Result<()> {
    freeze_agent(Recipe { bad: Some(Bad::Health), ..Recipe::good("release-2") }, |_, holder, _| Ok(holder))
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn rollout_waits_for_a_frozen_voter() -> Result<()> {
    freeze_agent(slow_release(), |fixture, holder, leader| fixture.other_than(&[holder, leader])).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn frozen_majority_is_reported_and_recovers() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    let holder = rollout.watch.until_phase(HostPhase::Probing).await?;
    let holder = fixture.number(&holder)?;
    let frozen: Vec<usize> = (0..3).filter(|number| *number != holder).collect();
    for number in &frozen {
        fixture.fleet.signal(*number, Signal::STOP)?;
    }
    // The holder's grant lets it finish its change without the cluster.
    let ip = fixture.fleet.agents[holder].address.ip();
    let release = rollout.release()?;
    poll_until("the holder has finished alone", async || answer(ip).await.ok().filter(|now| *now == release))
        .await?;
    let names: Vec<&str> = frozen.iter().map(|number| &*fixture.fleet.agents[*number].host).collect();
    let all = |status: &v1::StatusResponse| {
        status.stale && names.iter().all(|name| status.missing.iter().any(|missing| missing == name))
    };
    let status = fixture.wait_at(holder, "the status names the two that are frozen", all).await?;
    assert!(names.iter().all(|name| status.stale_reason.contains(name)), "{status:#?}");
    let source = fixture.release(&Recipe::good("release-3"))?;
    let refusal = fixture.push_at(holder, &source, Some(policy())).await?.expect_err("there is no majority");
    assert_eq!(exit_of(&refusal), Some(69), "{refusal:?}");
    assert!(names.iter().all(|name| refusal.message().contains(name)), "{refusal:?}");
    for number in frozen {
        fixture.fleet.signal(number, Signal::CONT)?;
    }
    rollout.watch = fixture.watch(&rollout.push);
    let events = rollout.verify_outcome(&mut fixture).await.context("after the thaw")?;
    assert!(!events.is_empty());
    Ok(())
}

/// Signals a host's agent, keeper and service.
fn signal_host(fixture: &mut TestFleet, number: usize, signal: Signal) -> Result<()> {
    fixture.fleet.signal(number, signal)?;
    let agent = &fixture.fleet.agents[number];
    let services = service_pids(agent).into_iter().filter_map(|pid| Pid::from_raw(pid.cast_signed()));
    std::iter::once(keeper_of(agent)?).chain(services).try_for_each(|pid| send(pid, signal))
}

/// Freezes all processes of the slot holder for longer than its deadline, as a hypervisor might.
async fn freeze_host(phase: HostPhase, policy: v1::Policy) -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { start_ms: 1_500, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy).await?;
    let holder = fixture.watch(&push).until_phase(phase).await?;
    let number = fixture.number(&holder)?;
    signal_host(&mut fixture, number, Signal::STOP)?;
    let witness = fixture.other_than(&[number])?;
    let named = |status: &v1::StatusResponse| !status.stale && reports_silent(status, &holder);
    fixture.wait_at(witness, "a hold names the frozen host", named).await?;
    // This sleep is the length of the freeze, not a wait for a condition.
    tokio::time::sleep(std::time::Duration::from_secs(7)).await;
    signal_host(&mut fixture, number, Signal::CONT)?;
    let mut watch = fixture.watch(&push);
    let ended = watch.ended().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}{}", watch.seen());
    let failed = watch.events.iter().find(|event| event.kind == "host_failed");
    assert!(failed.is_none(), "{failed:#?}");
    fixture.all_on(&push.release.context("missing release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn host_freeze_while_probing_does_not_fail_release() -> Result<()> {
    let policy = v1::Policy { healthy_deadline_ms: Some(6_000), ..policy() };
    freeze_host(HostPhase::Probing, policy).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn host_freeze_while_soaking_does_not_fail_release() -> Result<()> {
    freeze_host(HostPhase::Soaking, v1::Policy { soak_ms: Some(3_000), ..policy() }).await
}
