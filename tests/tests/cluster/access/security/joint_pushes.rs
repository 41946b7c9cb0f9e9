//! A request that names several services needs the role, and an allowed source, for each.

use std::fs;

use anyhow::Result;
use tests::{OneDaemon, Stage, ends_with};

use super::{person, script_release, started};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_called_agent_and_the_leader_check_each_service() -> Result<()> {
    let people = "[people.bob]\nrole = 'operator'\nservices = ['api']\n\
                  [people.eve]\nservices = ['api']\nrole = 'operator'\n\
                  [people.ci]\nrole = 'deployer'\nservices = ['api', 'worker']\n";
    let stage = Stage::headless(3, people)?;
    let services = format!(
        "[service.api]\n[service.worker]\nsources = [{:?}]\n[service.web]",
        stage.dir().join("allowed")
    );
    for agent in &stage.fleet.agents {
        OneDaemon::new(stage.agent_program(), &agent.config).replace("[service.web]", &services)?;
    }
    let mut stage = started(stage).await?;
    let leader = stage.leader().await?;
    let called = stage.other_than(&[leader])?;
    stage.fleet.stop(called).await?;
    // Only this agent gives eve a role for all services.
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[called].config)
        .replace("[people.eve]\nservices = ['api']", "[people.eve]")?;
    stage.fleet.start(called)?;
    stage
        .wait_at(called, "its roles differ", |status| {
            status.fleet_level >= 3 && status.other_roles.len() == 1
        })
        .await?;

    let [allowed, other] = ["allowed/1", "other"].map(|name| script_release(&stage, name, "exec sleep 600"));
    let allowed = allowed?;
    let other = other?;
    let policy = stage.dir().join("policy.toml").display().to_string();
    fs::write(&policy, "soak = '100ms'\nschema_of = 'worker'")?;
    let both = "--service api --service worker";
    for name in ["bob", "eve"] {
        let caller = person(&stage, name, name)?;
        for (arguments, role) in [
            (format!("push {allowed} --no-upload {both}"), "deployer"),
            (format!("push {allowed} --no-upload {both} --dry-run"), "deployer"),
            (format!("push {allowed} api --policy {policy}"), "deployer"),
            (format!("policy set {policy} api"), "operator"),
            ("contract worker".into(), "operator"),
        ] {
            let said =
                ends_with(&stage, &caller, called, &arguments, (5, &format!("needs {role} of worker")))
                    .await?;
            assert!(name == "eve" || !said.contains("the leader"), "{said}");
        }
    }

    let ci = person(&stage, "ci", "ci")?;
    for (arguments, end) in [
        ("contract api".into(), (5, "needs operator")),
        ("schema set 1 api --reason restored --yes".into(), (5, "needs operator")),
        (format!("push {other} {both}"), (5, "service.worker.sources")),
        (format!("push {allowed} {both} --dry-run"), (0, "to worker")),
        (format!("push {allowed} {both} --policy {policy} --wait"), (0, "worker: completed")),
    ] {
        ends_with(&stage, &ci, called, &arguments, end).await?;
    }
    Ok(())
}
