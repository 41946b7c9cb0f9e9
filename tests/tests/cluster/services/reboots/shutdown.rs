//! `deployinatord shutdown`, which the agent's unit runs when the host shuts down.

use std::{fs, net::TcpListener, process::Output, time::Duration};

use anyhow::Result;
use api::v1::HostPhase;
use demo::{fleet::SERVICE, releases::Recipe};
use localbalancer::TargetState;
use tests::{
    AgentCommand, RolloutUnderLoad, TestFleet, WAIT_TIMEOUT, policy, poll_until, query_release_at,
    run_ok, service_pids,
};
use tokio::{
    process::Command,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{assert_serves_without_agent, completed_release};

fn in_service(fixture: &TestFleet) -> usize {
    let targets = fixture.balancer.iter().flat_map(|balancer| balancer.targets(SERVICE));
    targets.filter(|target| target.state == TargetState::InService).count()
}

async fn run_shutdown(fixture: &TestFleet, number: usize) -> Result<Output> {
    let agent = &fixture.fleet.agents[number];
    let mut command = Command::new(fixture.agent_program());
    command.args(["shutdown", "--config"]).arg(&agent.config).envs(agent.environment.clone());
    Ok(timeout(WAIT_TIMEOUT, command.kill_on_drop(true).output()).await??)
}

/// Shuts a host down as systemd does.
pub(crate) async fn shut_down(fixture: &mut TestFleet, number: usize) -> Result<()> {
    fixture.fleet.stop(number).await?;
    let output = run_shutdown(fixture, number).await?;
    assert!(output.status.success(), "{output:?}");
    assert!(service_pids(&fixture.fleet.agents[number]).is_empty(), "{output:?}");
    fixture.power_off(number)
}

#[tokio::test(flavor = "multi_thread")]
async fn drains_and_returns_without_a_majority() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let release = completed_release(&fixture).await?;
    let load = fixture.load()?;
    let refused = run_shutdown(&fixture, 0).await?;
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("in use by another agent"),
        "{refused:?}"
    );
    assert_eq!(refused.status.code(), Some(1));

    shut_down(&mut fixture, 1).await?;
    shut_down(&mut fixture, 2).await?;
    fixture.fleet.kill(0)?;
    assert_eq!(in_service(&fixture), 1);
    fixture.fleet.start(2)?;
    poll_until("h3 is in service", async || (in_service(&fixture) == 2).then_some(())).await?;
    fixture.fleet.start(0)?;
    fixture.fleet.start(1)?;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(load.stop().await.failed, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn interrupted_update_continues_after_the_boot() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let slow = Recipe { start_ms: 4000, ..Recipe::good("release-2") };
    let mut rollout = RolloutUnderLoad::push(&mut fixture, slow, policy()).await?;
    let holder = fixture.number(&rollout.watch.wait_for_phase(HostPhase::Probing).await?)?;
    shut_down(&mut fixture, holder).await?;
    fixture.fleet.start(holder)?;
    rollout.assert_outcome(&mut fixture).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_rejoins_its_balancer_without_an_agent() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let release = completed_release(&fixture).await?;
    shut_down(&mut fixture, 0).await?;
    fs::write(fixture.fleet.agents[0].config.with_extension("tls").join("tls.key"), "")?;
    fixture.fleet.start(0)?;
    assert_serves_without_agent(&mut fixture, 0, &release).await?;
    poll_until("h1 is in service", async || (in_service(&fixture) == 1).then_some(())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn running_migration_finishes_first() -> Result<()> {
    let mut fixture = TestFleet::formed(1).await?;
    let release = fixture.release(&Recipe { migrate_ms: 5000, ..Recipe::good("release-1") })?;
    let push = fixture.push(&release, policy()).await?;
    let logs = fixture.fleet.agents[0].state.join("services/web/logs");
    poll_until("the migration has a log", async || fs::read_dir(&logs).ok()?.next().map(drop))
        .await?;
    shut_down(&mut fixture, 0).await?;
    fixture.fleet.start(0)?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert_eq!(fixture.migration_count("release-1"), 1);
    Ok(())
}

/// As with an address that comes late: neither the agent nor the check responder can listen.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn agent_joins_a_service_that_started_without_it() -> Result<()> {
    const CHECK_PORT: u16 = 8290;
    let balancer = format!(
        "balancer = {{ kind = 'check', port = {CHECK_PORT}, interval = '200ms', fall = 1, rise = 1 }}\n"
    );
    let mut fixture = TestFleet::headless(1, "")?;
    let agent = &fixture.fleet.agents[0];
    let address = agent.address;
    AgentCommand::new(fixture.agent_program(), &agent.config)
        .replace("[service.web]\n", &format!("[service.web]\n{balancer}"))?;
    let passes_check = async move || {
        query_release_at(address.ip(), CHECK_PORT).await.is_ok_and(|body| body == "ok\n")
    };
    let _balancer = JoinSet::from_iter([async move {
        loop {
            passes_check().await;
            sleep(Duration::from_millis(200)).await;
        }
    }]);
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let release = completed_release(&fixture).await?;
    run_ok(&fixture, &[0], "hosts exclude h1 --reason test --yes").await?;

    // `shut_down` would take the responder, which outlives the shutdown, for the service.
    fixture.fleet.stop(0).await?;
    assert!(run_shutdown(&fixture, 0).await?.status.success());
    fixture.power_off(0)?;
    let taken = [TcpListener::bind(address)?, TcpListener::bind((address.ip(), CHECK_PORT))?];
    fixture.fleet.start(0)?;
    assert_serves_without_agent(&mut fixture, 0, &release).await?;
    let pids = service_pids(&fixture.fleet.agents[0]);
    drop(taken);
    fixture.fleet.start(0)?;
    poll_until("h1 passes its check", async || passes_check().await.then_some(())).await?;
    let adopted = service_pids(&fixture.fleet.agents[0]);
    assert!(pids.iter().any(|pid| adopted.contains(pid)), "{pids:?} became {adopted:?}");
    Ok(())
}
