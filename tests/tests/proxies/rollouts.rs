//! Good and bad releases behind each proxy. Control tests show that requests do fail without a
//! `balancer`.

use anyhow::{Result, ensure};

use crate::{
    proxy::{Kind, Proxy},
    site::{INTERVAL_MS, Setup, Site, proxy_address},
    traffic::Traffic,
    upstreams,
};

for_setups!(no_request_fails: haproxy_fleet, caddy_fleet, haproxy_beside, caddy_beside, nginx_beside);
async fn no_request_fails(setup: Setup) -> Result<()> {
    let site = Site::start(setup).await?;
    let traffic = site.traffic();
    traffic.wait_for_requests().await?;
    site.roll_out("good").await?;
    site.push_unhealthy("bad").await?;
    traffic.wait_for_requests().await?;
    traffic.assert_no_failures(2).await
}

for_setups!(control_loses_requests_without_a_balancer: haproxy_fleet, caddy_fleet, nginx_fleet);
async fn control_loses_requests_without_a_balancer(setup: Setup) -> Result<()> {
    let site = Site::without_balancer(setup).await?;
    let traffic = site.traffic();
    traffic.wait_for_requests().await?;
    ensure!(traffic.failed() == 0, "requests failed before the rollout");
    site.roll_out("good").await?;
    let [_, long] = traffic.stop().await;
    ensure!(long.failed > 0, "no request failed, so the other tests prove nothing: {long:#?}");
    Ok(())
}

/// The agent is configured with the faster balancer's interval. That balancer's checks alone could
/// end the drain while the slower one still sends requests.
#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_for_the_slower_of_two_balancers() -> Result<()> {
    let site = Site::start(Setup::haproxy_beside()).await?;
    let fixture = &site.fixture;
    let usual = format!("health_interval {INTERVAL_MS}ms");
    let snippet = upstreams::from_snippets(Kind::Caddy, fixture).await?;
    ensure!(snippet.contains(&usual), "{snippet}");
    let slower = snippet.replace(&usual, "health_interval 2500ms");
    let second = Proxy::start(
        Kind::Caddy,
        &fixture.dir().join("second"),
        proxy_address(fixture, 2)?,
        &slower,
    )
    .await?;

    let fast = site.traffic();
    let slow = Traffic::start(second.address);
    // The responder needs two checks from the slow balancer to measure its interval.
    slow.wait_for_requests().await?;
    slow.wait_for_requests().await?;
    site.roll_out("good").await?;
    site.push_unhealthy("bad").await?;
    fast.assert_no_failures(2).await?;
    slow.assert_no_failures(2).await
}
