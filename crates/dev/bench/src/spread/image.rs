//! Compares the transfer of a container image to three hosts with a registry, `skopeo copy` and
//! `umoci unpack`.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use tokio::process::Command;

use super::{
    baseline::time_all,
    cluster::{Cluster, STAGED},
    network::{CLIENT_ADDRESS, Network},
    payload,
    process::{output, wait_until},
    scratch_dir,
};
use crate::{
    Run,
    report::{Figure, Section, Table},
    stats::{Samples, median, ms},
};

/// The environment variable with the path of a Debian root file system, the image's base layer.
/// `cargo xtask bench` creates that folder with debootstrap and sets the variable, if it runs as
/// root.
const BASE_VARIABLE: &str = "BENCH_DEBIAN_ROOT";
const HOSTS: usize = 3;
const REGISTRY_PORT: u16 = 5000;
const CASES: [&str; 2] = ["first push", "changed top layer"];
/// Builds `1.tar` and `2.tar`, as `docker save` would write them. They differ in their top layer.
const BUILD: &str = "umoci init --layout layout; umoci new --image layout:base
    umoci insert --image layout:base \"$1\" /; umoci insert --image layout:base packages /packages
    umoci config --image layout:base --config.cmd sleep --config.cmd infinity
    for n in 1 2; do
        umoci insert --image layout:base --tag $n app$n /app
        skopeo copy --quiet oci:layout:$n docker-archive:$n.tar
    done";

#[derive(Clone, Copy)]
struct Cost {
    time: Duration,
    /// The bytes sent on all links together.
    bytes: u64,
}

/// The costs of one case in one round.
#[derive(Clone, Copy)]
struct Costs {
    ours: Cost,
    /// From the archive to the registry.
    upload: Cost,
    /// From the registry to a root file system on each host.
    pull: Cost,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    let Some(base) = env::var_os(BASE_VARIABLE) else {
        section.notes.push("Not measured: run `cargo xtask bench` as root.".into());
        return Ok(section);
    };
    let dir = scratch_dir(run)?;
    let rounds = run.size(1, 3);
    let archives = build(run, Path::new(&base), dir.path()).await?;
    let mut costs = [Vec::new(), Vec::new()];
    let mut starts = [Samples::default(), Samples::default()];
    for round in 1..=rounds {
        eprintln!("  round {round} of {rounds}");
        let network = Network::new(HOSTS).await?;
        let baseline = with_registry(run, &network, &archives).await?;
        let ours = with_agents(run, &network, &archives, &mut starts).await?;
        for (case, ((upload, pull), ours)) in baseline.into_iter().zip(ours).enumerate() {
            costs[case].push(Costs { ours, upload, pull });
        }
    }
    let size = fs::metadata(&archives[0])?.len() / 1_000_000;
    let mut table = Table::new(
        &format!("An image of {size} MB, until {HOSTS} hosts have unpacked it"),
        ["case", "method", "time", "sent"],
    );
    CASES
        .into_iter()
        .zip(&costs)
        .for_each(|(case, costs)| report(case, costs, &mut section, &mut table));
    let added = starts[1].p50().saturating_sub(starts[0].p50());
    let figure = Figure::new("time that an image adds to a start, p50", ms(added), starts[1].len());
    section.figures.push(figure.number(added.as_secs_f64() * 1e3, "ms"));
    section.tables.push(table);
    Ok(section)
}

fn report(case: &str, costs: &[Costs], section: &mut Section, table: &mut Table) {
    let time = |cost: Cost| cost.time.as_secs_f64();
    let bytes = |cost: Cost| cost.bytes as f64;
    for (metric_name, metric) in [("time", time as fn(Cost) -> f64), ("bytes", bytes)] {
        let ratio =
            median(costs.iter().map(|it| metric(it.ours) / (metric(it.upload) + metric(it.pull))));
        let label = format!("{case}: {metric_name}, divided by that with a registry");
        section
            .figures
            .push(Figure::new(label, format!("{ratio:.2}"), costs.len()).number(ratio, "ratio"));
    }
    let methods = [
        ("`deployinator push ARCHIVE`", (|it| it.ours) as fn(&Costs) -> Cost),
        ("`skopeo copy` to the registry", |it| it.upload),
        ("then `skopeo copy` and `umoci unpack` on each host", |it| it.pull),
    ];
    for (method, cost) in methods {
        let [seconds, sent] = [time as fn(Cost) -> f64, bytes]
            .map(|metric| median(costs.iter().map(cost).map(metric)));
        table.row([
            case.to_owned(),
            method.to_owned(),
            format!("{seconds:.1} s"),
            format!("{:.2} MB", sent / 1e6),
        ]);
    }
}

