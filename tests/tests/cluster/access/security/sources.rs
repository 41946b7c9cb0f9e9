//! Restrictions on the sources of a service's releases.

use anyhow::{Context, Result};
use demo::releases::Recipe;
use tests::{AgentCommand, TestFleet, expect_exit, wait_for_output};

use super::{person, script_release, start_fleet};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn deployer_cannot_push_another_services_release() -> Result<()> {
    let fixture = TestFleet::headless(2, "[people.bob]\nrole = 'deployer'\nservices = ['api']\n")?;
    let allowed = fixture.dir().join("api");
    let first = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    first.replace(
        "[service.web]",
        &format!("[service.api]\nsources = [{allowed:?}]\n[service.web]"),
    )?;
    let mut fixture = start_fleet(fixture).await?;
    let web =
        fixture.serve(&Recipe::good("release-1")).await?.release.context("missing release")?;
    // Restart the first agent, so that the release of `web` is already staged when the state
    // machine for `api` starts.
    fixture.fleet.stop(0).await?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    let bob = person(&fixture, "bob", "bob")?;
    let staged = fixture.fleet.agents[1].state.join("releases").join(&web.id).display().to_string();
    for (at, source, expected) in [
        (1, &staged, (5, "it is a staged release")),
        (0, &web.source, (5, "outside service.api.sources")),
        // The second host does not run this service, so it accepts the push and the first host
        // refuses later.
        (1, &web.source, (0, "accepted")),
    ] {
        expect_exit(&fixture, &bob, at, &format!("push {source} --service api"), expected).await?;
    }
    wait_for_output(&fixture, "status api", "outside service.api.sources").await?;
    let api_release = script_release(&fixture, "api/1", "exec sleep 600")?;
    let policy = fixture.dir().join("policy.toml");
    std::fs::write(&policy, "soak = '100ms'")?;
    expect_exit(
        &fixture,
        &bob,
        0,
        &format!("push {api_release} --service api --wait --policy {}", policy.display()),
        (0, ""),
    )
    .await
    .map(drop)
}
