//! Measures the resource usage of idle agents and keepers, and the size of the executables.

mod monitoring;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result};
use api::v1;
use demo::{fleet::FleetOptions, reaper};
use tokio::time::{Instant, sleep};

use crate::{
    Run,
    fixture::{Fixture, Service, policy},
    report::{Figure, Section, Table},
    stats::median,
};

/// Delay before sampling, so that work after a rollout has finished.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The memory target for an agent.
const AGENT_MB: f64 = 25.0;
/// The memory target for a keeper.
const KEEPER_MB: f64 = 5.0;
/// The CPU target for an agent, in percent of one core.
const AGENT_CPU: f64 = 0.5;
/// The largest ratio of an agent's memory with monitoring to that without.
const MONITORING_RATIO: f64 = 1.1;
const RELEASES: [&str; 2] = ["a", "b"];
/// The size target for each executable.
const PROGRAM_MB: f64 = 15.0;

/// An agent's role in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Leader,
    Voter,
    Follower,
}

const ROLES: [(Role, &str); 3] =
    [(Role::Leader, "leader"), (Role::Voter, "voter"), (Role::Follower, "follower")];

/// The resource usage of one process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) rss_mb: f64,
    pub(crate) anonymous_mb: f64,
    /// In percent of one core.
    pub(crate) cpu: f64,
}

/// The processes of an idle fleet, by pid.
struct Sample {
    agents: BTreeMap<u32, Role>,
    keepers: BTreeSet<u32>,
    usage: BTreeMap<u32, Usage>,
    interval: Duration,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let options = FleetOptions { hosts: run.size(3, 10), ..FleetOptions::default() };
    let fixture = Fixture::start_with_tls(&run.dir, options.clone()).await?;
    deploy_releases(&fixture).await?;
    let off = sample(run, &fixture).await?;
    let mut section = summarize(run, &fixture, &off);
    drop(fixture);

    let mut fixture = Fixture::unstarted_with_tls(&run.dir, options).await?;
    let mut receiver = monitoring::Receiver::configure(&mut fixture).await?;
    fixture.start_cluster().await?;
    let measured = async {
        deploy_releases(&fixture).await?;
        receiver.wait_for_notifications(RELEASES.len()).await?;
        sample(run, &fixture).await
    };
    let on = tokio::select! {
        on = measured => on?,
        failed = monitoring::poll(&fixture) => match failed? {},
    };
    compare(&mut section, &off, &on);
    Ok(section)
}

async fn deploy_releases(fixture: &Fixture) -> Result<()> {
    for name in RELEASES {
        fixture
            .roll_out(0, &fixture.release(name, Service::default())?, &policy(1, Duration::ZERO))
            .await?;
    }
    Ok(())
}

async fn sample(run: &Run, fixture: &Fixture) -> Result<Sample> {
    let hosts = fixture.fleet.agents.len();
    sleep(if run.quick { Duration::ZERO } else { SETTLE_TIME }).await;
    let roles = roles(fixture).await?;
    let interval = Duration::from_secs(if run.quick { 1 } else { 20 });
    let mut agents = BTreeMap::new();
    for agent in &fixture.fleet.agents {
        let pid =
            agent.pid().with_context(|| format!("the agent of {} does not run", agent.host))?;
        agents.insert(pid, roles[&agent.host]);
    }
    let keepers = helper_pids(fixture, "keeper");
    anyhow::ensure!(keepers.len() == hosts, "there are {} keepers on {hosts} hosts", keepers.len());
    let pids: Vec<u32> = agents.keys().chain(&keepers).copied().collect();
    let usage = measure_usage(&pids, interval).await?;
    Ok(Sample { agents, keepers, usage, interval })
}

