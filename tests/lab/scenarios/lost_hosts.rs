//! Agents, keepers and whole hosts that are lost in the middle of a rollout.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::{run_scenario, start_rollout, wait_for_holder, wait_for_phase, wait_for_release};
use crate::{
    fleet::{Lab, instance_id},
    machine::kill,
    traffic::Traffic,
};

#[tokio::test(flavor = "multi_thread")]
async fn killed_agents_and_keepers_fail_no_request() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "kills").await?;
        // Kill the slot holder's agent, the leader's agent, and then a keeper. The services keep
        // running.
        let first = wait_for_holder(lab).await?;
        lab.hosts[first].kill_agent()?;
        lab.start_agent(first)?;
        let status = lab.status().await?;
        let leader = status["leader"].as_str().context("missing leader")?;
        let leader =
            (1..=5).find(|number| instance_id(*number) == leader).context("unknown leader")?;
        let leader = usize::from(leader) - 1;
        lab.hosts[leader].kill_agent()?;
        lab.start_agent(leader)?;
        let keepers = lab.hosts[0].pids_of("keeper")?;
        ensure!(!keepers.is_empty(), "the first host has no keeper");
        for pid in keepers {
            kill(pid, Signal::KILL)?;
        }
        wait_for_release(lab, "kills").await?;
        traffic.assert_no_outage(lab, "kills", lab.hosts.len() - 1, began.elapsed()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn host_stalled_past_all_timeouts_resumes_its_change() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "frozen").await?;
        // A starting host receives no requests, so suspending it fails none.
        let stalled = wait_for_phase(lab, &["starting", "probing"]).await?;
        lab.hosts[stalled].set_suspended(true)?;
        let silent = instance_id(lab.hosts[stalled].number);
        let hold_result = lab.wait("a hold that names the silent holder", async |lab: &Lab| {
            let status = lab.status().await?;
            let holds = status["services"][0]["holds"].as_array().context("missing holds")?;
            Ok(holds
                .iter()
                .any(|hold| hold["name"] == "host_silent" && hold["host"] == silent.as_str()))
        });
        let hold_result = hold_result.await;
        // Resume the host even after a failure, so that its logs can be read.
        lab.hosts[stalled].set_suspended(false)?;
        hold_result?;
        wait_for_release(lab, "frozen").await?;
        traffic.assert_no_outage(lab, "frozen", lab.hosts.len() - 1, began.elapsed()).await
    })
    .await
}
