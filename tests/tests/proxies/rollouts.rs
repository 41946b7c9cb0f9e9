//! Good and bad releases behind each proxy, and the controls.

use anyhow::{Result, ensure};

use crate::{
    proxy::{Kind, Proxy},
    site::{INTERVAL_MS, Setup, Site, spare_address},
    traffic::Traffic,
    upstreams,
};

for_setups!(no_request_fails: haproxy_fleet, caddy_fleet, haproxy_beside, caddy_beside, nginx_beside);
async fn no_request_fails(setup: Setup) -> Result<()> {
    let site = Site::start(setup).await?;
    let traffic = site.traffic();
    traffic.flows().await?;
    site.roll_out("good").await?;
    site.roll_back_from("bad").await?;
    traffic.flows().await?;
    traffic.none_failed(2).await
}

for_setups!(control_loses_requests_without_a_balancer: haproxy_fleet, caddy_fleet, nginx_fleet);
async fn control_loses_requests_without_a_balancer(setup: Setup) -> Result<()> {
    let site = Site::without_balancer(setup).await?;
    let traffic = site.traffic();
    traffic.flows().await?;
    ensure!(traffic.failed() == 0, "requests failed before the rollout");
    site.roll_out("good").await?;
    let [_, long] = traffic.stop().await;
    ensure!(0 < long.failed, "no request failed, so the other tests prove nothing: {long:#?}");
    Ok(())
}

/// The agents have the interval of the slower balancer. The faster one's checks alone would end each wait too early.
#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_behind_two_balancers_with_different_intervals() -> Result<()> {
    let site = Site::start(Setup::haproxy_fleet()).await?;
    let (stage, usual) = (&site.stage, format!("health_interval {INTERVAL_MS}ms"));
    let snippet = upstreams::from_snippets(Kind::Caddy, stage).await?;
    ensure!(snippet.contains(&usual), "{snippet}");
    let faster = snippet.replace(&usual, "health_interval 100ms");
    let second =
        Proxy::start(Kind::Caddy, &stage.dir().join("second"), spare_address(stage, 2)?, &faster).await?;

    let (slow, fast) = (site.traffic(), Traffic::start(second.address));
    fast.flows().await?;
    site.roll_out("good").await?;
    site.roll_back_from("bad").await?;
    slow.none_failed(2).await?;
    fast.none_failed(2).await
}