/// Adds figures that compare the resource usage with monitoring `off` and `on`.
fn compare(section: &mut Section, off: &Sample, on: &Sample) {
    let mut table = Table::new(
        "Monitoring off → on, median",
        ["process", "resident", "anonymous memory", "CPU (one core)"],
    );
    let mut worst: f64 = 0.0;
    for (role, name) in ROLES {
        if [off, on].iter().any(|sample| !sample.agents.values().any(|it| *it == role)) {
            continue;
        }
        let medians = |metric: fn(&Usage) -> f64| {
            [off, on].map(|sample| {
                let agents = sample.agents.iter().filter(|(_, it)| **it == role);
                median(agents.map(|(pid, _)| metric(&sample.usage[pid])))
            })
        };
        let cell = |[off, on]: [f64; 2], unit| format!("{off:.2} → {on:.2} {unit}");
        let rss = medians(|it| it.rss_mb);
        worst = worst.max(rss[1] / rss[0]);
        table.row([
            name.into(),
            cell(rss, "MB"),
            cell(medians(|it| it.anonymous_mb), "MB"),
            cell(medians(|it| it.cpu), "%"),
        ]);
    }
    let highest = on.agents.keys().map(|pid| on.usage[pid].rss_mb).fold(0.0, f64::max);
    let samples = on.agents.len();
    section.figures.extend([
        Figure::new(
            "idle agent with monitoring, maximum resident memory",
            format!("{highest:.2} MB"),
            samples,
        )
        .number(highest, "MB"),
        Figure::new(
            "resident memory with / without monitoring, worst role",
            format!("{worst:.3}"),
            samples,
        )
        .number(worst, "ratio")
        .target(format!("≤ {MONITORING_RATIO}"), worst <= MONITORING_RATIO),
    ]);
    section.tables.push(table);
    section.notes.push(format!(
        "Monitoring is on in a second fleet: every {} s each agent is scraped and the status is read, and each rollout is \
         reported to two HTTPS receivers. Log times are always on.",
        monitoring::POLL_INTERVAL.as_secs()
    ));
}

fn summarize(
    run: &Run,
    fixture: &Fixture,
    Sample { agents, keepers, usage, interval }: &Sample,
) -> Section {
    let mut section = run.section();
    let usage_of = |pids: &[u32]| -> Vec<Usage> {
        pids.iter().filter_map(|pid| usage.get(pid).copied()).collect()
    };
    let agent_usage = usage_of(&agents.keys().copied().collect::<Vec<_>>());
    let keeper_usage = usage_of(&keepers.iter().copied().collect::<Vec<_>>());
    let highest =
        |usage: &[Usage], metric: fn(&Usage) -> f64| usage.iter().map(metric).fold(0.0, f64::max);
    let mut figure = |label: &str, value: f64, unit: &'static str, limit: f64, samples: usize| {
        let figure = Figure::new(label, format!("{value:.2} {unit}"), samples).number(value, unit);
        section.figures.push(figure.target(format!("≤ {limit} {unit}"), value <= limit));
    };
    figure(
        "idle agent, maximum resident memory",
        highest(&agent_usage, |t| t.rss_mb),
        "MB",
        AGENT_MB,
        agents.len(),
    );
    figure(
        "idle agent, maximum CPU use",
        highest(&agent_usage, |t| t.cpu),
        "%",
        AGENT_CPU,
        agents.len(),
    );
    figure(
        "idle supervisor, maximum resident memory",
        highest(&keeper_usage, |t| t.rss_mb),
        "MB",
        KEEPER_MB,
        keepers.len(),
    );
    let programs =
        [("deployinatord", &fixture.programs().agent), ("deployinator", &fixture.programs().cli)];
    for (name, path) in programs {
        figure(&format!("size of {name}"), size_mb(path), "MB", PROGRAM_MB, 1);
    }
    let mut table = Table::new(
        "Medians per process",
        ["process", "resident", "anonymous memory", "CPU (one core)", "number"],
    );
    let mut row = |name: &str, usage: &[Usage]| {
        let median_of = |metric: fn(&Usage) -> f64| median(usage.iter().map(metric));
        let rss = median_of(|t| t.rss_mb);
        let anonymous = median_of(|t| t.anonymous_mb);
        let cpu = median_of(|t| t.cpu);
        let number = usage.len().to_string();
        table.row([
            name.into(),
            format!("{rss:.1} MB"),
            format!("{anonymous:.1} MB"),
            format!("{cpu:.2} %"),
            number,
        ]);
    };
    for (role, name) in ROLES {
        let pids: Vec<u32> = agents
            .iter()
            .filter(|(_, agent_role)| **agent_role == role)
            .map(|(pid, _)| *pid)
            .collect();
        if !pids.is_empty() {
            row(name, &usage_of(&pids));
        }
    }
    row("supervisor", &keeper_usage);
    section.tables.push(table);
    let hosts = fixture.fleet.agents.len();
    let seconds = interval.as_secs();
    section.notes.push(format!(
        "{hosts} hosts with TLS and the default timers, idle for {seconds} s; 1 MB is 1,000,000 bytes."
    ));
    section
}

