//! Hosts whose wall clocks and boot clocks are hours apart.
//!
//! No decision depends on the wall clock, and boot clock readings never leave their host.

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::{Defect, Recipe};
use rustix::process::Signal;
use tests::{
    RolloutUnderLoad, TestFleet, WAIT_TIMEOUT, clock_offset_wrapper, keeper_of, policy, poll_until,
    service_pid, signal, web,
};

const HOUR_MS: i64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn rollouts_tolerate_hours_of_clock_skew() -> Result<()> {
    let (Some(one_hour_ahead), Some(two_hours_ahead)) =
        (clock_offset_wrapper(3_600), clock_offset_wrapper(7_200))
    else {
        return Ok(());
    };
    let clocks = vec![(one_hour_ahead, -HOUR_MS), (Vec::new(), 0), (two_hours_ahead, HOUR_MS)];
    let mut fixture = TestFleet::with_clocks(clocks).await?;

    fixture
        .wait_at(1, "the wrong clocks are named", |status| status.wrong_clocks == ["h1", "h3"])
        .await?;

    // Kill the leader, so that its successor continues the timers on a different clock.
    let policy = v1::Policy { wave_soak_ms: Some(500), ..policy() };
    let recipe = Recipe { start_ms: 600, ..Recipe::good("release-2") };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy.clone()).await?;
    rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    let leader = fixture.leader().await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;
    fixture.fleet.start(leader)?;
    rollout.assert_outcome(&mut fixture).await?;

    // A new keeper recognises the running service by its start time.
    let agent = &fixture.fleet.agents[0];
    let keeper = keeper_of(agent)?;
    let pid = service_pid(agent)?;
    signal(keeper, Signal::KILL)?;
    poll_until("a new keeper supervises the service", async || {
        keeper_of(agent).ok().filter(|current| *current != keeper)
    })
    .await?;
    assert_eq!(fixture.pids().await?["h1"], pid);

    let bad = Recipe { bad: Some(Defect::Health), ..Recipe::good("release-3") };
    let policy = v1::Policy { healthy_deadline_ms: Some(3000), ..policy };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, bad, policy).await?;
    rollout.watch.wait_for_phase(HostPhase::Probing).await?;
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
    rollout.assert_outcome(&mut fixture).await?;
    Ok(())
}
