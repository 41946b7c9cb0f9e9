//! Random power cuts, reboots, full disks and damaged Raft logs in a small fleet. To recover, the
//! operator runs only the commands that the CLI suggests.

use anyhow::Result;
use tests::{Rng, TestFleet, Visitors, seeded, wait_for_output, with_own_mounts};

use crate::recovery::small_fleets::fixture::Site;

const STEPS: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn following_hints_recovers_the_fleet() -> Result<()> {
    with_own_mounts(|| seeded("losses", 1..=2, run_scenario)).await
}

async fn run_scenario(mut rng: Rng) -> Result<()> {
    let count = rng.pick(&[1, 2, 2, 3]);
    let (fixture, mut disks) = TestFleet::with_disks(count).await?;
    let mut fleet = Site::from_fleet(fixture).await?;
    for _ in 0..STEPS {
        let host = rng.index(count);
        match rng.index(5) {
            0 => fleet.damage_logs(&Vec::from_iter(0..count))?,
            1 if count > 1 => {
                fleet.power_off(host)?;
                fleet.follow_hints().await?;
                fleet.deploy().await?;
                fleet.fixture.judge(Visitors::Served).await?;
                fleet.power_on(host)?;
            }
            2 => fleet.reboot(host).await?,
            3 => {
                disks[host].fill()?;
                wait_for_output(&fleet.fixture, "status", "has a full disk").await?;
                fleet.run("restart --wait").await?;
                fleet.record_processes().await?;
                fleet.fixture.judge(Visitors::Served).await?;
                disks[host].repair()?;
            }
            _ => fleet.damage_logs(&[host])?,
        }
        fleet.follow_hints().await?;
        fleet.fixture.judge(Visitors::Served).await?;
        if rng.once_in(2) {
            fleet.rotate_secret().await?;
        }
        if !rng.once_in(3) {
            fleet.deploy().await?;
        }
    }
    Ok(())
}
