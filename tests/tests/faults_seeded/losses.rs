//! Random losses in a small fleet. The operator types only what the screen suggests.

use anyhow::Result;
use tests::seeded;

use crate::small_fleets::fixture::Site;

const STEPS: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn hints_bring_the_fleet_back() -> Result<()> {
    seeded("losses", 1..=2, async |mut random| {
        let count = random.pick(&[1, 2, 2, 3]);
        let mut site = Site::start(count).await?;
        for _ in 0..STEPS {
            let host = random.index(count);
            match random.index(4) {
                0 => site.damage_logs(&Vec::from_iter(0..count))?,
                1 if count > 1 => {
                    site.power_off(host)?;
                    site.follow_hints().await?;
                    site.deploy().await?;
                    site.power_on(host)?;
                }
                2 => {
                    site.power_off(host)?;
                    site.power_on(host)?;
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
    })
    .await
}
