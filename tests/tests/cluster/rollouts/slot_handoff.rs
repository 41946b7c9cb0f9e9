//! Who has the next turn when hosts die.

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase, Outcome};
use demo::{fleet::SERVICE, releases::Recipe};
use tests::{Stage, by, client, hold, policy};

/// Lets another agent lead until it is one whose host has its turn after some and before others.
async fn leader_amid(stage: &mut Stage) -> Result<usize> {
    for _ in 0..20 {
        let leader = stage.leader().await?;
        if (1..stage.fleet.agents.len() - 1).contains(&leader) {
            return Ok(leader);
        }
        stage.fleet.stop(leader).await?;
        stage.another_leads(leader).await?;
        stage.fleet.start(leader)?;
        stage.wait_at(leader, "it is back", |status| !status.stale).await?;
    }
    anyhow::bail!("the first or the last host leads, whatever is stopped")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn live_hosts_do_not_wait_for_the_slot_of_a_leader_that_died_before_its_turn() -> Result<()> {
    let (mut stage, _) = Stage::serving(5).await?;
    let leader = leader_amid(&mut stage).await?;
    let dead = stage.fleet.agents[leader].host.clone();
    let before = stage.fleet.agents[leader - 1].host.clone();
    let source = stage.release(&Recipe { start_ms: 600, ..Recipe::good("release-2") })?;
    let push = stage.push(&source, policy()).await?;
    let mut watch = stage.watch_without(&push, &[leader]);
    let its_turn = |event: &v1::Event| {
        let moved = matches!(&event.detail, Some(v1::event::Detail::HostMoved(moved)) if moved.to() == HostPhase::Probing);
        moved && event.host.as_ref() == Some(&before)
    };
    watch.until("the host before the leader's was probed", its_turn).await?;
    stage.fleet.kill(leader)?;
    stage.another_leads(leader).await?;

    // The dead one counts as out, which is all that there is room for. Taken out of the sum, it is in nobody's way: it holds no slot.
    let witness = stage.other_than(&[leader])?;
    let spent = |status: &v1::StatusResponse| !status.stale && hold(status, "host_silent").is_some();
    stage.wait_at(witness, "a hold names the dead host", spent).await?;
    let by = by("its disk is gone");
    let exclude = v1::HostRequest { service: SERVICE.into(), host: dead.clone(), by };
    client(stage.fleet.agents[witness].address).await?.exclude_host(exclude).await?;
    let ended = watch.ended().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}{}", watch.seen());
    let given =
        watch.events.iter().any(|event| event.kind == "granted" && event.host.as_ref() == Some(&dead));
    ensure!(!given, "{dead} was given a slot: {}", watch.seen());

    stage.fleet.start(leader)?;
    let include = v1::HostRequest { service: SERVICE.into(), host: dead, by: tests::by("it has a new one") };
    client(stage.fleet.agents[witness].address).await?.include_host(include).await?;
    stage.all_on(&push.release.context("a release")?.id).await?;
    Ok(())
}
