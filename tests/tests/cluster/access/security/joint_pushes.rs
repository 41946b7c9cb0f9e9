//! If a request names several services, the caller needs the required role for each, and each must
//! allow the source.

use std::fs;

use anyhow::Result;
use tests::{AgentCommand, TestFleet, expect_exit};

use super::{person, script_release, start_fleet};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn called_agent_and_leader_check_each_service() -> Result<()> {
    let people = "[people.bob]\nrole = 'operator'\nservices = ['api']\n\
                  [people.eve]\nservices = ['api']\nrole = 'operator'\n\
                  [people.ci]\nrole = 'deployer'\nservices = ['api', 'worker']\n";
    let fixture = TestFleet::headless(3, people)?;
    let services = format!(
        "[service.api]\n[service.worker]\nsources = [{:?}]\n[service.web]",
        fixture.dir().join("allowed")
    );
    for agent in &fixture.fleet.agents {
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("[service.web]", &services)?;
    }
    let mut fixture = start_fleet(fixture).await?;
    let leader = fixture.leader().await?;
    let forwarder = fixture.other_than(&[leader])?;
    fixture.fleet.stop(forwarder).await?;
    // Only this agent gives eve a role for all services.
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[forwarder].config)
        .replace("[people.eve]\nservices = ['api']", "[people.eve]")?;
    fixture.fleet.start(forwarder)?;
    fixture
        .wait_at(forwarder, "the forwarder's roles differ from the leader's", |status| {
            status.fleet_level >= 3 && status.other_roles.len() == 1
        })
        .await?;

    let [allowed, other] =
        ["allowed/1", "other"].map(|name| script_release(&fixture, name, "exec sleep 600"));
    let allowed = allowed?;
    let other = other?;
    let policy = fixture.dir().join("policy.toml").display().to_string();
    fs::write(&policy, "soak = '100ms'\nschema_of = 'worker'")?;
    let both = "--service api --service worker";
    for name in ["bob", "eve"] {
        let caller = person(&fixture, name, name)?;
        for (arguments, role) in [
            (format!("push {allowed} --no-upload {both}"), "deployer"),
            (format!("push {allowed} --no-upload {both} --dry-run"), "deployer"),
            (format!("push {allowed} api --policy {policy}"), "deployer"),
            (format!("policy set {policy} api"), "operator"),
            ("contract worker".into(), "operator"),
        ] {
            let output = expect_exit(
                &fixture,
                &caller,
                forwarder,
                &arguments,
                (5, &format!("needs {role} of worker")),
            )
            .await?;
            assert!(name == "eve" || !output.contains("the leader"), "{output}");
        }
    }

    let ci = person(&fixture, "ci", "ci")?;
    for (arguments, expected) in [
        ("contract api".into(), (5, "needs operator")),
        ("schema set 1 api --reason restored --yes".into(), (5, "needs operator")),
        (format!("push {other} {both}"), (5, "service.worker.sources")),
        (format!("push {allowed} {both} --dry-run"), (0, "to worker")),
        (
            format!("push {allowed} {both} --policy {policy} --wait --details"),
            (0, "worker: completed"),
        ),
    ] {
        expect_exit(&fixture, &ci, forwarder, &arguments, expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deployer_cannot_take_the_name_of_another_application() -> Result<()> {
    let people = "[people.bob]\nrole = 'deployer'\nservices = ['blog']\n";
    let fixture = TestFleet::headless(1, people)?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("[service.web]", "[service.api]\n[service.blog]\n[service.web]")?;
    let fixture = start_fleet(fixture).await?;
    let level = model::fleet::SUPPORTED_LEVEL;
    fixture.wait_at(0, "the level has risen", |it| it.fleet_level == level).await?;
    let push = |service: &str, name: &str| -> Result<String> {
        let root = script_release(&fixture, &format!("{service}-{name}"), "exec sleep 600")?;
        let manifest = format!("version = 1\nname = '{name}'\n[service.{service}]");
        fs::write(format!("{root}/deployinator.toml"), manifest)?;
        Ok(format!("push {root}"))
    };
    expect_exit(&fixture, &[], 0, &push("api", "shop")?, (0, "")).await?;

    let bob = person(&fixture, "bob", "bob")?;
    expect_exit(&fixture, &bob, 0, &push("blog", "shop")?, (5, "the application shop exists"))
        .await?;
    expect_exit(&fixture, &bob, 0, &push("blog", "news")?, (0, "")).await.map(drop)
}
