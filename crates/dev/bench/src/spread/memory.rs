//! Compares the agents' peak memory while they distribute a small release and a large one, without
//! a bandwidth limit.

use std::fs;

use anyhow::{Context, Result};
use demo::fleet::Agent;

use super::{
    cluster::{Cluster, RECEIVED, STAGED, logged_by},
    network::Network,
    payload, scratch_dir,
};
use crate::{
    Run,
    report::{Figure, Section, Table},
};

/// The smallest fleet in which hosts that receive the release from a peer also forward it.
const HOSTS: usize = 3;
/// The highest acceptable ratio of peak memory with the large release to that with the small one.
/// Memory should not depend on the size; the 10% allow for variation between runs.
const TARGET: f64 = 1.1;

/// Peak resident memory, in MB.
#[derive(Default)]
struct Peaks {
    before: f64,
    first_host: f64,
    other_hosts: f64,
}

pub(super) async fn measure(run: &Run, section: &mut Section) -> Result<()> {
    let small_mb = run.size(1, 20);
    let large_mb = run.size(2, 2000);
    let small = peaks(run, small_mb).await?;
    let large = peaks(run, large_mb).await?;
    let ratio = large.first_host.max(large.other_hosts) / small.first_host.max(small.other_hosts);
    let label =
        format!("peak memory of an agent with {large_mb} MB, divided by that with {small_mb} MB");
    let figure = Figure::new(label, format!("{ratio:.2}"), 1).number(ratio, "ratio");
    section.figures.push(figure.target(format!("≤ {TARGET}"), ratio <= TARGET));
    let mut table = Table::new(
        "Peak resident memory of an agent",
        ["release", "before the push", "first host", "other hosts"],
    );
    for (size_mb, peaks) in [(small_mb, small), (large_mb, large)] {
        let cells =
            [peaks.before, peaks.first_host, peaks.other_hosts].map(|mb| format!("{mb:.1} MB"));
        table.row([format!("{size_mb} MB")].into_iter().chain(cells));
    }
    section.tables.push(table);
    Ok(())
}

async fn peaks(run: &Run, size_mb: usize) -> Result<Peaks> {
    eprintln!("  memory with {size_mb} MB");
    let release = scratch_dir(run)?;
    let network = Network::new(HOSTS).await?;
    payload::random(release.path(), size_mb * 1_000_000)?;
    let cluster = Cluster::start(run, &network).await?;
    let mut peaks = Peaks::default();
    for agent in &cluster.fleet.agents {
        peaks.before = peaks.before.max(peak_mb(agent)?);
    }
    cluster.push(release.path()).await?.context("the push uploaded nothing")?;
    cluster.wait_for_logs(&[STAGED]).await?;
    for agent in &cluster.fleet.agents {
        let is_first = logged_by(agent, RECEIVED)?.is_empty();
        let peak = if is_first { &mut peaks.first_host } else { &mut peaks.other_hosts };
        *peak = peak.max(peak_mb(agent)?);
    }
    Ok(peaks)
}

pub(super) fn peak_mb(agent: &Agent) -> Result<f64> {
    let path = format!("/proc/{}/status", agent.pid().context("the agent is not running")?);
    let status = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let kib = status.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(kib.with_context(|| format!("find VmHWM in {path}"))?.parse::<f64>()? * 1024.0 / 1e6)
}
