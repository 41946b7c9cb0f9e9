//! A command downloads a release from a host that has it, whichever agents it knows.

use std::fs;

use anyhow::Result;
use tests::{AgentCommand, TestFleet, expect_exit, run_ok, wait_for_output};

const WORKER: &str = "[service.worker]\n";

/// Only the last host runs `worker`.
async fn start(hosts: usize) -> Result<TestFleet> {
    let mut fixture = TestFleet::headless(hosts, WORKER)?;
    for agent in &fixture.fleet.agents[..hosts - 1] {
        AgentCommand::new(fixture.agent_program(), &agent.config).replace(WORKER, "")?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    run_ok(&fixture, &[0], "policy set soak=100ms --service worker --yes").await?;
    Ok(fixture)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn promotion_finds_the_host_that_has_the_release() -> Result<()> {
    let mut staging = start(3).await?;
    let prod = start(1).await?;
    let source = staging.dir().join("release");
    fs::create_dir(&source)?;
    let manifest = format!("version = 1\n{WORKER}command = ['sleep', '1000']\n");
    fs::write(source.join("deployinator.toml"), manifest)?;
    run_ok(&staging, &[2], &format!("push {} --wait", source.display())).await?;
    fs::remove_dir_all(source)?;

    let tls = staging.dir().join(demo::trust::PERSON);
    let saved = staging.fleet.agents[0].address;
    run_ok(&prod, &[0], &format!("fleets add staging --agent {saved} --tls {}", tls.display()))
        .await?;
    let promote = "push --from-fleet staging --service worker --wait";

    staging.fleet.stop(2).await?;
    wait_for_output(&staging, "status worker", "unreachable").await?;
    let output = expect_exit(&prod, &[], 0, promote, (69, "must reach a host of worker")).await?;
    assert!(!output.contains("any agent"), "{output}");

    staging.fleet.start(2)?;
    tests::poll_until("h3 answers", async || {
        staging.fleet.status_of(2).await.ok().filter(|status| !status.stale)
    })
    .await?;
    run_ok(&prod, &[0], promote).await.map(drop)
}
