//! Random losses in a small fleet. The operator types only what the screen suggests.

use anyhow::Result;
use tests::{Dice, Stage, says, seeded, with_own_mounts};

use crate::recovery::small_fleets::fixture::Site;

const STEPS: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn hints_bring_the_fleet_back() -> Result<()> {
    with_own_mounts("faults_seeded::losses::hints_bring_the_fleet_back", || seeded("losses", 1..=2, play))
        .await
}

async fn play(mut random: Dice) -> Result<()> {
    let count = random.pick(&[1, 2, 2, 3]);
    let (stage, mut disks) = Stage::with_disks(count).await?;
    let mut site = Site::on(stage).await?;
    for _ in 0..STEPS {
        let host = random.index(count);
        match random.index(5) {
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
                says(&site.stage, "status", "has a full disk").await?;
                site.run("restart --wait").await?;
                site.record_processes().await?;
                disks[host].mend()?;
            }
            _ => site.damage_logs(&[host])?,
        }
        site.follow_hints().await?;
        if random.once_in(2) {
            site.rotate_secret().await?;
        }
        if !random.once_in(3) {
            site.deploy().await?;
        }
    }
    Ok(())
}
