//! The negative control: without a drain, requests must fail. It shows that the other scenarios can
//! detect failures.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use fakeaws::GroupOptions;

use super::{POLICY, push_expecting, run_with_layout};
use crate::{
    fleet::{Lab, WEB},
    layout::{Layout, SERVICE_PORT, ServiceConfig, instance_target_group},
    traffic::{Traffic, TrafficReport},
};

#[tokio::test(flavor = "multi_thread")]
async fn requests_fail_without_a_drain() -> Result<()> {
    let group = GroupOptions { deregistration_delay: Duration::ZERO, ..instance_target_group() };
    let services = vec![ServiceConfig::balanced(WEB, SERVICE_PORT, group)];
    run_with_layout(Layout { services, ..Layout::default() }, async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let path = lab.release(&Recipe::good("undrained"))?;
        let began = Instant::now();
        push_expecting(lab, &path, POLICY, 0).await?;
        let TrafficReport { via_fakeaws: by_fakeaws, via_haproxy: by_haproxy, .. } =
            traffic.stop(lab, "no drain", began.elapsed()).await?;
        for (balancer, totals) in [("fakeaws", by_fakeaws), ("HAProxy", by_haproxy)] {
            ensure!(
                totals.failed > 0,
                "nothing is drained, and no request by {balancer} failed: {totals:?}"
            );
        }
        Ok(())
    })
    .await
}
