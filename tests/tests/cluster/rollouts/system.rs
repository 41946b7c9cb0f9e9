//! Roles, refusals and compatibility of system releases, which update a host's operating system.
//! The test agents run without systemd, so they refuse to apply any system release.

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt as _};

use anyhow::Result;
use api::v1::{self, reachability_client::ReachabilityClient};
use demo::{programs::Released, trust};
use serde_json::Value;
use tests::{AgentCommand, TestFleet, expect_exit, run_ok};

const SYSTEM: &str = "[system]\nkind = 'script'\n";

async fn start_fleet(mut fixture: TestFleet) -> Result<TestFleet> {
    for agent in &fixture.fleet.agents {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("[service.web]", &format!("{SYSTEM}[service.web]"))?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let hosts = fixture.fleet.agents.len();
    let has_reported =
        |host: &&v1::HostStatus| host.system.as_ref().is_some_and(|it| it.kind == "script");
    fixture
        .wait_at(0, "all hosts have reported their system", |status| {
            status.system.iter().flat_map(|it| &it.hosts).filter(has_reported).count() == hosts
        })
        .await?;
    Ok(fixture)
}

fn release(fixture: &TestFleet) -> Result<String> {
    let root = fixture.dir().join("system-1");
    fs::create_dir_all(root.join("bin"))?;
    fs::write(root.join("bin/apply"), "#!/bin/sh\n")?;
    fs::set_permissions(root.join("bin/apply"), fs::Permissions::from_mode(0o755))?;
    Ok(root.display().to_string())
}

fn person(fixture: &TestFleet, name: &str) -> Result<Vec<(String, String)>> {
    let folder = fixture.dir().join(name);
    trust::person(name, &folder)?;
    Ok(vec![("DEPLOYINATOR_TLS".into(), folder.display().to_string())])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn role_for_all_services_does_not_cover_the_system() -> Result<()> {
    let people = "[people.bob]\nrole = 'operator'\n[people.eve]\nrole = 'operator'\n\
                  [people.ci]\nrole = 'deployer'\nservices = ['@system']\n";
    let mut fixture = start_fleet(TestFleet::headless(3, people)?).await?;
    let leader = fixture.leader().await?;
    let contacted = fixture.other_than(&[leader])?;
    fixture.fleet.stop(contacted).await?;
    // Only this agent lets eve change the system, so it is the leader that must refuse.
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[contacted].config)
        .replace("[people.eve]", "[people.eve]\nservices = ['@system']")?;
    fixture.fleet.start(contacted)?;
    fixture
        .wait_at(contacted, "the agent's roles differ", |status| status.other_roles.len() == 1)
        .await?;

    let push = format!("system push {}", release(&fixture)?);
    let bob = person(&fixture, "bob")?;
    let eve = person(&fixture, "eve")?;
    let ci = person(&fixture, "ci")?;
    expect_exit(&fixture, &ci, contacted, &format!("{push} --wait"), (3, "refuses this system"))
        .await?;
    expect_exit(&fixture, &ci, contacted, "system reboot", (5, "halted")).await?;
    expect_exit(&fixture, &ci, contacted, "system reboot --witness", (5, "confirm each other"))
        .await?;
    expect_exit(&fixture, &ci, contacted, "restart", (5, "needs deployer of web")).await?;
    let refused = (5, "with \"@system\" in people.");
    let exclude = "hosts exclude h1 --reason test --yes";
    for arguments in [
        &push,
        &format!("{push} --no-upload --dry-run"),
        "system reboot",
        "system abort",
        &format!("{exclude} --service @system"),
    ] {
        expect_exit(&fixture, &bob, contacted, arguments, refused).await?;
        expect_exit(&fixture, &eve, contacted, arguments, refused).await?;
    }
    expect_exit(&fixture, &bob, contacted, "system watch --witness", refused).await?;
    expect_exit(&fixture, &bob, contacted, "system history", (0, "halted")).await?;
    expect_exit(&fixture, &bob, contacted, exclude, (0, "@system is unchanged")).await?;
    expect_exit(&fixture, &[], contacted, exclude, (0, "excluded from web, @system")).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn system_and_service_commands_stay_separate() -> Result<()> {
    let fixture = start_fleet(TestFleet::plaintext(1).await?).await?;
    let push = format!("system push {}", release(&fixture)?);
    for (arguments, expected) in [
        ("status --check", (0, "@system  no system release yet")),
        (&format!("{push} --dry-run"), (0, "no previous bin/apply on h1")),
        (&format!("{push} --witness"), (5, "from the host itself")),
        (&format!("{push} --wait"), (3, "h1 refuses this system")),
        (&format!("{push} --wait"), (3, "warning: no previous bin/apply on h1")),
        ("system status", (0, "halted")),
        ("events --output json", (0, "wrong_system")),
        ("history", (0, "no rollouts yet")),
        ("logs @system", (5, "journalctl -t deployinator-guard")),
        ("run @system -- true", (5, "deployinator system history")),
        ("hosts drain h1", (0, "draining h1 (web)")),
        ("hosts drain h1 --service @system", (5, "not to @system")),
        ("hosts list", (0, "@system ok (original)")),
    ] {
        println!("{}", expect_exit(&fixture, &[], 0, arguments, expected).await?);
    }
    let status: Value =
        serde_json::from_str(&run_ok(&fixture, &[0], "status --output json").await?)?;
    assert_eq!(status["services"].as_array().map(Vec::len), Some(1));
    assert_eq!(status["system"]["service"], "@system");
    assert!(!run_ok(&fixture, &[0], "policy show").await?.contains("@system"));
    Ok(())
}

tests::for_each_release!(below level 3: older_cli_does_not_list_the_system);

async fn older_cli_does_not_list_the_system(released: Released) -> Result<()> {
    let fixture = start_fleet(TestFleet::plaintext(1).await?).await?;
    let push = format!("system push {} --wait", release(&fixture)?);
    expect_exit(&fixture, &[], 0, &push, (3, "h1 refuses this system")).await?;
    for arguments in ["status", "events", "locks list", "hosts list", "cluster show", "policy show"]
    {
        let mut old =
            tokio::process::Command::new(released.agent()?.with_file_name("deployinator"));
        old.env_clear().env("DEPLOYINATOR_AGENTS", fixture.fleet.agents[0].address.to_string());
        let output = old.args(arguments.split(' ')).output().await?;
        let names_system = String::from_utf8_lossy(&output.stdout).contains("@system");
        assert!(output.status.success() && !names_system, "{arguments}: {output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn witness_refuses_unrequested_callbacks() -> Result<()> {
    let fixture = start_fleet(TestFleet::plaintext(3).await?).await?;
    let cluster = fixture.wait_at(0, "the agent answers", |_| true).await?.cluster;
    let bystander = TcpListener::bind((fixture.fleet.agents[1].address.ip(), 0))?;
    bystander.set_nonblocking(true)?;
    let request = v1::CallBackRequest {
        cluster,
        host: "h2".into(),
        address: bystander.local_addr()?.to_string(),
        logins: vec![v1::SshLogin { user: "ann".into(), key: "ssh-ed25519 AAAA".into() }],
        ssh_port: bystander.local_addr()?.port().into(),
        ..Default::default()
    };
    let mut witness =
        ReachabilityClient::connect(format!("http://{}", fixture.fleet.agents[0].address)).await?;
    assert_eq!(
        witness.call_back(request.clone()).await.unwrap_err().code(),
        tonic::Code::PermissionDenied
    );
    let request =
        v1::CallBackRequest { address: fixture.fleet.agents[1].address.to_string(), ..request };
    let answer = tests::poll_until("the witness knows h2", async || {
        witness.call_back(request.clone()).await.ok()
    })
    .await?;
    assert!(answer.get_ref().failure().contains("has not asked"), "{answer:?}");
    assert!(bystander.accept().is_err(), "the witness must not connect to an unrelated listener");
    Ok(())
}
