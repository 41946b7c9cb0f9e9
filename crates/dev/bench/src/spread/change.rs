//! Measures the client's traffic when it pushes a small change to a release of many files.

use std::fs;

use anyhow::{Context, Result};

use super::{
    baseline::Rsync, cluster::Cluster, network::Network, payload, process::output, scratch_dir,
    speed::LINK_MBIT,
};
use crate::{
    Run,
    report::{Figure, Section, Table},
};

const HOSTS: usize = 3;
const CHANGED_FILES: usize = 10;

pub(super) async fn measure(run: &Run, section: &mut Section) -> Result<()> {
    let files = run.size(30, 3000);
    eprintln!("  a change in {files} files");
    let dir = scratch_dir(run)?;
    let network = Network::new(HOSTS).await?;
    let release = dir.path().join("release");
    let policy = dir.path().join("policy.toml");
    payload::text(&release, 0..files, 1)?;
    fs::write(&policy, "soak = \"1s\"\n")?;
    let cluster = Cluster::start(run, &network).await?;
    // Wait for the rollout: an upload can only skip the files of a release whose rollout has
    // completed.
    output(cluster.cli("push").arg(&release).args(["--wait", "--policy"]).arg(&policy)).await?;
    let daemon = Rsync::start(&network, 1, dir.path()).await?;
    daemon.copy_to_all(&release).await?;

    payload::text(&release, (0..files).step_by(files / CHANGED_FILES), 2)?;
    network.limit(LINK_MBIT).await?;
    let before = network.client.traffic()?;
    daemon.copy_to_all(&release).await?;
    let rsync = network.client.traffic_since(before)?;
    let before = network.client.traffic()?;
    cluster.push(&release).await?.context("the push uploaded nothing")?;
    let ours = network.client.traffic_since(before)?;

    let ratio = ours.sent as f64 / rsync.sent as f64;
    let label = format!(
        "{CHANGED_FILES} of {files} files changed: bytes uploaded, divided by those of `rsync`"
    );
    let figure = Figure::new(label, format!("{ratio:.2}"), 1);
    section.figures.push(figure.number(ratio, "ratio").target("≤ 1", ratio <= 1.0));
    let mut table = Table::new(
        "The client's traffic for that change",
        ["command", "sent", "received", "total"],
    );
    for (command, traffic) in
        [("`deployinator push DIR`", ours), ("`rsync -rpz --checksum --whole-file`", rsync)]
    {
        let bytes = [traffic.sent, traffic.received, traffic.sent + traffic.received];
        table.row(
            [command.to_owned()]
                .into_iter()
                .chain(bytes.map(|it| format!("{:.1} kB", it as f64 / 1e3))),
        );
    }
    section.tables.push(table);
    Ok(())
}