async fn build(run: &Run, base: &Path, dir: &Path) -> Result<[PathBuf; 2]> {
    payload::text(&dir.join("packages"), 0..run.size(10, 5000), 0)?;
    for version in [1, 2] {
        payload::text(&dir.join(format!("app{version}")), 0..run.size(2, 200), version)?;
    }
    output(Command::new("sh").args(["-ec", BUILD, "sh"]).arg(base).current_dir(dir)).await?;
    Ok([dir.join("1.tar"), dir.join("2.tar")])
}

/// Measures the time and traffic of `work`. Flushes the disk first, so that earlier writes are not
/// measured.
async fn cost_of(network: &Network, work: impl Future<Output = Result<()>>) -> Result<Cost> {
    output(&mut Command::new("sync")).await?;
    let sent = || network.sent().map(|sent| sent.iter().sum::<u64>());
    let before = sent()?;
    let began = Instant::now();
    work.await?;
    Ok(Cost { time: began.elapsed(), bytes: sent()? - before })
}

async fn with_registry(
    run: &Run,
    network: &Network,
    archives: &[PathBuf],
) -> Result<Vec<(Cost, Cost)>> {
    let dir = scratch_dir(run)?;
    let config = format!(
        "{{ version: 0.1, storage: {{ filesystem: {{ rootdirectory: registry }} }}, http: {{ addr: '0.0.0.0:{REGISTRY_PORT}' }} }}"
    );
    fs::write(dir.path().join("config.yml"), config)?;
    let mut registry = network.client.command("docker-registry");
    registry
        .args(["serve", "config.yml"])
        .current_dir(dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut registry = registry.spawn().context("start docker-registry")?;
    let url = format!("http://{CLIENT_ADDRESS}:{REGISTRY_PORT}/v2/");
    let is_ready = async || {
        Ok(output(network.client.command("curl").args(["-fs", "--noproxy", "*", &url]))
            .await
            .is_ok())
    };
    wait_until("the registry answers", is_ready).await?;
    let shell = |mut command: Command, script: String| {
        command
            .args(["-ec", &script])
            .current_dir(dir.path())
            .env("NO_PROXY", "*")
            .env("no_proxy", "*");
        command
    };
    let mut costs = Vec::new();
    for (tag, archive) in archives.iter().enumerate() {
        let image = format!("docker://{CLIENT_ADDRESS}:{REGISTRY_PORT}/app:{tag}");
        let upload = format!(
            "skopeo copy --dest-tls-verify=false docker-archive:{} {image}",
            archive.display()
        );
        let pull = network.hosts.iter().enumerate().map(|(number, host)| {
            let copy = format!("skopeo copy --src-tls-verify=false {image} oci:host{number}:{tag}");
            shell(
                host.command("sh"),
                format!("{copy}; umoci unpack --image host{number}:{tag} bundle{number}-{tag}"),
            )
        });
        let upload =
            async { output(&mut shell(network.client.command("sh"), upload)).await.map(drop) };
        costs.push((
            cost_of(network, upload).await?,
            cost_of(network, async { time_all(pull).await.map(drop) }).await?,
        ));
    }
    registry.kill().await?;
    Ok(costs)
}

/// Pushes each archive with Deployinator, and returns the costs. Also records how long
/// `deployinator run -- true` takes: in `starts[0]` with a directory release, and in `starts[1]`
/// with the image.
async fn with_agents(
    run: &Run,
    network: &Network,
    archives: &[PathBuf],
    starts: &mut [Samples; 2],
) -> Result<Vec<Cost>> {
    let cluster = Cluster::start(run, network).await?;
    let dir = scratch_dir(run)?;
    let release = dir.path().join("release");
    let policy = dir.path().join("policy.toml");
    payload::text(&release, 0..0, 0)?;
    fs::write(&policy, "soak = \"100ms\"\n")?;
    output(cluster.cli("push").arg(&release).args(["--wait", "--policy"]).arg(&policy)).await?;
    let time_starts = async |samples: &mut Samples| {
        for _ in 0..run.size(1, 15) {
            let began = Instant::now();
            output(cluster.cli("run").args(["--", "true"])).await?;
            samples.push(began.elapsed());
        }
        anyhow::Ok(())
    };
    time_starts(&mut starts[0]).await?;
    let mut costs = Vec::new();
    for archive in archives {
        let expected = cluster.logged(STAGED)?.len() + HOSTS;
        let staged = async {
            cluster.push(archive).await?;
            wait_until("all hosts have staged the image", async || {
                Ok(cluster.logged(STAGED)?.len() >= expected)
            })
            .await
        };
        costs.push(cost_of(network, staged).await?);
        output(&mut cluster.cli("watch")).await?;
    }
    time_starts(&mut starts[1]).await.map(|()| costs)
}