/// The role of each agent, by host.
async fn roles(fixture: &Fixture) -> Result<BTreeMap<String, Role>> {
    let cluster = fixture
        .client(0)
        .await?
        .cluster_show(v1::ClusterShowRequest::default())
        .await?
        .into_inner();
    let voters: BTreeSet<String> = cluster.voters.into_iter().map(|member| member.host).collect();
    let role = |host: &String| match () {
        () if cluster.leader.as_ref() == Some(host) => Role::Leader,
        () if voters.contains(host) => Role::Voter,
        () => Role::Follower,
    };
    Ok(fixture.fleet.agents.iter().map(|agent| (agent.host.clone(), role(&agent.host))).collect())
}

/// The fixture's processes that run in this mode: `keeper` or `responder`.
pub(crate) fn helper_pids(fixture: &Fixture, mode: &str) -> BTreeSet<u32> {
    let has_mode = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).nth(1) == Some(mode.as_bytes())
    };
    let processes =
        reaper::descendants().into_iter().filter(|pid| reaper::uses_dir(*pid, fixture.dir()));
    processes.map(|pid| pid.as_raw_nonzero().get().unsigned_abs()).filter(has_mode).collect()
}

/// Measures the resource usage of processes over `interval`.
pub(crate) async fn measure_usage(
    pids: &[u32],
    interval: Duration,
) -> Result<BTreeMap<u32, Usage>> {
    let times =
        |pids: &[u32]| pids.iter().map(|pid| cpu_time(*pid)).collect::<Result<Vec<Duration>>>();
    let before = times(pids)?;
    let began = Instant::now();
    sleep(interval).await;
    let after = times(pids)?;
    let took = began.elapsed();
    let mut usage = BTreeMap::new();
    for ((pid, before), after) in pids.iter().zip(before).zip(after) {
        let (rss_mb, anonymous_mb) = memory(*pid)?;
        let cpu = 100.0 * after.saturating_sub(before).as_secs_f64() / took.as_secs_f64();
        usage.insert(*pid, Usage { rss_mb, anonymous_mb, cpu });
    }
    Ok(usage)
}

/// A process's CPU time, to 10 ms. The finer per-thread counters would miss threads that have
/// exited.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let (_, fields) = text.rsplit_once(") ").with_context(|| format!("parse {path}"))?;
    // utime and stime, in proc_pid_stat(5).
    let ticks =
        fields.split(' ').skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(Duration::from_millis(10 * ticks))
}

/// A process's resident memory and its anonymous part, in MB.
pub(crate) fn memory(pid: u32) -> Result<(f64, f64)> {
    let path = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_ascii_whitespace().next()?.parse::<f64>().ok().map(|kib| kib * 1024.0 / 1e6)
    };
    let both = field("VmRSS:").zip(field("RssAnon:"));
    both.with_context(|| format!("{path} has no memory fields"))
}

fn size_mb(path: &Path) -> f64 {
    #[allow(clippy::cast_precision_loss, reason = "file sizes fit in an f64")]
    fs::metadata(path).map_or(0.0, |metadata| metadata.len() as f64 / 1e6)
}
