//! The proxy on a front host (a host that accepts a site's public traffic) dies and returns.
//! HAProxy stands in for Caddy where health checks must come from the front host's own address.

use std::fs;

use anyhow::{Context, Result, ensure};
use api::v1::HostPhase;
use tests::{TestFleet, expect_exit, poll_until, run_ok, wait_for_output};

use crate::{
    proxy::{Kind, Proxy},
    receiver::Receiver,
    site::{
        CHECK_PORT, PROXY_PORT, Setup, Site, abrupt_exit_recipe, assert_exit_code, proxy_address,
    },
    traffic::Traffic,
    upstreams,
};

const NO_CHECKS: &str = "sends no health checks";
const START_CADDY: &str = "`systemctl start caddy`";
const SITE_FILE: &str = "45-https-web.toml";
const FAST_CHECKS: &str = "interval = '200ms', fall = 1, rise = 1";
/// The check settings of release 0.4.
const SLOW_CHECKS: &str = "interval = '2s', fall = 2, rise = 2";

/// Starts a serving fleet whose balancer settings are in the configuration file `file`. The first
/// `fronts` hosts run a proxy.
async fn start_fleet(
    hosts: usize,
    fronts: usize,
    file: &str,
    checks: &str,
    notify_after: &str,
) -> Result<(TestFleet, Vec<Proxy>, Receiver)> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let mut fixture = TestFleet::headless(
        hosts,
        &receiver.webhook_config("team").replace("'1s'", &format!("{notify_after:?}")),
    )?;
    let from: Vec<_> =
        fixture.fleet.agents[..fronts].iter().map(|it| format!("{}/32", it.address.ip())).collect();
    let table = format!(
        "[service.web]\nbalancer = {{ kind = 'check', port = {CHECK_PORT}, {checks}, from = {from:?} }}\n"
    );
    for agent in &mut fixture.fleet.agents {
        let dir = agent.config.with_extension("d");
        fs::create_dir(&dir)?;
        fs::copy(&agent.config, dir.join("10-host.toml"))?;
        fs::write(dir.join(file), &table)?;
        agent.config = dir;
    }
    let mut proxies = Vec::new();
    for number in 0..fronts {
        proxies.push(start_front(&fixture, number).await?);
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&abrupt_exit_recipe("first", None)).await?;
    Ok((fixture, proxies, receiver))
}

async fn start_front(fixture: &TestFleet, number: usize) -> Result<Proxy> {
    let address = (fixture.fleet.agents[number].address.ip(), PROXY_PORT).into();
    let upstreams = upstreams::from_snippets(Kind::Haproxy, fixture).await?;
    Proxy::start(Kind::Haproxy, &fixture.dir().join(format!("front-{number}")), address, &upstreams)
        .await
}

fn dead_front_alerts(receiver: &Receiver) -> usize {
    let messages = receiver.distinct_bodies();
    messages.iter().filter(|it| it["data"]["title"].to_string().contains(NO_CHECKS)).count()
}

async fn wait_for_recovery(fixture: &TestFleet) -> Result<()> {
    let is_healthy = async || {
        run_ok(fixture, &[0], "status --check").await.ok().filter(|it| !it.contains(NO_CHECKS))
    };
    poll_until("the notice is gone", is_healthy).await.map(drop)
}

