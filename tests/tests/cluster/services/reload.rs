//! Changes to the configuration of a running agent.

use std::fs;

use anyhow::Result;
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use rustix::process::Signal;
use tests::{OneDaemon, Stage, answer_at, done, ends_with, says, service_pid, typed, within};

/// One host, whose service writes some of its variables to the file `seen`.
async fn serving() -> Result<(Stage, OneDaemon)> {
    let stage = Stage::formed(1).await?;
    let first =
        format!("echo \"$DEPLOYINATOR_SERVICE ${{GREETING-}}\" > '{}'", stage.dir().join("seen").display());
    stage.serve(&Recipe { first, ..Recipe::good("release-1") }).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    Ok((stage, daemon))
}

async fn stops_saying(stage: &Stage, words: &str) -> Result<()> {
    let is_gone = async || typed(stage, &[0], "status").await.ok().filter(|(_, said)| !said.contains(words));
    within(&format!("the status is without {words:?}"), is_gone).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restart_takes_up_a_changed_environment_and_port_which_the_status_names_until_then() -> Result<()> {
    let (stage, daemon) = serving().await?;
    let agent = &stage.fleet.agents[0];
    let pid = service_pid(agent)?;
    daemon.replace("environment = {", "environment = { GREETING = 'bonjour',")?;
    daemon.replace(&format!("port = {SERVICE_PORT}"), "port = 8150")?;
    says(&stage, "status", "applies new settings of web at its next change: environment.GREETING, port")
        .await?;
    stage.fleet.signal(0, Signal::HUP)?;
    within("it has reloaded", async || fs::read_to_string(&agent.log).ok()?.find("was reloaded")).await?;
    assert_eq!(service_pid(agent)?, pid, "a reload restarts nothing");
    done(&stage, &[0], "restart --wait").await?;
    assert_eq!(fs::read_to_string(stage.dir().join("seen"))?, "web bonjour\n");
    answer_at(agent.address.ip(), 8150).await?;
    stops_saying(&stage, "applies new settings").await?;

    daemon.replace("bonjour", "hello")?;
    done(&stage, &[0], "restart --wait").await?;
    assert_eq!(fs::read_to_string(stage.dir().join("seen"))?, "web hello\n", "that needs no reload");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_takes_up_services_and_people_and_an_invalid_file_changes_nothing() -> Result<()> {
    let (stage, daemon) = serving().await?;
    daemon.replace("[service.web]", "[service.jobs]\nnonsense = 1\n[service.web]")?;
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "status", "h1: keeps its old settings").await?;
    daemon.replace("nonsense = 1", "")?;
    daemon.replace("role = \"admin\"", "role = \"viewer\"")?;
    daemon.replace("silent_after = \"2s\"", "silent_after = \"3s\"")?;
    says(&stage, "status", "needs a reload of its agent").await?;
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "status", "jobs  not deployed yet").await?;
    says(&stage, "status", "needs a restart of its agent for timers.silent_after").await?;
    ends_with(&stage, &[], 0, "restart web", (5, "viewer")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_service_that_was_removed_but_still_runs_is_named() -> Result<()> {
    let (mut stage, daemon) = serving().await?;
    let pid = service_pid(&stage.fleet.agents[0])?;
    daemon.replace("[service.web]", "[service.other]")?;
    let notice = format!("still runs service web (pid {pid})");
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "status", &notice).await?;
    stage.fleet.stop(0).await?;
    stage.fleet.start(0)?;
    says(&stage, "status", &notice).await?;
    let checked = format!("{:?}", daemon.checks().await?);
    assert!(checked.contains(&notice), "{checked}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_empty_policy_file_is_warned_of() -> Result<()> {
    let (stage, _) = serving().await?;
    let empty = stage.dir().join("policy.toml");
    fs::write(&empty, "# nothing\n")?;
    ends_with(&stage, &[], 0, &format!("policy set {}", empty.display()), (0, "is empty")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restart_waits_if_the_changed_settings_could_not_start() -> Result<()> {
    let (stage, daemon) = serving().await?;
    let pid = service_pid(&stage.fleet.agents[0])?;
    daemon.replace("[service.web]", "[service.web]\nenvironment_files = ['/no/such.env']")?;
    done(&stage, &[0], "restart").await?;
    says(&stage, "status", "/no/such.env").await?;
    assert_eq!(service_pid(&stage.fleet.agents[0])?, pid);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_pending_setting_that_differs_holds_a_push_until_the_file_is_corrected() -> Result<()> {
    let (mut stage, _) = Stage::serving(2).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[1].config);
    let right = format!("port = {SERVICE_PORT}");
    let wrong = "port = 8150";
    daemon.replace(&right, wrong)?;
    says(&stage, "status", "at its next change: port").await?;
    let push = stage.push(&stage.release(&Recipe::good("release-2"))?, tests::policy()).await?;
    stage.held_by("configuration_differs").await?;
    daemon.replace(wrong, &right)?;
    stage.fleet.signal(1, Signal::HUP)?;
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn status_warns_of_a_github_entry_until_it_names_a_repository() -> Result<()> {
    let (stage, daemon) = serving().await?;
    let entry = "[people.approver]\nrole = 'deployer'\noidc.issuer = 'https://token.actions.githubusercontent.com'\n\
                 oidc.claims = { actor_id = '456' }\n[service.web]";
    daemon.replace("[service.web]", entry)?;
    stage.fleet.signal(0, Signal::HUP)?;
    says(&stage, "status", "h1: may accept tokens from other people's GitHub repositories").await?;
    done(&stage, &[0], "status").await?;
    daemon.replace("actor_id", "repository_id = '123', actor_id")?;
    stage.fleet.signal(0, Signal::HUP)?;
    stops_saying(&stage, "may accept tokens").await
}
