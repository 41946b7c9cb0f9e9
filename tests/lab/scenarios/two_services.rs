//! Several services on the same hosts: each has its own rollout and its own locks.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::sleep;

use super::{
    POLICY, run_scenario, run_with_layout, service, start_rollout_on, wait_for_phase,
    wait_for_release_on,
};
use crate::{
    fleet::{Lab, WEB},
    layout::{Layout, SERVICE_PORT, ServiceConfig, instance_target_group},
    traffic::Traffic,
};

/// A second service with a balancer, and a headless one.
const API: &str = "api";
const JOBS: &str = "jobs";

fn layout() -> Layout {
    let services = vec![
        ServiceConfig::balanced(WEB, SERVICE_PORT, instance_target_group()),
        ServiceConfig::balanced(API, SERVICE_PORT + 1, instance_target_group()),
        ServiceConfig::headless(JOBS, SERVICE_PORT + 2),
    ];
    Layout { services, ..Layout::default() }
}

fn release(service: &str, number: u32) -> Recipe {
    Recipe { start_ms: 1_000, ..Recipe::good(&format!("{service}-{number}")) }
}

/// The number of hosts that hold a slot of a service.
fn holder_count(status: &Value, name: &str) -> Result<usize> {
    Ok(service(status, name)?["slots"]["holders"].as_array().context("missing holders")?.len())
}

/// Observations during the rollouts.
#[derive(Debug, Default)]
struct Observations {
    /// How often both services had a host out at the same time.
    both_out: usize,
}

/// Polls until both services have completed.
async fn watch_rollouts(lab: &Lab, number: u32) -> Result<Observations> {
    let mut observations = Observations::default();
    let deadline = Instant::now() + Duration::from_secs(150);
    loop {
        let status = lab.status().await?;
        let mut out = 0;
        let mut done = 0;
        for name in [WEB, API] {
            let slots_taken = holder_count(&status, name)?;
            ensure!(slots_taken <= 1, "{slots_taken} hosts hold the one slot of {name}");
            out += slots_taken;
            let completed = service(&status, name)?["completed"].as_str().unwrap_or_default();
            done += usize::from(completed.contains(&format!("{name}-{number}")));
        }
        observations.both_out += usize::from(out == 2);
        if done == 2 {
            return Ok(observations);
        }
        ensure!(Instant::now() < deadline, "{done} of two services have completed");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Ends the agents one by one, each while its host is in the middle of its change, and starts each
/// again.
async fn restart_agents(lab: &mut Lab) -> Result<()> {
    let mut remaining: Vec<usize> = (0..lab.hosts.len()).collect();
    while !remaining.is_empty() {
        let host = wait_for_phase(lab, &["draining", "stopping", "starting", "probing", "joining"])
            .await?;
        let Some(at) = remaining.iter().position(|it| *it == host) else { continue };
        remaining.remove(at);
        lab.hosts[host].signal_agent(Signal::TERM)?;
        let deadline = Instant::now() + Duration::from_secs(30);
        while !lab.hosts[host].agent_has_exited()? {
            ensure!(Instant::now() < deadline, "the agent did not exit after SIGTERM");
            sleep(Duration::from_millis(20)).await;
        }
        lab.start_agent(host)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn services_roll_concurrently_with_separate_slots() -> Result<()> {
    run_with_layout(layout(), async |lab: &mut Lab| {
        for name in [API, JOBS] {
            start_rollout_on(lab, name, &release(name, 1), POLICY).await?;
        }
        for name in [API, JOBS] {
            wait_for_release_on(lab, name, &format!("{name}-1")).await?;
        }
        let web = Traffic::start(lab).await?;
        let api = Traffic::start_on(lab, API).await?;
        let began = Instant::now();
        for name in [WEB, API, JOBS] {
            start_rollout_on(lab, name, &release(name, 2), POLICY).await?;
        }
        let observations = watch_rollouts(lab, 2).await?;
        ensure!(observations.both_out > 0, "the rollouts never overlapped");
        wait_for_release_on(lab, JOBS, &format!("{JOBS}-2")).await?;
        let took = began.elapsed();
        let min_in_service = lab.hosts.len() - 1;
        println!("figures: two services: both had a host out in {} samples", observations.both_out);
        web.assert_no_outage(lab, "two services: web", min_in_service, took).await?;
        api.assert_no_outage(lab, "two services: api", min_in_service, took).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_restarts_during_a_rollout_fail_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout_on(lab, WEB, &release(WEB, 2), POLICY).await?;
        restart_agents(lab).await?;
        wait_for_release_on(lab, WEB, &format!("{WEB}-2")).await?;
        traffic
            .assert_no_outage(lab, "agents restarted", lab.hosts.len() - 1, began.elapsed())
            .await
    })
    .await
}
