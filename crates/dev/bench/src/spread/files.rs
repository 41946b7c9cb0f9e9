//! Compares transfers of a many-file release to three hosts with rsync: in full, and after one file
//! has changed.

use std::{
    fs,
    path::Path,
    time::{Instant, SystemTime},
};

use anyhow::{Context, Result};
use tokio::process::Command;

use super::{
    baseline::Rsync,
    can_measure,
    cluster::{Cluster, STAGED},
    network::Network,
    payload,
    process::{output, wait_until},
    scratch_dir,
};
use crate::{
    Run,
    fixture::since,
    report::{Figure, Section, Table},
    stats::median,
};

const HOSTS: usize = 3;
/// The name of each transfer method, and the TOML lines that select it in the service's
/// configuration.
const METHODS: [(&str, &str); 3] = [
    ("upload", "sources = ['upload']\n"),
    ("upload, with `user`", "sources = ['upload']\nuser = 'nobody'\n"),
    ("the hosts' own path, with `user`", "user = 'nobody'\n"),
];

#[derive(Clone, Copy)]
struct Cost {
    whole_s: f64,
    change_s: f64,
    /// The new disk space on one host after the change.
    change_mb: f64,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    if !can_measure(&mut section).await {
        return Ok(section);
    }
    let mut table = Table::new(
        &format!("Until {HOSTS} hosts have the release on disk"),
        ["release", "method", "whole", "one file changed", "new disk space on a host"],
    );
    for &(files, rounds) in if run.quick { &[(30, 1)][..] } else { &[(5000, 3), (50_000, 1)] } {
        eprintln!("  {files} files");
        let dir = scratch_dir(run)?;
        let network = Network::new(HOSTS).await?;
        let root = dir.path().join("release");
        payload::dependencies(&root, 0..files, 1)?;
        let release = format!("{files} files, {:.0} MB", megabytes(&root).await?);
        let mut baseline = Vec::new();
        let mut ours = METHODS.map(|_| Vec::new());
        for _ in 0..rounds {
            baseline.push(with_rsync(run, &network, &root).await?);
            for ((_, service), costs) in METHODS.iter().zip(&mut ours) {
                costs.push(with_agents(run, &network, &root, files, service).await?);
            }
        }
        let baseline = Cost::median(&baseline);
        for ((method, _), costs) in METHODS.iter().zip(&ours) {
            let ours = Cost::median(costs);
            table.row(ours.row(&release, method));
            for (case, ratio) in [
                ("whole", ours.whole_s / baseline.whole_s),
                ("one file changed", ours.change_s / baseline.change_s),
            ] {
                let label =
                    format!("{files} files, {method}, {case}: time, divided by that of `rsync`");
                section
                    .figures
                    .push(Figure::new(label, format!("{ratio:.2}"), rounds).number(ratio, "ratio"));
            }
        }
        table.row(baseline.row(&release, "`rsync`"));
    }
    section.tables.push(table);
    Ok(section)
}

impl Cost {
    fn median(costs: &[Self]) -> Self {
        let median_of = |part: fn(&Self) -> f64| median(costs.iter().map(part));
        Self {
            whole_s: median_of(|it| it.whole_s),
            change_s: median_of(|it| it.change_s),
            change_mb: median_of(|it| it.change_mb),
        }
    }

    fn row(self, release: &str, method: &str) -> [String; 5] {
        let [whole, change] =
            [self.whole_s, self.change_s].map(|seconds| format!("{seconds:.1} s"));
        [release.to_owned(), method.to_owned(), whole, change, format!("{:.1} MB", self.change_mb)]
    }
}

/// The disk usage of `dir`. A file with several hard links counts once.
async fn megabytes(dir: &Path) -> Result<f64> {
    let listed =
        output(Command::new("du").args(["--summarize", "--block-size=1"]).arg(dir)).await?;
    Ok(listed.split_whitespace().next().context("read the output of du")?.parse::<f64>()? / 1e6)
}

async fn sync() -> Result<()> {
    output(&mut Command::new("sync")).await.map(drop)
}

/// Writes a version of the first file, and flushes the disk, so that earlier writes are not
/// measured.
async fn prepare(root: &Path, version: usize) -> Result<()> {
    payload::dependencies(root, 0..1, version)?;
    sync().await
}

async fn with_rsync(run: &Run, network: &Network, root: &Path) -> Result<Cost> {
    let dir = scratch_dir(run)?;
    let rsync = Rsync::start(network, HOSTS, dir.path()).await?;
    let copy = async |version| {
        prepare(root, version).await?;
        let began = Instant::now();
        rsync.copy_version(root, version).await?;
        sync().await?;
        anyhow::Ok((began.elapsed().as_secs_f64(), megabytes(dir.path()).await? / HOSTS as f64))
    };
    let (whole_s, before) = copy(1).await?;
    let (change_s, after) = copy(2).await?;
    Ok(Cost { whole_s, change_s, change_mb: after - before })
}

async fn with_agents(
    run: &Run,
    network: &Network,
    root: &Path,
    files: usize,
    service: &str,
) -> Result<Cost> {
    let cluster = Cluster::start_with(run, network, service.to_owned()).await?;
    let policy = root.with_file_name("policy.toml");
    fs::write(&policy, "soak = '100ms'\nwave_soak = '0s'\n")?;
    let stores: Vec<_> =
        cluster.fleet.agents.iter().map(|agent| agent.state.join("releases")).collect();
    let push = async |version| {
        prepare(root, version).await?;
        let began = SystemTime::now();
        output(cluster.cli("push").arg(root).args(["--wait", "--policy"]).arg(&policy)).await?;
        let staged =
            cluster.logged(STAGED)?.into_iter().max().context("no host has staged the release")?;
        for store in &stores {
            let is_done = async || {
                Ok(fs::read_dir(store.join(".originals/files"))?.count() >= files + version)
            };
            wait_until("the repair copies are made", is_done).await?;
        }
        anyhow::Ok((since(began, staged).as_secs_f64(), megabytes(&stores[HOSTS - 1]).await?))
    };
    let (whole_s, before) = push(1).await?;
    let (change_s, after) = push(2).await?;
    Ok(Cost { whole_s, change_s, change_mb: after - before })
}
