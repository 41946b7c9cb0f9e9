//! The fleet of `record-snapshot.sh`. Release 3 of `web` is on probation, and that of `worker` has
//! failed it. The data of `db` was saved to `db.tar`, moved from h1 to h2, and then changed.
//!
//! The log entries of all this are purged, so the agents must read the compressed snapshot.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use anyhow::Result;
use demo::programs::Released;
use serde_json::Value;
use tests::{TestFleet, poll_until};

use super::{
    answers,
    cli::{self, expect, json, run},
    lose_log, recording_path, restore_fleet,
};

tests::for_each_recording!(
    from level 6:
    probations_continue_from_a_compressed_snapshot,
    data_host_stays_and_restores_its_archive,
    new_cluster_adopts_the_data_host
);

async fn probations_continue_from_a_compressed_snapshot(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "snapshot.tar.gz", 2).await?;
    start(&mut fixture).await?;
    answers::compare(&fixture, &recording_path(release, "snapshot-answers.txt"), || {
        cli::command(&fixture)
    })
    .await?;

    expect(&fixture, "rollback worker --wait", (0, "the fleet has already rolled")).await?;
    assert_eq!(status(&fixture, "worker").await?["git_rev"], "abcdef2");

    assert_eq!(status(&fixture, "web").await?["probation"]["state"], "running");
    fs::write(fixture.dir().join("broken-web-3"), "")?;
    expect(&fixture, "watch web --until stable", (1, "web kept crashing")).await?;
    assert_eq!(status(&fixture, "web").await?["git_rev"], "abcdef2");
    Ok(())
}

async fn data_host_stays_and_restores_its_archive(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "snapshot.tar.gz", 2).await?;
    start(&mut fixture).await?;
    assert_data(&fixture, "h2", "moved\n").await?;

    run(&fixture, "run db -n -- rm -r tables/link tables/empty storage/uploads/photo").await?;
    run(&fixture, "data restore db --from db.tar --yes").await?;
    assert_data(&fixture, "h2", "saved\n").await?;
    let root = fixture.fleet.agents[1].state.join("current/db");
    assert_eq!(fs::read_to_string(root.join("storage/uploads/photo"))?, "photo\n");
    assert_eq!(root.join("tables/rows").metadata()?.mode() & 0o777, 0o640);
    assert_eq!(root.join("tables/link").read_link()?, Path::new("rows"));
    assert!(root.join("tables/empty").is_dir());

    // h1 still has its copy from before the recorded move.
    fs::write(root.join("tables/rows"), "newest\n")?;
    run(&fixture, "data move db --to h1 --yes").await?;
    assert_data(&fixture, "h1", "newest\n").await
}

async fn new_cluster_adopts_the_data_host(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "snapshot.tar.gz", 2).await?;
    lose_log(&fixture).await?;
    start(&mut fixture).await?;
    expect(&fixture, "status", (0, "log was lost")).await?;
    assert_data(&fixture, "h2", "moved\n").await
}

/// Starts the agents, and waits until each service runs on all hosts that do not stand by.
async fn start(fixture: &mut TestFleet) -> Result<()> {
    fixture.fleet.start_all()?;
    poll_until("all services run", async || {
        let status = json(fixture, "status --check").await.ok()?;
        let services = status["services"].as_array()?;
        let hosts = services.iter().filter_map(|service| service["hosts"].as_array()).flatten();
        let ready = hosts.filter(|host| host["availability"] == "in" || host["stands_by"] == true);
        (ready.count() == 6).then_some(())
    })
    .await
}

async fn status(fixture: &TestFleet, service: &str) -> Result<Value> {
    Ok(json(fixture, &format!("status {service}")).await?["services"][0].take())
}

/// Checks that only `data_host` runs `db`, and that it has these rows.
async fn assert_data(fixture: &TestFleet, data_host: &str, rows: &str) -> Result<()> {
    let db = status(fixture, "db").await?;
    assert_eq!(db["data_host"], data_host);
    for host in [&db["hosts"][0], &db["hosts"][1]] {
        assert_eq!(host["stands_by"], host["host"] != data_host, "{host}");
    }
    assert_eq!(run(fixture, "run db -n -- cat tables/rows").await?, rows);
    Ok(())
}
