//! Hosts behind a Network Load Balancer, which keeps sending connections after its API reports them
//! deregistered.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use fakeaws::{BalancerKind, GroupOptions};

use super::run_with_layout;
use crate::{
    fleet::{Lab, WEB},
    layout::{Layout, SERVICE_PORT, ServiceConfig, instance_target_group},
    traffic::{Traffic, TrafficReport},
};

/// How long connections arrive after deregistration. This exceeds the reported drain plus the rest
/// of the change.
const LAG: Duration = Duration::from_secs(10);
/// Changes two of the three hosts at once, because each drain lasts longer than [`LAG`].
const POLICY: &str =
    "max_unavailable = 2\ncanary = 2\nsoak = \"1s\"\n[deadlines]\nhealthy = \"10s\"\n";
const SLOTS: usize = 2;

/// Three hosts behind an NLB, which the API reports as `kind`.
fn layout(kind: BalancerKind) -> Layout {
    let group = GroupOptions { propagation: Duration::from_secs(1), ..instance_target_group() };
    Layout {
        hosts: 3,
        services: vec![ServiceConfig::balanced(WEB, SERVICE_PORT, group)],
        kind,
        lag: Some(LAG),
        long_ms: 500..=2_500,
        ..Layout::default()
    }
}

/// Rolls a release out to the first two hosts. It starts slowly, so their ports are closed for a
/// while.
async fn roll_out_canary(lab: &Lab, name: &str) -> Result<()> {
    let path = lab.release(&Recipe { start_ms: 1_500, ..Recipe::good(name) })?;
    let policy = lab.policy(POLICY)?.display().to_string();
    let output = lab
        .run_cli(&["push", &path, "--service", WEB, "--policy", &policy, "--until", "canary"])
        .await?;
    ensure!(output.status.success(), "push: {output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nlb_deregistration_lag_fails_no_request() -> Result<()> {
    run_with_layout(layout(BalancerKind::Network), async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        roll_out_canary(lab, "behind-nlb").await?;
        traffic
            .assert_no_outage(lab, "behind an NLB", lab.hosts.len() - SLOTS, began.elapsed())
            .await
    })
    .await
}

/// Negative control: agents that assume an ALB stop the old release as soon as the API reports the
/// drain complete.
#[tokio::test(flavor = "multi_thread")]
async fn requests_fail_if_nlb_is_treated_as_alb() -> Result<()> {
    run_with_layout(layout(BalancerKind::Application), async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        roll_out_canary(lab, "behind-alb").await?;
        let TrafficReport { via_fakeaws: by_fakeaws, via_haproxy: by_haproxy, .. } =
            traffic.stop(lab, "treated as an ALB", began.elapsed()).await?;
        ensure!(
            by_fakeaws.failed == 0,
            "requests through the ALB failed: {:?}",
            by_fakeaws.reasons
        );
        ensure!(
            by_haproxy.failed > 0,
            "connections went to hosts that were out, and none failed: {by_haproxy:?}"
        );
        Ok(())
    })
    .await
}
