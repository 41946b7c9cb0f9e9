//! Measures, on slow links, the time until all hosts have a release, and how many copies of it each
//! host sends.

use std::{
    ffi::OsStr,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};

use super::{
    baseline::{Origin, Rsync},
    cluster::{Cluster, ELECTED, INTERRUPTED, RECEIVED, STAGED},
    network::Network,
    payload, scratch_dir,
};
use crate::{
    Run, archive,
    fixture::since,
    report::{Figure, Section, Table},
    stats::median,
};

/// The rate of each link. It is so low that the network, not the CPU, is the bottleneck for 32
/// agents on two cores.
pub(super) const LINK_MBIT: u32 = 4;
const TIME_TARGET: f64 = 1.5;
const COPIES_TARGET: f64 = 1.1;

/// One push to a new cluster.
struct Transfer {
    /// The time from the start of the push until the upload finished, if there was an upload.
    uploaded: Option<Duration>,
    /// The time from the start of the push until the last host had staged the release.
    staged: Duration,
    /// The bytes sent by the client or the web server, divided by the release's size.
    source_copies: f64,
    /// The bytes sent by each host, divided by the release's size.
    host_copies: Vec<f64>,
    elections: usize,
    interruptions: usize,
}

pub(super) async fn measure(run: &Run, section: &mut Section) -> Result<()> {
    // The baselines take time in proportion to the fleet, so they get a smaller payload.
    let bytes = run.size(128 << 10, 6 << 20);
    let baseline_bytes = run.size(32 << 10, 256 << 10);
    let mut times = Table::new(
        "Time until the last host has the release, divided by size / link rate",
        [
            "hosts",
            "upload",
            "after the upload",
            "`push DIR` in total",
            "`push URL` in total",
            "all from one origin",
            "`rsync` to each",
        ],
    );
    let mut copies = Table::new(
        "Copies sent",
        [
            "hosts",
            "command",
            "client or web server",
            "median host",
            "busiest host",
            "interrupted transfers",
        ],
    );
    for &hosts in if run.quick { &[3][..] } else { &[16, 32] } {
        eprintln!("  {hosts} hosts");
        let network = Network::new(hosts).await?;
        network.limit(LINK_MBIT).await?;
        let (upload, archive) = push_both(run, &network, bytes).await?;
        let uploaded = upload.uploaded.context("the push uploaded nothing")?;
        let rest = upload.staged.saturating_sub(uploaded);
        let ours = [uploaded, rest, upload.staged, archive.staged].map(|it| ratio(it, bytes));
        let ratios = ours.into_iter().chain(baselines(run, &network, baseline_bytes).await?);
        times.row([hosts.to_string()].into_iter().chain(ratios.map(|it| format!("{it:.2}"))));
        copies.row(upload.copies_row("`push DIR`"));
        copies.row(archive.copies_row("`push URL`"));
        for (label, value, target) in [
            (
                "push → staged on all, divided by size / link rate",
                ratio(upload.staged, bytes),
                TIME_TARGET,
            ),
            (
                "copies sent by the busiest host",
                upload.most_copies().max(archive.most_copies()),
                COPIES_TARGET,
            ),
            ("copies sent by an archive's web server", archive.source_copies, COPIES_TARGET),
        ] {
            let figure = Figure::new(format!("{hosts} hosts: {label}"), format!("{value:.2}"), 1);
            section
                .figures
                .push(figure.number(value, "ratio").target(format!("≤ {target}"), value <= target));
        }
        let elections = upload.elections + archive.elections;
        let figure =
            Figure::new(format!("{hosts} hosts: leader changes"), elections.to_string(), 2);
        section
            .figures
            .push(figure.number(elections as f64, "changes").target("0", elections == 0));
    }
    section.tables.extend([times, copies]);
    section.notes.push(format!(
        "Links carry {LINK_MBIT} Mbit/s each way. The release has {} KiB of random bytes, so size / link rate is {:.1} s. \
         The two baselines send {} KiB, and are divided by the time for that size.",
        bytes >> 10,
        link_seconds(bytes),
        baseline_bytes >> 10,
    ));
    Ok(())
}

fn link_seconds(bytes: usize) -> f64 {
    bytes as f64 * 8.0 / (f64::from(LINK_MBIT) * 1e6)
}

fn ratio(took: Duration, bytes: usize) -> f64 {
    took.as_secs_f64() / link_seconds(bytes)
}

/// Pushes a release as a directory, and as an archive on a web server.
async fn push_both(run: &Run, network: &Network, bytes: usize) -> Result<(Transfer, Transfer)> {
    let dir = scratch_dir(run)?;
    let release = dir.path().join("release");
    payload::random(&release, bytes)?;
    let upload = Transfer::measure(run, network, release.as_ref(), bytes).await?;
    let origin = Origin::start(network, &archive::pack(&release, dir.path())?).await?;
    let archive = Transfer::measure(run, network, origin.url.as_ref(), bytes).await?;
    origin.stop().await?;
    Ok((upload, archive))
}

/// The transfer times without Deployinator: all hosts download from one web server, or rsync copies
/// to each. Both are divided by the time to send one copy over a link.
async fn baselines(run: &Run, network: &Network, bytes: usize) -> Result<[f64; 2]> {
    let dir = scratch_dir(run)?;
    let release = dir.path().join("release");
    let origin = Origin::start(network, &payload::random(&release, bytes)?).await?;
    let fetched = origin.fetch_on_all(network).await?;
    origin.stop().await?;
    let rsync = Rsync::start(network, network.hosts.len(), dir.path()).await?;
    Ok([fetched, rsync.copy_to_all(&release).await?].map(|took| ratio(took, bytes)))
}

impl Transfer {
    async fn measure(run: &Run, network: &Network, source: &OsStr, bytes: usize) -> Result<Self> {
        let cluster = Cluster::start(run, network).await?;
        let before = network.sent()?;
        let began = SystemTime::now();
        // Read the byte counters as soon as every host has the release, before the rollout adds its
        // own traffic. The first host does not receive it from a peer, so it logs only
        // `STAGED`.
        let sent = async {
            cluster.wait_for_logs(&[RECEIVED, STAGED]).await.and_then(|()| network.sent())
        };
        let (uploaded, after) = tokio::try_join!(cluster.push(source), sent)?;
        cluster.wait_for_logs(&[STAGED]).await?;
        let staged =
            cluster.logged(STAGED)?.into_iter().max().context("no host has staged the release")?;
        let mut copies =
            after.iter().zip(before).map(|(after, before)| (after - before) as f64 / bytes as f64);
        Ok(Self {
            uploaded: uploaded.map(|at| since(began, at)),
            staged: since(began, staged),
            source_copies: copies.next().context("read the client's counter")?,
            host_copies: copies.collect(),
            elections: cluster.logged(ELECTED)?.into_iter().filter(|at| *at > began).count(),
            interruptions: cluster.logged(INTERRUPTED)?.len(),
        })
    }

    fn most_copies(&self) -> f64 {
        self.host_copies.iter().copied().fold(0.0, f64::max)
    }

    fn copies_row(&self, command: &str) -> [String; 6] {
        [
            self.host_copies.len().to_string(),
            command.to_owned(),
            format!("{:.2}", self.source_copies),
            format!("{:.2}", median(self.host_copies.iter().copied())),
            format!("{:.2}", self.most_copies()),
            self.interruptions.to_string(),
        ]
    }
}
