//! Changes to the configuration of a running agent.

use std::fs;

use anyhow::Result;
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use rustix::process::Signal;
use tests::{
    AgentCommand, TestFleet, expect_exit, poll_until, query_release_at, run_cli, run_ok,
    service_pid, wait_for_output,
};

/// One host, whose service writes some of its variables to the file `seen`.
async fn start_fleet() -> Result<(TestFleet, AgentCommand)> {
    let fixture = TestFleet::formed(1).await?;
    let prelude = format!(
        "echo \"$DEPLOYINATOR_SERVICE ${{GREETING-}}\" > '{}'",
        fixture.dir().join("seen").display()
    );
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-1") }).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    Ok((fixture, daemon))
}

async fn wait_until_status_lacks(fixture: &TestFleet, needle: &str) -> Result<()> {
    let is_gone = async || {
        run_cli(fixture, &[0], "status").await.ok().filter(|(_, output)| !output.contains(needle))
    };
    poll_until(&format!("the status is without {needle:?}"), is_gone).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restart_applies_pending_environment_and_port() -> Result<()> {
    let (fixture, daemon) = start_fleet().await?;
    let agent = &fixture.fleet.agents[0];
    let pid = service_pid(agent)?;
    daemon.replace("environment = {", "environment = { GREETING = 'bonjour',")?;
    daemon.replace(&format!("port = {SERVICE_PORT}"), "port = 8150")?;
    wait_for_output(
        &fixture,
        "status",
        "applies new settings of web at its next change: environment.GREETING, port",
    )
    .await?;
    fixture.fleet.signal(0, Signal::HUP)?;
    poll_until("the agent has reloaded", async || {
        fs::read_to_string(&agent.log).ok()?.find("was reloaded")
    })
    .await?;
    assert_eq!(service_pid(agent)?, pid, "a reload should restart nothing");
    run_ok(&fixture, &[0], "restart --wait").await?;
    assert_eq!(fs::read_to_string(fixture.dir().join("seen"))?, "web bonjour\n");
    query_release_at(agent.address.ip(), 8150).await?;
    wait_until_status_lacks(&fixture, "applies new settings").await?;

    daemon.replace("bonjour", "hello")?;
    run_ok(&fixture, &[0], "restart --wait").await?;
    assert_eq!(
        fs::read_to_string(fixture.dir().join("seen"))?,
        "web hello\n",
        "a restart should need no reload"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_applies_only_valid_configuration() -> Result<()> {
    let (fixture, daemon) = start_fleet().await?;
    daemon.replace("[service.web]", "[service.jobs]\nnonsense = 1\n[service.web]")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "status", "h1: keeps its old settings").await?;
    daemon.replace("nonsense = 1", "")?;
    daemon.replace("role = \"admin\"", "role = \"viewer\"")?;
    daemon.replace("silent_after = \"2s\"", "silent_after = \"3s\"")?;
    wait_for_output(&fixture, "status", "needs a reload of its agent").await?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "status", "jobs  not deployed yet").await?;
    wait_for_output(&fixture, "status", "needs a restart of its agent for timers.silent_after")
        .await?;
    expect_exit(&fixture, &[], 0, "restart web", (5, "viewer")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn removed_but_running_service_is_reported() -> Result<()> {
    let (mut fixture, daemon) = start_fleet().await?;
    let pid = service_pid(&fixture.fleet.agents[0])?;
    daemon.replace("[service.web]", "[service.other]")?;
    let notice = format!("still runs service web (pid {pid})");
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "status", &notice).await?;
    fixture.fleet.stop(0).await?;
    fixture.fleet.start(0)?;
    wait_for_output(&fixture, "status", &notice).await?;
    let checked = format!("{:?}", daemon.check().await?);
    assert!(checked.contains(&notice), "{checked}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn empty_policy_file_gets_a_warning() -> Result<()> {
    let (fixture, _) = start_fleet().await?;
    let empty = fixture.dir().join("policy.toml");
    fs::write(&empty, "# nothing\n")?;
    expect_exit(&fixture, &[], 0, &format!("policy set {}", empty.display()), (0, "is empty"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restart_waits_if_the_changed_settings_could_not_start() -> Result<()> {
    let (fixture, daemon) = start_fleet().await?;
    let pid = service_pid(&fixture.fleet.agents[0])?;
    daemon.replace("[service.web]", "[service.web]\nenvironment_files = ['/no/such.env']")?;
    run_ok(&fixture, &[0], "restart").await?;
    wait_for_output(&fixture, "status", "/no/such.env").await?;
    assert_eq!(service_pid(&fixture.fleet.agents[0])?, pid);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn differing_pending_setting_holds_a_push() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(2).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config);
    let right = format!("port = {SERVICE_PORT}");
    let wrong = "port = 8150";
    daemon.replace(&right, wrong)?;
    wait_for_output(&fixture, "status", "at its next change: port").await?;
    let push = fixture.push(&fixture.release(&Recipe::good("release-2"))?, tests::policy()).await?;
    fixture.wait_for_hold("configuration_differs").await?;
    daemon.replace(wrong, &right)?;
    fixture.fleet.signal(1, Signal::HUP)?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn github_entry_without_repository_gets_a_warning() -> Result<()> {
    let (fixture, daemon) = start_fleet().await?;
    let entry = "[people.approver]\nrole = 'deployer'\noidc.issuer = 'https://token.actions.githubusercontent.com'\n\
                 oidc.claims = { actor_id = '456' }\n[service.web]";
    daemon.replace("[service.web]", entry)?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(
        &fixture,
        "status",
        "h1: may accept tokens from other people's GitHub repositories",
    )
    .await?;
    run_ok(&fixture, &[0], "status").await?;
    daemon.replace("actor_id", "repository_id = '123', actor_id")?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_until_status_lacks(&fixture, "may accept tokens").await
}
