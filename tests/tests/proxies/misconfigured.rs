//! A host cannot be drained from a balancer that does not poll its check responder. With such a
//! balancer, a rollout must halt without stopping the service on any host.

use std::fs;

use anyhow::{Result, ensure};
use tests::{TestFleet, expect_exit, run_ok, service_pids, wait_for_output};

use crate::{
    proxy::Kind,
    site::{CHECK_PORT, Setup, Site, abrupt_exit_recipe},
    upstreams,
};

const SOAK: &str = "soak = \"200ms\"\n";

for_setups!(checks_another_port: haproxy_fleet);
async fn checks_another_port(setup: Setup) -> Result<()> {
    assert_halts_until_corrected(setup, upstreams::with_service_port_checks).await
}

for_setups!(does_not_check: caddy_fleet);
async fn does_not_check(setup: Setup) -> Result<()> {
    assert_halts_until_corrected(setup, upstreams::without_checks).await
}

async fn assert_halts_until_corrected(
    setup: Setup,
    bad_upstreams: fn(Kind, &TestFleet) -> String,
) -> Result<()> {
    let site = Site::start(setup).await?;
    let fixture = &site.fixture;
    let pids = || fixture.fleet.agents.iter().map(service_pids).collect::<Vec<_>>();
    let before = pids();
    site.proxy.reconfigure(&bad_upstreams(setup.proxy, fixture)).await?;
    let traffic = site.traffic();
    let cause = format!("no balancer checks {}:{CHECK_PORT}", fixture.fleet.agents[0].address.ip());
    traffic.wait_for_requests().await?;
    // Missing checks are reported only after a few seconds, because the balancer might just have
    // stalled briefly.
    wait_for_output(fixture, "status", &cause).await?;

    let policy = fixture.dir().join("policy.toml");
    fs::write(&policy, format!("{SOAK}[deadlines]\nstage = \"8s\"\n"))?;
    let push = format!(
        "push {} web --policy {} --wait",
        fixture.release(&abrupt_exit_recipe("good", None))?,
        policy.display()
    );
    let output = expect_exit(fixture, &[], 0, &push, (3, &cause)).await?;
    ensure!(output.contains("deployinatord check"), "no advice in: {output}");
    wait_for_output(fixture, "status", &cause).await?;
    ensure!(pids() == before, "a host was stopped");

    // Stop the traffic before reconfiguring, because Caddy drops connections that arrive during its
    // reload.
    traffic.assert_no_failures(1).await?;
    site.proxy.reconfigure(&upstreams::from_snippets(setup.proxy, fixture).await?).await?;
    let traffic = site.traffic();
    traffic.wait_for_requests().await?;
    // Remove the short staging deadline, because hosts wait longer than that before they retry a
    // failed staging.
    fs::write(&policy, SOAK)?;
    run_ok(fixture, &[0], &format!("policy set {} web", policy.display())).await?;
    run_ok(fixture, &[0], "resume web").await?;
    run_ok(fixture, &[0], "watch web").await?;
    traffic.assert_no_failures(2).await
}
