//! The fleet of `record-jobs.sh`, whose clocks stopped at 02:30 UTC on 2026-01-05. Release 3 of the
//! application `shop` serves, each job has run, and `worker` has a staged secret.

use std::fs;

use anyhow::{Context, Result};
use demo::programs::Released;
use serde_json::Value;
use tests::{TestFleet, poll_until};

use super::{
    answers,
    cli::{self, expect, json, run},
    lose_log, recording_path, restore_fleet,
};

/// By this time `hourly` has missed three runs, and no other job has been due.
const REPLAY_TIME: &str = "2026-01-05 05:10:00";

tests::for_each_recording!(
    from level 5:
    application_keeps_its_jobs_name_and_assets,
    new_cluster_adopts_the_checkpoints
);

async fn application_keeps_its_jobs_name_and_assets(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "jobs.tar.gz", 2).await?;
    start(&mut fixture).await?;
    check_job_history(&fixture).await?;
    answers::compare(&fixture, &recording_path(release, "jobs-answers.txt"), || {
        cli::command(&fixture)
    })
    .await?;
    assert_assets(&fixture, 3)?;

    let manifest = fixture.dir().join("pushed/release-4/deployinator.toml");
    let original = fs::read_to_string(&manifest)?;
    fs::write(&manifest, original.replace("shop", "blog"))?;
    expect(&fixture, "push pushed/release-4", (5, "--rename-from shop")).await?;
    fs::write(&manifest, original)?;
    run(&fixture, "push pushed/release-4 --wait").await?;
    assert_assets(&fixture, 4)?;

    let runs = fs::read_to_string(fixture.dir().join("runs"))?;
    assert_eq!(runs, "hourly 2026-01-05T05:00:00Z 3 applied\n", "only the latest time should run");
    run_job(&fixture, "4 staged").await
}

async fn new_cluster_adopts_the_checkpoints(release: Released) -> Result<()> {
    let (_lock, mut fixture) = restore_fleet(release, "jobs.tar.gz", 2).await?;
    lose_log(&fixture).await?;
    start(&mut fixture).await?;
    expect(&fixture, "status", (0, "log was lost")).await?;
    expect(&fixture, "policy show web", (0, "after_canary = \"together\"")).await?;
    run_job(&fixture, "3 applied").await?;

    // An agent that cannot read its checkpoints falls back to its ledgers. Those lack the commits,
    // the rollback target and the staged secret.
    assert_eq!(json(&fixture, "status").await?["services"][0]["git_rev"], "abcdef3");
    run(&fixture, "rollback --urgent --with-staged-secrets --wait").await?;
    assert_eq!(json(&fixture, "status").await?["services"][0]["git_rev"], "abcdef2");
    run_job(&fixture, "2 staged").await
}

/// Starts the agents, and waits until both services are in service on both hosts.
async fn start(fixture: &mut TestFleet) -> Result<()> {
    fixture.set_clocks(REPLAY_TIME)?;
    fixture.fleet.start_all()?;
    poll_until("all hosts are in service", async || {
        let status = json(fixture, "status --check").await.ok()?;
        let hosts = items(&status["services"]).flat_map(|service| items(&service["hosts"]));
        (hosts.filter(|host| host["availability"] == "in").count() == 4).then_some(())
    })
    .await
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

async fn check_job_history(fixture: &TestFleet) -> Result<()> {
    poll_until("a new run has joined the three recorded ones", async || {
        let list = json(fixture, "runs list worker").await.ok()?;
        (items(&list["runs"]).filter(|run| run["exit_code"] == 0).count() == 4).then_some(())
    })
    .await?;
    let status = json(fixture, "status").await?;
    assert_eq!(status["services"][0]["jobs"][0]["last"]["outcome"], "failed");
    let nightly = &status["services"][1]["jobs"][1];
    assert_eq!(nightly["last"]["outcome"], "succeeded");
    assert_eq!(nightly["last_success_ms"], nightly["last"]["ended_ms"]);
    let id = nightly["last"]["run"].as_str().context("missing run")?;
    let output = "nightly 2026-01-05T02:17:00Z 3 applied";
    expect(fixture, &format!("runs logs {id} worker"), (0, output)).await?;
    expect(fixture, "status --details", (0, "due 2026-01-06 02:17:00 UTC")).await.map(drop)
}

/// Runs a job, and checks the release number and the secret that it prints.
async fn run_job(fixture: &TestFleet, expected: &str) -> Result<()> {
    poll_until("the job can start", async || {
        let status = json(fixture, "status worker").await.ok()?;
        status["services"][0]["jobs"][1].get("blocked_by")?.as_null()
    })
    .await?;
    expect(fixture, "run worker --job nightly", (0, expected)).await.map(drop)
}

/// Checks that each host offers the assets of all releases up to `newest`.
fn assert_assets(fixture: &TestFleet, newest: u32) -> Result<()> {
    for agent in &fixture.fleet.agents {
        for number in 1..=newest {
            let file = agent.state.join(format!("current/web/public/assets/{number}.js"));
            let text =
                fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
            assert_eq!(text, format!("{number}\n"));
        }
    }
    Ok(())
}
