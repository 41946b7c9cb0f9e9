//! Good releases keep the fleet's capacity, and fail no request.

use std::time::{Instant, SystemTime};

use anyhow::{Result, ensure};
use demo::releases::Recipe;

use super::{POLICY, SOAK, TWO_SLOTS, push_expecting, run_scenario};
use crate::{fleet::Lab, overhead::TimeBreakdown, traffic::Traffic};

#[tokio::test(flavor = "multi_thread")]
async fn rollouts_keep_capacity_and_fail_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        for (name, policy, slots) in [("one slot", POLICY, 1), ("two slots", TWO_SLOTS, 2)] {
            let traffic = Traffic::start(lab).await?;
            let path = lab.release(&Recipe::good(&format!("good-{slots}")))?;
            let pushed_at = SystemTime::now();
            let began = Instant::now();
            let migrations = lab.builder.migration_count();
            push_expecting(lab, &path, policy, 0).await?;
            let took = began.elapsed();
            if slots == 1 {
                println!(
                    "{}",
                    TimeBreakdown::measure(lab, pushed_at, SOAK).await?.summary(name, took)
                );
            }
            let runs = lab.builder.migration_count() - migrations;
            ensure!(runs == 1, "{name}: bin/migrate was run {runs} times");
            traffic.assert_no_outage(lab, name, lab.hosts.len() - slots, took).await?;
        }
        Ok(())
    })
    .await
}
