//! P27: the key `data`, and hosts that stand by.

use std::{fs, process::Command};

use anyhow::Result;
use tests::{AgentCommand, TestFleet, expect_exit, poll_until, run_cli, run_ok, wait_for_output};

const EXCLUSIVE: &str = "data = 'exclusive'";

/// Starts h1. Both hosts declare `web`, and each has one further service.
async fn start() -> Result<TestFleet> {
    let mut fixture = TestFleet::headless(1, "")?;
    fixture.fleet.add()?;
    for (agent, service) in fixture.fleet.agents.iter().zip(["blog", "mailer"]) {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("probe = { kind = \"http\", path = \"/healthz\" }", "")?;
        let text = fs::read_to_string(&agent.config)?;
        fs::write(&agent.config, format!("{text}\n[service.{service}]"))?;
    }
    fixture.fleet.start(0)?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    wait_for_output(&fixture, "status web --details", "h1").await?;
    fs::write(fixture.dir().join("quick.toml"), "soak = '200ms'")?;
    Ok(fixture)
}

fn push_command(fixture: &TestFleet, services: &[&str], key: &str) -> Result<String> {
    let mut manifest = "version = 1\n".to_owned();
    for name in services {
        manifest += &format!(
            "[service.{name}]\ncommand = ['sleep', '1000']\npersistent = ['storage']\n{key}\n"
        );
    }
    let dir = fixture.dir().display();
    fs::create_dir_all(format!("{dir}/app"))?;
    fs::write(format!("{dir}/app/deployinator.toml"), manifest)?;
    Ok(format!("push {dir}/app --wait --policy {dir}/quick.toml"))
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_host_starts_nothing_and_is_not_missed() -> Result<()> {
    let mut fixture = start().await?;
    run_ok(&fixture, &[0], &push_command(&fixture, &["web"], EXCLUSIVE)?).await?;
    fixture.fleet.start(1)?;
    wait_for_output(&fixture, "status web --details", "standby").await?;

    let output = run_ok(&fixture, &[0], &push_command(&fixture, &["web"], "")?).await?;
    assert!(!output.contains("does not serve"), "{output}");
    for command in [
        "hosts drain h2 --service web --reason test --wait",
        "hosts admit h2 --service web --wait",
        "run --service web -- touch storage/note",
        "status --check",
    ] {
        run_ok(&fixture, &[1], command).await?;
    }
    expect_exit(&fixture, &[], 0, "hosts admit h2 --service web", (0, "h2 stands by")).await?;
    let (code, output) = run_cli(&fixture, &[0], "run --service web --host h2 -- true").await?;
    assert!(code != 0 && output.contains("h2 stands by"), "{output}");
    assert!(fixture.fleet.agents[0].state.join("data/web/storage/note").exists());
    assert!(!fixture.fleet.agents[1].state.join("current/web").exists());

    fixture.fleet.kill(1)?;
    run_ok(&fixture, &[0], "rollback web --wait").await?;
    wait_for_output(&fixture, "status web", "unreachable").await?;
    run_ok(&fixture, &[0], "status web --check").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn data_on_several_hosts_is_refused() -> Result<()> {
    let mut fixture = start().await?;
    fixture.fleet.start(1)?;
    wait_for_output(&fixture, "status web --details", "h2").await?;
    run_ok(&fixture, &[0], &push_command(&fixture, &["web"], "")?).await?;

    let push = push_command(&fixture, &["web"], EXCLUSIVE)?;
    let refusal = expect_exit(&fixture, &[], 0, &push, (5, "remove web --host")).await?;
    assert!(refusal.contains("per-host"), "{refusal}");
    let push = push_command(&fixture, &["blog", "mailer"], EXCLUSIVE)?;
    expect_exit(&fixture, &[], 0, &push, (5, "blog on h1 and mailer on h2")).await?;
    run_ok(&fixture, &[0], &push_command(&fixture, &["web"], "data = 'per-host'")?).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn data_host_keeps_serving_after_reset_cluster() -> Result<()> {
    let mut fixture = start().await?;
    run_ok(&fixture, &[0], &push_command(&fixture, &["web"], EXCLUSIVE)?).await?;
    let state = fixture.fleet.agents[0].state.clone();
    fixture.fleet.stop(0).await?;
    fs::remove_file(state.join("raft/raft.redb"))?;
    let mut reset = Command::new(fixture.agent_program());
    assert!(reset.args(["reset-cluster", "--state-dir"]).arg(state).output()?.status.success());

    fixture.fleet.start(0)?;
    let web = poll_until("the new cluster knows the data host", async || {
        let status = fixture.fleet.status_of(0).await.ok()?;
        status.service("web").filter(|it| it.data_host.is_some()).cloned()
    })
    .await?;
    assert!(!web.hosts[0].stands_by);
    run_ok(&fixture, &[0], &push_command(&fixture, &["web"], "")?).await.map(drop)
}
