//! Random losses in a small fleet. The operator runs only the commands that the CLI suggests.

use anyhow::Result;
use tests::{Rng, TestFleet, seeded, wait_for_output, with_own_mounts};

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
    let mut site = Site::on(fixture).await?;
    for _ in 0..STEPS {
        let host = rng.index(count);
        match rng.index(5) {
            0 => site.damage_logs(&Vec::from_iter(0..count))?,
            1 if count > 1 => {
                site.power_off(host)?;
                site.follow_hints().await?;
                site.deploy().await?;
                site.power_on(host)?;
            }
            2 => site.reboot(host).await?,
            3 => {
                disks[host].fill()?;
                wait_for_output(&site.fixture, "status", "has a full disk").await?;
                site.run("restart --wait").await?;
                site.record_processes().await?;
                disks[host].repair()?;
            }
            _ => site.damage_logs(&[host])?,
        }
        site.follow_hints().await?;
        if rng.once_in(2) {
            site.rotate_secret().await?;
        }
        if !rng.once_in(3) {
            site.deploy().await?;
        }
    }
    Ok(())
}
