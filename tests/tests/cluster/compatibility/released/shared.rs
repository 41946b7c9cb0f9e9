//! The host of `record-shared.sh`, without runc. `web` has a persistent folder, and `worker` has a
//! link to it. The tests in `images/released.rs` start their containers.

use std::fs;

use anyhow::Result;
use demo::programs::Released;
use tests::{AgentCommand, wait_for_output};

use super::{cli::expect, restore_fleet};

tests::for_each_recording!(from level 5: shared_folder_outlives_its_owner);

async fn shared_folder_outlives_its_owner(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "shared.tar.gz", 1).await?;
    let log = fixture.fleet.agents[0].state.join("data/web/+data/log");
    let before = fs::read_to_string(&log)?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config)
        .replace("service.web", "# service.web")?;
    // Hide runc, so that no container starts even for root.
    fixture.fleet.agents[0].environment.push(("PATH".into(), "/nonexistent".into()));
    fixture.fleet.start_all()?;
    wait_for_output(&fixture, "status", "no host has it in its configuration").await?;

    expect(&fixture, "remove web --delete-data --yes", (0, "+data (used by worker)")).await?;
    assert_eq!(fs::read_to_string(&log)?, before);
    Ok(())
}
