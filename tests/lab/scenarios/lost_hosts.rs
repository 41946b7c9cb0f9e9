//! Agents, keepers and whole hosts that are lost in the middle of a rollout.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::{run_scenario, start_rollout, wait_for_holder, wait_for_phase, wait_for_release};
use crate::{
    fleet::{Lab, instance},
    machine::kill,
    traffic::Traffic,
};

#[tokio::test(flavor = "multi_thread")]
async fn killed_agents_and_keepers_fail_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "kills").await?;
        // Kill the holder's agent, the leader's agent, and then a keeper. The services keep running.
        let first = wait_for_holder(lab).await?;
        lab.hosts[first].kill_agent()?;
        lab.start_agent(first)?;
        let status = lab.status().await?;
        let leader = status["leader"].as_str().context("missing leader")?;
        let leader = (1..=5).find(|number| instance(*number) == leader).context("unknown leader")?;
        let leader = usize::from(leader) - 1;
        lab.hosts[leader].kill_agent()?;
        lab.start_agent(leader)?;
        let keepers = lab.hosts[0].pids_of("keeper")?;
        ensure!(!keepers.is_empty(), "the first host has no keeper");
        for pid in keepers {
            kill(pid, Signal::KILL)?;
        }
        wait_for_release(lab, "kills").await?;
        traffic.verify(lab, "kills", lab.hosts.len() - 1, began.elapsed()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn host_frozen_past_all_timeouts_resumes_its_change() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "frozen").await?;
        // A starting host receives no requests, so freezing it fails none.
        let frozen = wait_for_phase(lab, &["starting", "probing"]).await?;
        lab.hosts[frozen].freeze(true)?;
        let silent = instance(lab.hosts[frozen].number);
        let held = lab.wait("a hold that names the silent holder", async |lab: &Lab| {
            let status = lab.status().await?;
            let holds = status["services"][0]["holds"].as_array().context("missing holds")?;
            Ok(holds.iter().any(|hold| hold["name"] == "host_silent" && hold["host"] == silent.as_str()))
        });
        let held = held.await;
        // Resume the host even after a failure, so that its logs can be read.
        lab.hosts[frozen].freeze(false)?;
        held?;
        wait_for_release(lab, "frozen").await?;
        traffic.verify(lab, "frozen", lab.hosts.len() - 1, began.elapsed()).await
    })
    .await
}
