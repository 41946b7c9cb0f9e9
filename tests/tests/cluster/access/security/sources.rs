//! Where the releases of a service may come from.

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{OneDaemon, Stage, ends_with, says};

use super::{person, script_release, started};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_deployer_of_one_service_gets_no_release_of_another() -> Result<()> {
    let stage = Stage::headless(2, "[people.bob]\nrole = 'deployer'\nservices = ['api']\n")?;
    let allowed = stage.dir().join("api");
    let first = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    first.replace("[service.web]", &format!("[service.api]\nsources = [{allowed:?}]\n[service.web]"))?;
    let mut stage = started(stage).await?;
    let web = stage.serve(&Recipe::good("release-1")).await?.release.context("a release")?;
    // The first host has staged the release before its machine for `api` starts.
    stage.fleet.stop(0).await?;
    stage.fleet.start(0)?;
    stage.fleet.formed().await?;
    let bob = person(&stage, "bob", "bob")?;
    let staged = stage.fleet.agents[1].state.join("releases").join(&web.id).display().to_string();
    for (at, source, end) in [
        (1, &staged, (5, "it is a staged release")),
        (0, &web.source, (5, "outside service.api.sources")),
        // The second host has no such service, so it is for the first one to refuse.
        (1, &web.source, (0, "accepted")),
    ] {
        ends_with(&stage, &bob, at, &format!("push {source} --service api"), end).await?;
    }
    says(&stage, "status api", "outside service.api.sources").await?;
    let own = script_release(&stage, "api/1", "exec sleep 600")?;
    let policy = stage.dir().join("policy.toml");
    std::fs::write(&policy, "soak = '100ms'")?;
    ends_with(
        &stage,
        &bob,
        0,
        &format!("push {own} --service api --wait --policy {}", policy.display()),
        (0, ""),
    )
    .await
    .map(drop)
}
