//! The effects of failed probes, and the advice for them.

use std::{fs, net::IpAddr, time::Duration};

use anyhow::{Context, Result};
use demo::{fleet::BESIDE_PORT, releases::Recipe};
use rustix::process::{Pid, Signal};
use tests::{
    TestFleet, expect_exit, poll_until, query_release_at, run_ok, signal, wait_for_output,
};
use tokio::{task::JoinSet, time::sleep};

const CHECK_PORT: u16 = 8079;

async fn passes_check(ip: IpAddr) -> bool {
    query_release_at(ip, CHECK_PORT).await.is_ok_and(|body| body == "ok\n")
}

fn edit_configuration(fixture: &TestFleet, old: &str, new: &str) -> Result<()> {
    for agent in &fixture.fleet.agents {
        fs::write(&agent.config, fs::read_to_string(&agent.config)?.replace(old, new))?;
    }
    Ok(())
}

async fn start(fixture: &mut TestFleet) -> Result<()> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn slow_host_leaves_only_while_another_serves() -> Result<()> {
    let mut fixture = TestFleet::headless(2, "")?;
    let balancer = format!(
        "balancer = {{ kind = 'check', port = {CHECK_PORT}, interval = '200ms', fall = 1, rise = 1 }}"
    );
    edit_configuration(&fixture, "[service.web]", &format!("[service.web]\n{balancer}"))?;
    let [first, second] = [0, 1].map(|number| fixture.fleet.agents[number].address.ip());
    let _checkers = JoinSet::from_iter([first, second].map(|ip| async move {
        loop {
            passes_check(ip).await;
            sleep(Duration::from_millis(200)).await;
        }
    }));
    start(&mut fixture).await?;
    fixture.serve(&Recipe::good("r1")).await?;
    let pids = fixture.pids().await?;
    let pid = |host: &str| Pid::from_raw(pids[host].cast_signed()).context("missing pid");

    signal(pid("h1")?, Signal::STOP)?;
    poll_until("h1 leaves", async || (!passes_check(first).await).then_some(())).await?;
    let events = run_ok(&fixture, &[0], "events").await?;
    assert!(events.contains("the probe failed 3 times"), "{events}");

    signal(pid("h2")?, Signal::STOP)?;
    poll_until("h1 returns", async || {
        assert!(passes_check(second).await, "the last host has left");
        passes_check(first).await.then_some(())
    })
    .await?;
    wait_for_output(&fixture, "status", "no answer within").await?;
    signal(pid("h1")?, Signal::CONT)?;
    signal(pid("h2")?, Signal::CONT)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rejected_probe_does_not_suspect_the_second_copy() -> Result<()> {
    let mut fixture =
        TestFleet::with_service_config(1, &format!("beside = {BESIDE_PORT}\n")).await?;
    edit_configuration(&fixture, "probe =", "# probe =")?;
    start(&mut fixture).await?;
    fixture.serve(&Recipe::good("r1")).await?;
    fixture.set_policy("deadlines.healthy = '5s'").await?;

    let release = release_with_probe(&fixture, "kind = 'http', path = '/healthz', status = 204")?;
    let output =
        expect_exit(&fixture, &[], 0, &format!("push {release} --wait"), (3, "answered 200"))
            .await?;
    assert!(!output.contains("twice"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn push_warns_that_a_site_does_not_forward_grpc() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    edit_configuration(&fixture, "probe =", "# probe =")?;
    let folder = fixture.fleet.agents[0].config.clone();
    let text = fs::read(&folder)?;
    fs::remove_file(&folder)?;
    fs::create_dir(&folder)?;
    fs::write(folder.join("10-host.toml"), text)?;
    start(&mut fixture).await?;

    let push = format!("push {} --dry-run", release_with_probe(&fixture, "kind = 'grpc'")?);
    let output = run_ok(&fixture, &[0], &push).await?;
    assert!(!output.contains("gRPC"), "{output}");
    fs::write(folder.join("45-https-web.toml"), "")?;
    wait_for_output(&fixture, &push, "does not forward gRPC").await.map(drop)
}

fn release_with_probe(fixture: &TestFleet, probe: &str) -> Result<String> {
    let release = fixture.release(&Recipe::good("r2"))?;
    let manifest = format!("version = 1\n[service.web]\nprobe = {{ {probe} }}\n");
    fs::write(format!("{release}/deployinator.toml"), manifest)?;
    Ok(release)
}
