//! Measures how long `data save` stops a service, compared with a stop for the whole download.

use std::{
    fs::{self, File},
    path::Path,
};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise};
use serde_json::Value;

use super::{
    cluster::Cluster,
    network::Network,
    payload,
    process::{output, wait_until},
    scratch_dir,
};
use crate::{
    Run,
    report::{Figure, Section},
    stats::median,
};

const LINK_MBIT: u32 = 100;
const FILE_BYTES: usize = 1_000_000;
const TARGET: f64 = 0.1;
/// The service records when it starts and stops.
const MANIFEST: &str = r#"version = 1
[service.web]
command = ["sh", "-c", "now() { date +%s.%N >> storage/times; }; trap 'now; exit' TERM; now; sleep 100000 & wait"]
persistent = ["storage"]
data = "exclusive"
"#;
const SAVE: [&str; 1] = ["data save --to archive.tar --yes"];
/// The steps of a save without a copy on the host.
const BASELINE: [&str; 3] =
    ["hosts drain h1 --wait --yes", "data save --to archive.tar --live", "hosts admit h1 --wait"];

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    let network = match limited_network().await {
        Ok(network) => network,
        Err(error) => {
            section
                .notes
                .push(format!("Not measured: {error:#}. This part needs root, ip and tc."));
            return Ok(section);
        }
    };
    let size_mb = run.size(2, 1000);
    let rounds = run.size(1, 3);
    let dir = scratch_dir(run)?;
    let cluster = Cluster::start(run, &network).await?;
    deploy(&cluster, dir.path()).await?;
    let storage = cluster.fleet.agents[0].state.join("data/web/storage");
    for number in 0..size_mb {
        fs::rename(payload::random(&storage, FILE_BYTES)?, storage.join(number.to_string()))?;
    }

    let mut stops = Vec::new();
    for _ in 0..rounds {
        let baseline = stop_s(&cluster, dir.path(), &storage, &BASELINE).await?;
        let ours = stop_s(&cluster, dir.path(), &storage, &SAVE).await?;
        eprintln!("  stopped for {ours:.1} s, and {baseline:.1} s for the whole download");
        stops.push((ours, baseline));
    }
    let ratio = median(stops.iter().map(|(ours, baseline)| ours / baseline));
    let ours = median(stops.iter().map(|(ours, _)| *ours));
    let baseline = median(stops.iter().map(|(_, baseline)| *baseline));
    let label = format!(
        "stop for a save of {size_mb} MB at {LINK_MBIT} Mbit/s, divided by a stop for the whole download"
    );
    let value = format!("{ratio:.3} ({ours:.1} s and {baseline:.1} s)");
    let figure = Figure::new(label, value, rounds).number(ratio, "ratio");
    section.figures.push(figure.target(format!("≤ {TARGET}"), ratio <= TARGET));
    Ok(section)
}

async fn limited_network() -> Result<Network> {
    let network = Network::new(1).await?;
    network.limit(LINK_MBIT).await?;
    Ok(network)
}

async fn deploy(cluster: &Cluster<'_>, dir: &Path) -> Result<()> {
    wait_until("the fleet level is raised", async || {
        let status = output(&mut cluster.cli("status --output json")).await?;
        let status: Value = serde_json::from_str(&status).context("parse the status")?;
        Ok(status["fleet_level"] == model::fleet::SUPPORTED_LEVEL)
    })
    .await?;
    fs::create_dir(dir.join("release"))?;
    fs::write(dir.join("release/deployinator.toml"), MANIFEST)?;
    fs::write(dir.join("policy.toml"), "soak = '1s'")?;
    let mut push = cluster.cli("push ./release --policy policy.toml --wait");
    output(push.current_dir(dir)).await.map(drop)
}

/// Runs the commands in `dir`, and returns the time from the service's exit to its next start.
async fn stop_s(
    cluster: &Cluster<'_>,
    dir: &Path,
    storage: &Path,
    commands: &[&str],
) -> Result<f64> {
    // A nightly backup finds few of its files in memory.
    rustix::fs::syncfs(File::open(storage)?)?;
    for entry in fs::read_dir(storage)? {
        fadvise(File::open(entry?.path())?, 0, None, Advice::DontNeed)?;
    }
    fs::write(storage.join("times"), "")?;

    for command in commands {
        output(cluster.cli(command).current_dir(dir)).await?;
    }
    fs::remove_file(dir.join("archive.tar"))?;
    let times = fs::read_to_string(storage.join("times"))?;
    let times = times.lines().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    ensure!(times.len() == 2, "the service should stop and start once: {times:?}");
    Ok(times[1] - times[0])
}
