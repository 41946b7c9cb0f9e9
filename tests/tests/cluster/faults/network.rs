//! Network faults between agents. The rollout finishes correctly once the network heals, and no
//! request fails.

use std::time::Duration;

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::{
    fleet::SERVICE,
    releases::{Defect, Recipe},
};
use tests::{Network, RolloutUnderLoad, TestFleet, client, host, policy, poll_until, web};
use tonic::Code;

/// A release that starts slowly enough to inject a fault while it is probed.
fn slow_release() -> Recipe {
    Recipe { start_ms: 1200, ..Recipe::good("release-2") }
}

/// Applies `fault` to the leader during a rollout, and heals the network once another host leads.
async fn disconnect_leader(fault: fn(&Network, usize)) -> Result<()> {
    let (mut fixture, network) = TestFleet::proxied(3).await?;
    let leader = fixture.leader().await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow_release(), policy()).await?;
    rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    fault(&network, leader);
    fixture.wait_for_new_leader(leader).await?;
    network.heal();
    rollout.assert_outcome(&mut fixture).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_is_replaced() -> Result<()> {
    disconnect_leader(Network::cut).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn leader_that_cannot_send_is_replaced() -> Result<()> {
    disconnect_leader(Network::block_outgoing).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn leader_that_cannot_receive_is_replaced() -> Result<()> {
    disconnect_leader(Network::block_incoming).await
}

/// Isolates the slot holder while it is probing. Checks that a hold names it, and that it finishes
/// or reverts alone.
async fn isolate_holder(recipe: Recipe) -> Result<()> {
    let bad = recipe.bad.is_some();
    let (mut fixture, network) = TestFleet::proxied(3).await?;
    let before = fixture.served_releases().await?.pop().context("missing host")?;
    let policy = v1::Policy { healthy_deadline_ms: Some(2500), ..policy() };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy).await?;
    let holder = rollout.watch.wait_for_phase(HostPhase::Probing).await?;
    let number = fixture.number(&holder)?;
    network.cut(number);
    let witness = fixture.other_than(&[number])?;
    let is_reported = |status: &v1::StatusResponse| {
        let silent =
            |hold: &v1::Hold| hold.name == "host_silent" && hold.host.as_deref() == Some(&*holder);
        !status.stale && web(status).is_some_and(|web| web.holds.iter().any(silent))
    };
    let status =
        fixture.wait_at(witness, "a hold names the holder that was cut off", is_reported).await?;
    let slots = web(&status).and_then(|web| web.slots.clone()).context("missing slots")?;
    assert_eq!(slots.holders, std::slice::from_ref(&holder), "no other host may hold a slot");
    let expected = if bad { before } else { rollout.release()? };
    let ip = fixture.fleet.agents[number].address.ip();
    poll_until("the holder has finished alone", async || {
        tests::query_release(ip).await.ok().filter(|served| *served == expected)
    })
    .await?;
    network.heal();
    rollout.assert_outcome(&mut fixture).await?;
    let status = fixture.fleet.status().await?;
    assert!(host(&status, &holder).is_some_and(|host| host.change.is_none()), "{status:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn isolated_holder_finishes_its_change() -> Result<()> {
    isolate_holder(slow_release()).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn isolated_holder_reverts_a_bad_release() -> Result<()> {
    isolate_holder(Recipe { bad: Some(Defect::Health), ..Recipe::good("release-2") }).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn lagging_agent_does_not_deny_an_unseen_rollout() -> Result<()> {
    let (mut fixture, network) = TestFleet::proxied(3).await?;
    let leader = fixture.leader().await?;
    let lagging = fixture.other_than(&[leader])?;
    network.cut(lagging);
    let release = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push_at(leader, &release, Some(policy())).await??;
    let request = v1::WatchRequest {
        service: SERVICE.into(),
        rollout: Some(push.rollout),
        after: None,
        brief: false,
    };
    let refused = client(fixture.fleet.agents[lagging].address).await?.watch(request).await.err();
    let refused = refused.context("the agent accepted a watch of an unseen rollout")?;
    assert_eq!(
        (refused.code(), tests::exit_code_of(&refused)),
        (Code::OutOfRange, Some(69)),
        "{refused}"
    );
    assert!(
        refused.message().contains(&fixture.fleet.agents[leader].host),
        "the error should name the leader: {refused}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollout_tolerates_200_ms_of_latency() -> Result<()> {
    let (mut fixture, network) = TestFleet::proxied(3).await?;
    network.delay(Duration::from_millis(200));
    let policy = v1::Policy { max_unavailable: Some(2), ..policy() };
    let rollout = RolloutUnderLoad::push(&mut fixture, Recipe::good("release-2"), policy).await?;
    rollout.assert_outcome(&mut fixture).await?;
    Ok(())
}

/// Followers keep no connections to each other, and with this latency connecting takes longer than
/// the vote timeout.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn election_succeeds_over_slow_new_connections() -> Result<()> {
    let (mut fixture, network) = TestFleet::proxied(3).await?;
    let leader = fixture.leader().await?;
    let other = fixture.other_than(&[leader])?;
    let lost = fixture.fleet.agents[leader].host.clone();
    network.delay(Duration::from_millis(200));
    fixture.fleet.kill(leader)?;
    network.reset_connections();
    let has_new_leader = |status: &v1::StatusResponse| {
        !status.stale && status.leader.as_ref().is_some_and(|leader| *leader != lost)
    };
    fixture.wait_at(other, "another host leads", has_new_leader).await.map(drop)
}
