//! The metrics listener. The separate test binary `monitoring` covers the series and alerts with a
//! real Prometheus.

use std::{fs, net::SocketAddr, time::Duration};

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{TestFleet, WAIT_TIMEOUT, enable_metrics, http, poll_until, run_ok, scrape};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// The value of the first series of `deployinator_NAME` whose labels contain `label`.
fn metric_value(text: &str, name: &str, label: &str) -> Option<f64> {
    let prefix = format!("deployinator_{name}{{");
    let line = text.lines().find(|line| line.starts_with(&prefix) && line.contains(label))?;
    line.rsplit(' ').next()?.parse().ok()
}

async fn wait_for_metric(
    address: SocketAddr,
    name: &str,
    label: &str,
    expected: f64,
) -> Result<String> {
    let mut last = String::new();
    let description = format!("{name} {label} is {expected}");
    let found = poll_until(&description, async || {
        last = scrape(address).await.ok()?;
        (metric_value(&last, name, label) == Some(expected)).then(|| last.clone())
    });
    found.await.context(last)
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_answer_while_forming_and_without_a_majority() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "")?;
    let addresses = enable_metrics(&fixture)?;
    fixture.fleet.start(0)?;
    let forming =
        wait_for_metric(addresses[0], "build_info", r#"cluster="demo",host="h1""#, 1.0).await?;
    assert_eq!(metric_value(&forming, "connected", ""), Some(0.0));

    fixture.fleet.start(1)?;
    fixture.fleet.start(2)?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let old_leader = fixture.leader().await?;
    wait_for_metric(addresses[old_leader], "voters", "answering", 3.0).await?;
    let follower =
        wait_for_metric(addresses[fixture.other_than(&[old_leader])?], "connected", "", 1.0)
            .await?;
    assert_eq!(metric_value(&follower, "voters", ""), None);

    fixture.fleet.kill(old_leader)?;
    fixture.wait_for_new_leader(old_leader).await?;
    let new_leader = fixture.leader().await?;
    let first = wait_for_metric(addresses[new_leader], "hosts_expected", "web", 3.0).await?;
    assert_eq!(
        metric_value(&first, "state", "degraded"),
        Some(1.0),
        "a new leader must not report a dead host as healthy"
    );

    fixture.fleet.kill(fixture.other_than(&[old_leader, new_leader])?)?;
    let alone = wait_for_metric(addresses[new_leader], "connected", "", 0.0).await?;
    let values = ["leading", "service_healthy", "state"].map(|name| metric_value(&alone, name, ""));
    assert_eq!(values, [Some(0.0), Some(1.0), None], "{alone}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn downtime_and_stop_differ_from_an_outage() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let address = enable_metrics(&fixture)?[0];
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    wait_for_metric(address, "fleet_level", "", model::fleet::SUPPORTED_LEVEL.into()).await?;
    run_ok(&fixture, &[0], "stop web --reason private-reason --yes --wait").await?;
    let stopped = wait_for_metric(address, "state", "stopped", 1.0).await?;
    assert_eq!(
        ["needs_person", "planned_downtime"].map(|name| metric_value(&stopped, name, "")),
        [Some(0.0); 2]
    );
    assert!(!stopped.contains("private-reason"));
    run_ok(&fixture, &[0], "start web --wait").await?;

    let source = fixture.release(&Recipe { migrate_ms: 600_000, ..Recipe::good("release-2") })?;
    run_ok(&fixture, &[0], &format!("push {source} web --downtime")).await?;
    let migrating = wait_for_metric(address, "migration_running", "", 1.0).await?;
    assert_eq!(metric_value(&migrating, "planned_downtime", ""), Some(1.0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn bad_clients_do_not_block_a_scrape() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let address = enable_metrics(&fixture)?[0];
    fixture.fleet.start_all()?;
    wait_for_metric(address, "leading", "", 1.0).await?;
    assert_eq!(http(address, "GET /").await?, (404, "The metrics are at /metrics.\n".into()));
    assert_eq!(http(address, "POST /metrics").await?.0, 405);
    assert_eq!(http(address, "HEAD /metrics").await?, (200, String::new()));
    // The agent may reset the connection before its refusal is read.
    let oversized = http(address, &format!("GET /metrics?{}", "a".repeat(60_000))).await;
    assert!(oversized.ok().is_none_or(|(status, _)| status == 431));

    let mut idle = Vec::new();
    for _ in 0..40 {
        idle.push(TcpStream::connect(address).await?);
    }
    idle[39].write_all(b"GET /met").await?;
    let before_the_time_limit = Duration::from_secs(4);
    timeout(before_the_time_limit, scrape(address)).await??;
    assert_eq!(timeout(before_the_time_limit, idle[0].read(&mut [0])).await??, 0);
    assert_eq!(timeout(WAIT_TIMEOUT, idle[39].read(&mut [0])).await??, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn busy_metrics_port_is_bound_later() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let address = enable_metrics(&fixture)?[0];
    let other = TcpListener::bind(address).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let log = fs::read_to_string(&fixture.fleet.agents[0].log)?;
    assert_eq!(log.matches("set metrics.listen to a free port").count(), 1, "{log}");
    drop(other);
    wait_for_metric(address, "failing_tasks", "", 0.0).await.map(drop)
}