async fn restart_agents(fixture: &mut TestFleet) -> Result<()> {
    for number in 0..fixture.fleet.agents.len() {
        fixture.fleet.kill(number)?;
        fixture.fleet.start(number)?;
        fixture.wait_at(number, "the agent answers", |status| !status.stale).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_sole_front_is_reported_instead_of_the_service() -> Result<()> {
    // With slow checks, a host can be out of service before the notice about missing checks
    // appears. The default notification delay (`after`) is long enough that the notification
    // still names the cause.
    let (fixture, fronts, receiver) = start_fleet(1, 1, SITE_FILE, SLOW_CHECKS, "15s").await?;
    drop(fronts);
    let cause = format!("Caddy on h1 {NO_CHECKS} to web on h1");
    receiver.wait_for_message(&cause).await?;
    let down = receiver.wait_for_message("web is down").await?.text;
    let status = wait_for_output(&fixture, "status", "DOWN").await?;
    eprintln!("{status}");
    for text in [down, status] {
        ensure!(text.contains(&cause) && text.contains(START_CADDY), "{text}");
        ensure!(
            !text.contains("deployinator logs") && !text.contains("deployinatord check"),
            "{text}"
        );
    }
    let _front = start_front(&fixture, 0).await?;
    wait_for_recovery(&fixture).await?;
    receiver.wait_for_message("web is up again").await?;
    assert_eq!(dead_front_alerts(&receiver), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_second_front_is_reported_once_per_outage() -> Result<()> {
    let (mut fixture, mut fronts, receiver) =
        start_fleet(3, 2, SITE_FILE, FAST_CHECKS, "1s").await?;
    let traffic = Traffic::start(fronts[0].address);
    // Waits longer than the leader takes to send a notification, or to consider a problem resolved.
    let settle = async || {
        traffic.wait_for_requests().await?;
        traffic.wait_for_requests().await
    };
    fronts[1].reload().await?;
    restart_agents(&mut fixture).await?;
    settle().await?;
    assert_eq!(dead_front_alerts(&receiver), 0);

    fronts.pop();
    let status = wait_for_output(
        &fixture,
        "status",
        &format!("Caddy on h2 {NO_CHECKS} to web on h1, h2, h3"),
    )
    .await?;
    ensure!(status.contains(START_CADDY) && !status.contains("Caddy on h1"), "{status}");
    ensure!(receiver.wait_for_message("Caddy on h2").await?.text.contains(START_CADDY));
    restart_agents(&mut fixture).await?;
    settle().await?;
    let second_front = start_front(&fixture, 1).await?;
    wait_for_recovery(&fixture).await?;
    settle().await?;
    assert_eq!(dead_front_alerts(&receiver), 1);

    drop(second_front);
    fixture.fleet.kill(1)?;
    receiver.wait_for_message("start h2, which is unreachable").await?;
    assert_eq!(dead_front_alerts(&receiver), 2);
    traffic.assert_no_failures(1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn user_managed_balancer_is_reported_by_address() -> Result<()> {
    let (fixture, fronts, receiver) = start_fleet(1, 1, "50-own.toml", FAST_CHECKS, "1s").await?;
    let cause = format!("the balancer at {} {NO_CHECKS}", fronts[0].address.ip());
    drop(fronts);
    for text in [
        receiver.wait_for_message(&cause).await?.text,
        wait_for_output(&fixture, "status", &cause).await?,
    ] {
        ensure!(text.contains("balancer.from") && !text.to_lowercase().contains("caddy"), "{text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn host_behind_only_a_former_front_fails_the_check() -> Result<()> {
    let (mut fixture, _fronts, _) = start_fleet(2, 2, SITE_FILE, FAST_CHECKS, "1s").await?;
    run_ok(&fixture, &[0], "hosts drain h2 --wait").await?;
    wait_for_recovery(&fixture).await?;

    // Each host takes itself for the only front host, as after h1's return from a removal.
    for (serial, agent) in (1..).zip(&fixture.fleet.agents) {
        let services = serde_json::json!({ "web": { "site": { "fronts": [agent.host] } } });
        let record = serde_json::json!({ "record": { "serial": serial, "services": services } });
        fs::write(agent.state.join("record.json"), record.to_string())?;

        let file = agent.config.join(SITE_FILE);
        let text = fs::read_to_string(&file)?;
        let (start, _) = text.split_once("from = ").context("missing key")?;
        fs::write(file, format!("{start}from = ['{}/32'] }}\n", agent.address.ip()))?;
    }
    restart_agents(&mut fixture).await?;
    let expected = (1, "`deployinator setup USER@h1`");
    let check = async || expect_exit(&fixture, &[], 0, "status --check", expected).await.ok();
    poll_until("the check fails", check).await?;

    run_ok(&fixture, &[0], "stop --reason test --yes --wait").await?;
    wait_for_recovery(&fixture).await
}

for_setups!(rollouts_survive_a_dead_front: caddy_fleet, caddy_beside);
async fn rollouts_survive_a_dead_front(setup: Setup) -> Result<()> {
    let mut site = Site::start(setup).await?;
    let survivor = start_front(&site.fixture, 0).await?;
    let old_proxy = std::mem::replace(&mut site.proxy, survivor);
    let upstreams = upstreams::from_snippets(setup.proxy, &site.fixture).await?;
    let traffic = site.traffic();
    traffic.wait_for_requests().await?;
    drop(old_proxy);
    site.roll_out("without-it").await?;

    let mut rollout = site.push("it-returns", None).await?;
    rollout
        .wait_for_phase(if setup.beside { HostPhase::Joining } else { HostPhase::Draining })
        .await?;
    let address = proxy_address(&site.fixture, 1)?;
    let _returned =
        Proxy::start(setup.proxy, &site.fixture.dir().join("returned"), address, &upstreams)
            .await?;
    let returned_traffic = Traffic::start(address);
    assert_exit_code(rollout, 0).await?;
    returned_traffic.wait_for_requests().await?;
    for totals in returned_traffic.stop().await {
        ensure!(totals.failed == 0, "requests failed: {totals:#?}");
    }
    traffic.assert_no_failures(3).await
}
