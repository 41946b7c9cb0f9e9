//! Hosts behind a Network Load Balancer, which goes on sending them new connections when its API has long forgotten them.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use fakeaws::{BalancerKind, GroupOptions};

use super::play_in;
use crate::{
    fleet::{Lab, WEB},
    layout::{Declared, Layout, SERVICE, instances},
    traffic::{Seen, Traffic},
};

/// So long new connections come after a host has left: longer than its drain lasts by the API, and than its change takes after that.
const LAG: Duration = Duration::from_secs(10);
/// Two of three hosts at once: each of them drains for longer than the lag.
const POLICY: &str = "max_unavailable = 2\ncanary = 2\nsoak = \"1s\"\n[deadlines]\nhealthy = \"10s\"\n";
const SLOTS: usize = 2;

/// Three hosts behind an NLB, of which the API says that it is of this kind.
fn layout(kind: BalancerKind) -> Layout {
    let group = GroupOptions { propagation: Duration::from_secs(1), ..instances() };
    Layout {
        hosts: 3,
        services: vec![Declared::behind(WEB, SERVICE, group)],
        kind,
        lag: Some(LAG),
        long_ms: 500..=2_500,
        ..Layout::default()
    }
}

/// Rolls a release out to the first two hosts. Nobody listens on them for a while.
async fn roll(lab: &Lab, name: &str) -> Result<()> {
    let path = lab.release(&Recipe { start_ms: 1_500, ..Recipe::good(name) })?;
    let policy = lab.policy(POLICY)?.display().to_string();
    let said = lab.ask(&["push", &path, "--service", WEB, "--policy", &policy, "--until", "canary"]).await?;
    ensure!(said.status.success(), "push: {said:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn s10_an_nlb_that_sends_to_hosts_after_their_drain_costs_no_request() -> Result<()> {
    play_in(layout(BalancerKind::Network), async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        roll(lab, "behind-nlb").await?;
        traffic.end(lab, "behind an NLB", lab.hosts.len() - SLOTS, began.elapsed()).await
    })
    .await
}

/// The control: agents that take it for an ALB stop the old release when the API says that the drain is over.
#[tokio::test(flavor = "multi_thread")]
async fn s10_an_nlb_that_is_taken_for_an_alb_shows_in_failed_requests() -> Result<()> {
    play_in(layout(BalancerKind::Application), async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        roll(lab, "behind-alb").await?;
        let Seen { by_plane, by_haproxy, .. } =
            traffic.seen(lab, "taken for an ALB", began.elapsed()).await?;
        ensure!(by_plane.failed == 0, "an ALB knows who has left: {:?}", by_plane.reasons);
        ensure!(
            by_haproxy.failed > 0,
            "connections went to hosts that were out, and none failed: {by_haproxy:?}"
        );
        Ok(())
    })
    .await
}
