//! The fleet of `record-application.sh`. Release 2 defines `web` and `worker`, and `web` has a
//! staged secret.

use std::fs;

use anyhow::{Context, Result};
use demo::programs::Released;
use tests::{TestFleet, poll_until, query_release_at};

use super::{
    answers,
    cli::{self, json, run},
    recording_path, restore_fleet,
};

tests::for_each_recording!(from level 4: services_keep_their_definitions_folders_and_secrets);

async fn services_keep_their_definitions_folders_and_secrets(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "application.tar.gz", 2).await?;
    // Delete the second host's secrets. It must fetch them from the first host, which the recorded
    // grant permits.
    fs::remove_dir_all(fixture.fleet.agents[1].state.join("services/worker/secrets"))?;
    fixture.fleet.start_all()?;
    assert_all_run(&fixture, 2, "unset").await?;
    for agent in &fixture.fleet.agents {
        assert_eq!(fs::read_to_string(agent.state.join("current/web/storage/cache"))?, "cached\n");
    }
    answers::compare(&fixture, &recording_path(release, "application-answers.txt"), || {
        cli::command(&fixture)
    })
    .await?;
    let secrets = json(&fixture, "secrets list").await?;
    assert_eq!(secrets["services"][0]["future_hosts"], false);
    assert_eq!(secrets["services"][1]["future_hosts"], true);

    run(&fixture, "rollback --wait").await?;
    assert_all_run(&fixture, 1, "unset").await?;

    run(&fixture, "push pushed/release-3 --wait").await?;
    assert_all_run(&fixture, 3, "staged").await?;
    assert_eq!(fs::read_to_string(fixture.dir().join("runs"))?, "migrate 3 second\n");
    Ok(())
}

/// Checks the ports, variables and persistent files of release `number`. `staged` is the value of
/// `STAGED` in `web`.
async fn assert_all_run(fixture: &TestFleet, number: u16, staged: &str) -> Result<()> {
    let status = poll_until("both services are healthy", async || {
        json(fixture, "status --check").await.ok()
    })
    .await?;
    let release = status["services"][0]["completed"].as_str().context("missing release")?;
    let first_port = 8100 + 10 * number;
    for agent in &fixture.fleet.agents {
        for port in [first_port, first_port + 1] {
            let answer = async || query_release_at(agent.address.ip(), port).await.ok();
            assert_eq!(poll_until(&format!("port {port} answers"), answer).await?, release);
        }
        for (service, token, staged) in [("web", "second", staged), ("worker", "first", "unset")] {
            let storage = agent.state.join("current").join(service).join("storage");
            let started = async || {
                fs::read_to_string(storage.join("started")).ok().filter(|it| !it.is_empty())
            };
            let variables = poll_until(&format!("{service} has started"), started).await?;
            assert_eq!(variables, format!("{service} {number} {token} {staged} unset\n"));
            assert_eq!(fs::read_to_string(storage.join("uploads/file"))?.trim(), agent.host);
        }
    }
    Ok(())
}
