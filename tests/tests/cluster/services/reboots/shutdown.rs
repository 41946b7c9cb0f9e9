//! `deployinatord shutdown`, which the agent's unit runs when the host shuts down.

use std::{fs, process::Output};

use anyhow::Result;
use api::v1::HostPhase;
use demo::{fleet::SERVICE, releases::Recipe};
use localbalancer::TargetState;
use tests::{Disturbed, PATIENCE, Stage, policy, service_pids, within};
use tokio::{process::Command, time::timeout};

use super::{completed, serves_without_agent};

fn in_service(stage: &Stage) -> usize {
    let targets = stage.balancer.iter().flat_map(|balancer| balancer.targets(SERVICE));
    targets.filter(|target| target.state == TargetState::InService).count()
}

async fn run_shutdown(stage: &Stage, number: usize) -> Result<Output> {
    let agent = &stage.fleet.agents[number];
    let mut command = Command::new(stage.agent_program());
    command.args(["shutdown", "--config"]).arg(&agent.config).envs(agent.environment.clone());
    Ok(timeout(PATIENCE, command.kill_on_drop(true).output()).await??)
}

/// Shuts a host down as systemd does.
pub(crate) async fn shut_down(stage: &mut Stage, number: usize) -> Result<()> {
    stage.fleet.stop(number).await?;
    let output = run_shutdown(stage, number).await?;
    assert!(output.status.success(), "{output:?}");
    assert!(service_pids(&stage.fleet.agents[number]).is_empty(), "{output:?}");
    stage.power_off(number)
}

#[tokio::test(flavor = "multi_thread")]
async fn drains_and_returns_without_a_majority() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let release = completed(&stage).await?;
    let load = stage.load()?;
    let refused = run_shutdown(&stage, 0).await?;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("in use by another agent"), "{refused:?}");
    assert_eq!(refused.status.code(), Some(1));

    shut_down(&mut stage, 1).await?;
    shut_down(&mut stage, 2).await?;
    stage.fleet.kill(0)?;
    assert_eq!(in_service(&stage), 1);
    stage.fleet.start(2)?;
    within("h3 is in service", async || (in_service(&stage) == 2).then_some(())).await?;
    stage.fleet.start(0)?;
    stage.fleet.start(1)?;
    stage.all_on(&release).await?;
    assert_eq!(load.stop().await.failed, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_interrupted_update_continues_after_the_boot() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    let slow = Recipe { start_ms: 4000, ..Recipe::good("release-2") };
    let mut rollout = Disturbed::push(&mut stage, slow, policy()).await?;
    let holder = stage.number(&rollout.watch.until_phase(HostPhase::Probing).await?)?;
    shut_down(&mut stage, holder).await?;
    stage.fleet.start(holder)?;
    rollout.ends_as_promised(&mut stage).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_host_rejoins_its_balancer_even_if_the_agent_cannot_run() -> Result<()> {
    let (mut stage, _) = Stage::serving(1).await?;
    let release = completed(&stage).await?;
    shut_down(&mut stage, 0).await?;
    fs::write(stage.fleet.agents[0].config.with_extension("tls").join("tls.key"), "")?;
    stage.fleet.start(0)?;
    serves_without_agent(&mut stage, 0, &release).await?;
    within("h1 is in service", async || (in_service(&stage) == 1).then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_running_migration_finishes_first() -> Result<()> {
    let mut stage = Stage::formed(1).await?;
    let release = stage.release(&Recipe { migrate_ms: 5000, ..Recipe::good("release-1") })?;
    let push = stage.push(&release, policy()).await?;
    let logs = stage.fleet.agents[0].state.join("services/web/logs");
    within("the migration has a log", async || fs::read_dir(&logs).ok()?.next().map(drop)).await?;
    shut_down(&mut stage, 0).await?;
    stage.fleet.start(0)?;
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    assert_eq!(stage.migrations_of("release-1"), 1);
    Ok(())
}
