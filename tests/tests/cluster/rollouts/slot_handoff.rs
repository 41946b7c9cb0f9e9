//! Slot assignment when hosts die.

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase, Outcome};
use demo::{fleet::SERVICE, releases::Recipe};
use tests::{TestFleet, client, hold, policy, test_operator};

/// Forces elections until the leader is neither the first nor the last host in rollout order.
async fn elect_middle_host(fixture: &mut TestFleet) -> Result<usize> {
    for _ in 0..20 {
        let leader = fixture.leader().await?;
        if (1..fixture.fleet.agents.len() - 1).contains(&leader) {
            return Ok(leader);
        }
        fixture.fleet.stop(leader).await?;
        fixture.wait_for_new_leader(leader).await?;
        fixture.fleet.start(leader)?;
        fixture.wait_at(leader, "the agent is back", |status| !status.stale).await?;
    }
    anyhow::bail!("every election was won by the first or last host")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dead_leader_is_not_granted_a_slot() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(5).await?;
    let leader = elect_middle_host(&mut fixture).await?;
    let dead = fixture.fleet.agents[leader].host.clone();
    let preceding_host = fixture.fleet.agents[leader - 1].host.clone();
    let source = fixture.release(&Recipe { start_ms: 600, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch_without(&push, &[leader]);
    let is_probing = |event: &v1::Event| {
        let moved = matches!(&event.detail, Some(v1::event::Detail::HostMoved(moved)) if moved.to() == HostPhase::Probing);
        moved && event.host.as_ref() == Some(&preceding_host)
    };
    watch.wait_for_event("the host before the leader's was probed", is_probing).await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;

    // The dead host uses up `max_unavailable`. It holds no slot, so excluding it unblocks the
    // rollout.
    let survivor = fixture.other_than(&[leader])?;
    let is_held =
        |status: &v1::StatusResponse| !status.stale && hold(status, "host_silent").is_some();
    fixture.wait_at(survivor, "a hold names the dead host", is_held).await?;
    let by = test_operator("its disk is gone");
    let exclude = v1::HostRequest { service: SERVICE.into(), host: dead.clone(), by };
    client(fixture.fleet.agents[survivor].address).await?.exclude_host(exclude).await?;
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    let was_granted = watch
        .events
        .iter()
        .any(|event| event.kind == "granted" && event.host.as_ref() == Some(&dead));
    ensure!(!was_granted, "{dead} was given a slot: {}", watch.event_log());

    fixture.fleet.start(leader)?;
    let include = v1::HostRequest {
        service: SERVICE.into(),
        host: dead,
        by: tests::test_operator("it has a new one"),
    };
    client(fixture.fleet.agents[survivor].address).await?.include_host(include).await?;
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    Ok(())
}
