//! Faults at seeded random moments of good and bad rollouts under load.
//!
//! Each test runs a few seeds, or the one in `DEPLOYINATOR_SEED`, and reports which seed failed.
//! `cargo xtask soak` runs more of them.

mod incidents;
mod losses;
mod old_disks;
mod operators;
mod user_commands;

use std::time::Duration;

use anyhow::{Result, ensure};
use api::v1;
use demo::releases::{Defect, Recipe};
use tests::{
    Network, ProcessFault, Rng, RolloutUnderLoad, TestFleet, Victim, Visitors, WAIT_TIMEOUT,
    policy, seeded, with_own_mounts,
};
use tokio::time::{Instant, sleep};

/// A release whose steps last long enough for faults to hit them.
fn random_release(rng: &mut Rng, bad: Option<Defect>) -> Recipe {
    Recipe {
        bad,
        start_ms: rng.pick(&[0, 200, 800]),
        migrate_ms: rng.pick(&[0, 300, 1000]),
        padding_bytes: rng.pick(&[0, 0, 1 << 20]),
        ..Recipe::good("release-2")
    }
}

/// The test policy, with a health deadline long enough for faults to hit an unhealthy release.
fn random_policy(rng: &mut Rng) -> v1::Policy {
    v1::Policy { healthy_deadline_ms: Some(4000), soak_ms: Some(rng.pick(&[200, 600])), ..policy() }
}

async fn run_with_faults(
    mut rng: Rng,
    bad: Option<Defect>,
    choose_faults: fn(&mut Rng, usize) -> Vec<ProcessFault>,
) -> Result<()> {
    let recipe = random_release(&mut rng, bad);
    let policy = random_policy(&mut rng);
    let faults = choose_faults(&mut rng, 3);
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy).await?;
    // Killing a keeper can lose a migration's result, which an operator then has to resolve.
    rollout.migration_may_be_unknown =
        faults.iter().any(|fault| matches!(fault.victim, Victim::Keeper(_) | Victim::Both(_)));
    for fault in &faults {
        fault.inject(&mut fixture).await?;
    }
    rollout.watch = fixture.watch(&rollout.push);
    rollout.assert_outcome(&mut fixture).await?;
    fixture.judge(Visitors::Served).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn good_rollout_survives_kills() -> Result<()> {
    let name = "good_rollout_survives_kills";
    seeded(name, 1..=3, |rng| run_with_faults(rng, None, ProcessFault::kills)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn bad_rollout_fails_safely_despite_kills() -> Result<()> {
    let name = "bad_rollout_fails_safely_despite_kills";
    seeded(name, 1..=3, |mut rng| {
        let bad = rng.pick(&[Defect::Health, Defect::Exit, Defect::Migrate]);
        run_with_faults(rng, Some(bad), ProcessFault::kills)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn rollout_survives_stalls() -> Result<()> {
    let name = "rollout_survives_stalls";
    seeded(name, 1..=1, |mut rng| {
        let bad = rng.pick(&[None, None, Some(Defect::Health), Some(Defect::Exit)]);
        run_with_faults(rng, bad, ProcessFault::stalls)
    })
    .await
}

/// Restarts agents that exit during `duration`, as systemd would.
async fn restart_exited(fixture: &mut TestFleet, duration: Duration) -> Result<()> {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        for number in 0..fixture.fleet.agents.len() {
            if let Some(status) = fixture.fleet.take_exit_status(number) {
                eprintln!("the agent of {} ended: {status}", fixture.fleet.agents[number].host);
                fixture.fleet.start(number)?;
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Restarts agents that exit, until all of them know a leader.
async fn restart_until_healthy(fixture: &mut TestFleet) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        restart_exited(fixture, Duration::from_millis(500)).await?;
        let mut healthy = 0;
        for number in 0..fixture.fleet.agents.len() {
            healthy += usize::from(
                fixture.fleet.status_of(number).await.is_ok_and(|status| !status.stale),
            );
        }
        if healthy == fixture.fleet.agents.len() {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            demo::failure::missed_deadline("waited until all agents answer again")
        );
    }
}

/// Fills one host's disk, or makes some of it read-only, for a while.
async fn run_with_disk_fault(mut rng: Rng) -> Result<()> {
    let bad =
        rng.pick(&[None, None, Some(Defect::Health), Some(Defect::Exit), Some(Defect::Migrate)]);
    let recipe = random_release(&mut rng, bad);
    let policy = random_policy(&mut rng);
    let (mut fixture, mut disks) = TestFleet::with_disks(3).await?;
    let mut rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy).await?;
    rollout.migration_may_be_unknown = true;
    let victim = rng.index(3);
    sleep(rng.millis(0..=3000)).await;
    let read_only = rng.pick(&[None, None, Some(""), Some("services"), Some("releases")]);
    eprintln!("break the disk of h{}: {read_only:?}", victim + 1);
    match read_only {
        Some(subdirectory) => disks[victim].make_read_only(subdirectory)?,
        None => disks[victim].fill()?,
    }
    restart_exited(&mut fixture, rng.millis(200..=5000)).await?;
    disks[victim].repair()?;
    restart_until_healthy(&mut fixture).await?;
    rollout.watch = fixture.watch(&rollout.push);
    rollout.assert_outcome(&mut fixture).await?;
    fixture.judge(Visitors::Served).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn rollout_survives_disk_faults() -> Result<()> {
    let name = "rollout_survives_disk_faults";
    with_own_mounts(|| seeded(name, 1..=1, run_with_disk_fault)).await
}

/// Injects random partitions, resets and delays for a few seconds, then heals the network.
async fn inject_network_faults(mut rng: Rng, network: &Network) {
    for _ in 0..rng.number(4..=12) {
        let host = rng.index(3);
        match rng.number(1..=6) {
            1 => network.cut(host),
            2 => network.block_outgoing(host),
            3 => network.block_incoming(host),
            4 => network.partition(host, (host + 1) % 3),
            5 => network.reset_connections(),
            _ => network.delay(rng.millis(0..=150)),
        }
        sleep(rng.millis(100..=1200)).await;
        if rng.once_in(2) {
            network.heal();
        }
    }
    network.heal();
    network.delay(Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn rollout_survives_network_faults() -> Result<()> {
    let name = "rollout_survives_network_faults";
    seeded(name, 1..=1, |mut rng| async move {
        let bad = rng.pick(&[
            None,
            None,
            Some(Defect::Health),
            Some(Defect::Exit),
            Some(Defect::Migrate),
        ]);
        let recipe = random_release(&mut rng, bad);
        let policy = random_policy(&mut rng);
        let (mut fixture, network) = TestFleet::proxied(3).await?;
        let rollout = RolloutUnderLoad::push(&mut fixture, recipe, policy).await?;
        inject_network_faults(rng, &network).await;
        let events = rollout.assert_outcome(&mut fixture).await?;
        ensure!(!events.is_empty(), "the rollout has no events");
        fixture.judge(Visitors::Served).await
    })
    .await
}
