//! Hosts whose wall clocks and boot clocks are hours apart.
//!
//! No decision depends on the wall clock, and boot clock readings never leave their host.

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::{Bad, Recipe};
use rustix::process::Signal;
use tests::{
    RolloutUnderLoad, TestFleet, WAIT_TIMEOUT, ahead_by_secs, keeper_of, policy, poll_until, service_pid,
    signal, web,
};

const HOUR_MS: i64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn rollouts_tolerate_hours_of_clock_skew() -> Result<()> {
    let (Some(one), Some(two)) = (ahead_by_secs(3_600), ahead_by_secs(7_200)) else { return Ok(()) };
    let clocks = vec![(one, -HOUR_MS), (Vec::new(), 0), (two, HOUR_MS)];
    let mut fixture = TestFleet::with_clocks(clocks).await?;

    fixture.wait_at(1, "the wrong clocks are named", |status| status.wrong_clocks == ["h1", "h3"]).await?;

    // Kill the leader, so that its successor continues the timers on a different clock.
    let policy = v1::Policy { wave_soak_ms: Some(500), ..policy() };
    let recipe = Recipe { start_ms: 600, ..Recipe::good("release-2") };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy.clone()).await?;
    rollout.watch.until_phase(HostPhase::Probing).await?;
    let leader = fixture.leader().await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;
    fixture.fleet.start(leader)?;
    rollout.verify_outcome(&mut fixture).await?;

    // A new keeper recognises the running service by its start time.
    let agent = &fixture.fleet.agents[0];
    let keeper = keeper_of(agent)?;
    let pid = service_pid(agent)?;
    signal(keeper, Signal::KILL)?;
    poll_until("another keeper has the service", async || keeper_of(agent).ok().filter(|now| *now != keeper))
        .await?;
    assert_eq!(fixture.pids().await?["h1"], pid);

    let bad = Recipe { bad: Some(Bad::Health), ..Recipe::good("release-3") };
    let policy = v1::Policy { healthy_deadline_ms: Some(3000), ..policy };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, bad, policy).await?;
    rollout.watch.until_phase(HostPhase::Probing).await?;
    let status = fixture.fleet.status().await?;
    let web = web(&status).context("missing service")?;
    let limit_ms = u64::try_from(WAIT_TIMEOUT.as_millis())?;
    assert!(
        web.holds.iter().all(|hold| hold.lasted_ms < limit_ms),
        "no hold should last for hours: {:#?}",
        web.holds
    );
    assert!(
        web.hosts.iter().all(|host| host.silent_ms.is_none_or(|silent| silent < limit_ms)),
        "{:#?}",
        web.hosts
    );
    rollout.verify_outcome(&mut fixture).await?;
    Ok(())
}
