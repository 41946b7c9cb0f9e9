//! Agents, check responders and proxies are killed, upgraded or reloaded: between rollouts, and
//! during them.

use std::fs;

use anyhow::{Context, Result, ensure};
use api::v1::HostPhase;
use demo::{fleet::Agent, reaper, releases::Defect};
use rustix::process::{Pid, Signal};
use tests::{TestFleet, poll_until, signal, web};

use crate::{
    proxy::Kind,
    site::{Setup, Site, assert_exit_code, install_programs},
    traffic::Traffic,
};

/// Calls `disturb` with a host's number: once between rollouts, then during a good and a bad
/// rollout. Returns the reasons of all failed requests.
async fn run_with_disturbance(
    mut site: Site,
    setup: Setup,
    mut disturb: impl AsyncFnMut(&mut Site, &Traffic, usize) -> Result<()>,
) -> Result<Vec<String>> {
    let traffic = site.traffic();
    traffic.wait_for_requests().await?;
    disturb(&mut site, &traffic, 0).await?;

    let phases = match setup.beside {
        // The old release drains during the soak.
        true => [HostPhase::Joining, HostPhase::Soaking],
        false => [HostPhase::Draining, HostPhase::Joining],
    };
    for (name, bad, phases, code) in
        [("good", None, &phases[..], 0), ("bad", Some(Defect::Health), &[HostPhase::Probing], 1)]
    {
        let mut rollout = site.push(name, bad).await?;
        for phase in phases {
            let number = site.fixture.number(&rollout.wait_for_phase(*phase).await?)?;
            disturb(&mut site, &traffic, number).await?;
        }
        assert_exit_code(rollout, code).await?;
    }
    traffic.wait_for_requests().await?;
    Ok(traffic.stop().await.into_iter().flat_map(|totals| totals.reasons.into_keys()).collect())
}

fn assert_no_failures(reasons: &[String]) -> Result<()> {
    ensure!(reasons.is_empty(), "requests failed: {reasons:#?}");
    Ok(())
}

async fn start_agent(fixture: &mut TestFleet, number: usize) -> Result<()> {
    fixture.fleet.start(number)?;
    fixture
        .wait_at(number, "the agent answers", |status| !status.stale && web(status).is_some())
        .await
        .map(drop)
}

for_setups!(agent_is_killed: haproxy_fleet, caddy_beside, nginx_beside);
async fn agent_is_killed(setup: Setup) -> Result<()> {
    let failures =
        run_with_disturbance(Site::start(setup).await?, setup, async |site, traffic, number| {
            site.fixture.fleet.kill(number)?;
            traffic.wait_for_requests().await?;
            start_agent(&mut site.fixture, number).await
        });
    assert_no_failures(&failures.await?)
}

for_setups!(agent_is_upgraded: haproxy_beside, caddy_fleet, nginx_beside);
async fn agent_is_upgraded(setup: Setup) -> Result<()> {
    let mut fixture = TestFleet::headless(setup.hosts, "")?;
    let bin = fixture.dir().join("bin");
    install_programs(&bin)?;
    for agent in &mut fixture.fleet.agents {
        agent.program = Some(bin.join("deployinatord"));
    }
    let failures = run_with_disturbance(
        Site::start_on(fixture, setup).await?,
        setup,
        async |site, _, number| {
            install_programs(&bin)?;
            site.fixture.fleet.stop(number).await?;
            start_agent(&mut site.fixture, number).await
        },
    );
    assert_no_failures(&failures.await?)
}

for_setups!(responder_is_killed: haproxy_beside, caddy_fleet);
async fn responder_is_killed(setup: Setup) -> Result<()> {
    let failures =
        run_with_disturbance(Site::start(setup).await?, setup, async |site, _, number| {
            let agent = &site.fixture.fleet.agents[number];
            let killed = responder_of(agent).context("no check responder runs")?;
            signal(killed, Signal::KILL)?;
            let is_replaced = async || responder_of(agent).filter(|pid| *pid != killed).map(drop);
            poll_until("the agent has started another check responder", is_replaced).await
        });
    assert_no_failures(&failures.await?)
}

for_setups!(proxy_reloads: haproxy_fleet, caddy_beside, nginx_beside);
async fn proxy_reloads(setup: Setup) -> Result<()> {
    let site = Site::start(setup).await?;
    let mut is_first = true;
    let reload = async |site: &mut Site, traffic: &Traffic, _| {
        site.proxy.reload().await?;
        // After a reload, Caddy tries the idle port until its checks fail. A refused request waits
        // 250 ms for its retry, and the next reload would end that wait with status 502.
        if std::mem::take(&mut is_first) {
            traffic.wait_for_requests().await?;
        }
        Ok(())
    };
    let mut failures = run_with_disturbance(site, setup, reload).await?;

    if setup.proxy == Kind::Caddy {
        // Ignore connect and send errors: Caddy closes connections that arrive during its reload,
        // even with no upstream configured. An upstream failure is still detected, as
        // status 502 or 503 or as a truncated response.
        failures.retain(|reason| !reason.contains(": send: ") && !reason.contains(": connect: "));
    }
    assert_no_failures(&failures)
}

fn responder_of(agent: &Agent) -> Option<Pid> {
    let is_responder = |pid: &Pid| {
        let arguments =
            fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
        arguments.split(|byte| *byte == 0).nth(1) == Some(b"responder")
    };
    reaper::descendants()
        .into_iter()
        .filter(is_responder)
        .find(|pid| reaper::uses_dir(*pid, &agent.state))
}
