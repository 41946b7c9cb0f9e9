//! What agents and keepers take while nothing happens, and how large the programs are.

mod monitoring;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result};
use api::v1;
use demo::{fleet::Shape, reaper};
use tokio::time::{Instant, sleep};

use crate::{
    Run,
    report::{Figure, Section, Table},
    stage::{Service, Stage, policy},
    stats::median,
};

/// Rest before the fleet is looked at, so that what follows a rollout is over.
const REST: Duration = Duration::from_secs(5);
/// Most memory of an agent, in MB.
const AGENT_MB: f64 = 25.0;
/// Most memory of a keeper, in MB.
const KEEPER_MB: f64 = 5.0;
/// Most of one core that an agent takes, in hundredths.
const AGENT_CPU: f64 = 0.5;
/// The largest ratio of an agent's memory with monitoring to that without.
const MONITORING_RATIO: f64 = 1.1;
const RELEASES: [&str; 2] = ["a", "b"];
/// Largest size of both programs, in MB.
const PROGRAM_MB: f64 = 15.0;

/// What an agent is to the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Leader,
    Voter,
    Follower,
}

const ROLES: [(Role, &str); 3] = [
    (Role::Leader, "agent that leads"),
    (Role::Voter, "agent with a vote"),
    (Role::Follower, "agent that follows"),
];

/// What one process takes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Taken {
    pub(crate) rss_mb: f64,
    pub(crate) anonymous_mb: f64,
    /// Of one core, in hundredths.
    pub(crate) cpu: f64,
}

/// The processes of a fleet at rest, by pid.
struct Sample {
    agents: BTreeMap<u32, Role>,
    keepers: BTreeSet<u32>,
    taken: BTreeMap<u32, Taken>,
    interval: Duration,
}

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let shape = Shape { hosts: run.size(3, 10), ..Shape::default() };
    let stage = Stage::over_tls(&run.dir, shape.clone()).await?;
    roll(&stage).await?;
    let off = sample(run, &stage).await?;
    let mut section = conclude(run, &stage, &off);
    drop(stage);

    let mut stage = Stage::unstarted_over_tls(&run.dir, shape).await?;
    let mut receiver = monitoring::Receiver::configure(&mut stage).await?;
    stage.form().await?;
    let measured = async {
        roll(&stage).await?;
        receiver.notified_of(RELEASES.len()).await?;
        sample(run, &stage).await
    };
    let on = tokio::select! {
        on = measured => on?,
        failed = monitoring::poll(&stage) => match failed? {},
    };
    compare(&mut section, &off, &on);
    Ok(section)
}

async fn roll(stage: &Stage) -> Result<()> {
    for name in RELEASES {
        stage.roll(0, &stage.release(name, Service::default())?, &policy(1, Duration::ZERO)).await?;
    }
    Ok(())
}

async fn sample(run: &Run, stage: &Stage) -> Result<Sample> {
    let hosts = stage.fleet.agents.len();
    sleep(if run.quick { Duration::ZERO } else { REST }).await;
    let roles = roles(stage).await?;
    let interval = Duration::from_secs(if run.quick { 1 } else { 20 });
    let mut agents = BTreeMap::new();
    for agent in &stage.fleet.agents {
        let pid = agent.pid().with_context(|| format!("the agent of {} does not run", agent.host))?;
        agents.insert(pid, roles[&agent.host]);
    }
    let keepers = helpers(stage, "keeper");
    anyhow::ensure!(keepers.len() == hosts, "there are {} keepers on {hosts} hosts", keepers.len());
    let pids: Vec<u32> = agents.keys().chain(&keepers).copied().collect();
    let taken = watch(&pids, interval).await?;
    Ok(Sample { agents, keepers, taken, interval })
}

/// Adds the cost of monitoring.
fn compare(section: &mut Section, off: &Sample, on: &Sample) {
    let mut table = Table::new(
        "Monitoring off → on, median",
        ["process", "resident", "of that its own memory", "of a core"],
    );
    let mut worst: f64 = 0.0;
    for (role, name) in ROLES {
        if [off, on].iter().any(|sample| !sample.agents.values().any(|it| *it == role)) {
            continue;
        }
        let medians = |which: fn(&Taken) -> f64| {
            [off, on].map(|sample| {
                let agents = sample.agents.iter().filter(|(_, it)| **it == role);
                median(agents.map(|(pid, _)| which(&sample.taken[pid])))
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
    let most = on.agents.keys().map(|pid| on.taken[pid].rss_mb).fold(0.0, f64::max);
    let samples = on.agents.len();
    section.figures.extend([
        Figure::new("agent at rest with monitoring, resident, most", format!("{most:.2} MB"), samples)
            .number(most, "MB"),
        Figure::new("resident with monitoring by without, worst role", format!("{worst:.3}"), samples)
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

fn conclude(run: &Run, stage: &Stage, Sample { agents, keepers, taken, interval }: &Sample) -> Section {
    let mut section = run.section();
    let of = |pids: &[u32]| -> Vec<Taken> { pids.iter().filter_map(|pid| taken.get(pid).copied()).collect() };
    let agents_taken = of(&agents.keys().copied().collect::<Vec<_>>());
    let keepers_taken = of(&keepers.iter().copied().collect::<Vec<_>>());
    let most = |taken: &[Taken], which: fn(&Taken) -> f64| taken.iter().map(which).fold(0.0, f64::max);
    let mut figure = |what: &str, value: f64, unit: &'static str, limit: f64, samples: usize| {
        let figure = Figure::new(what, format!("{value:.2} {unit}"), samples).number(value, unit);
        section.figures.push(figure.target(format!("≤ {limit} {unit}"), value <= limit));
    };
    figure("agent at rest, resident, most", most(&agents_taken, |t| t.rss_mb), "MB", AGENT_MB, agents.len());
    figure("agent at rest, of a core, most", most(&agents_taken, |t| t.cpu), "%", AGENT_CPU, agents.len());
    figure(
        "supervisor at rest, resident, most",
        most(&keepers_taken, |t| t.rss_mb),
        "MB",
        KEEPER_MB,
        keepers.len(),
    );
    let programs = [("deployinatord", &stage.programs().agent), ("deployinator", &stage.programs().cli)];
    for (name, path) in programs {
        figure(&format!("program {name}"), size_mb(path), "MB", PROGRAM_MB, 1);
    }
    let mut table = Table::new(
        "Each kind of process, median",
        ["process", "resident", "of that its own memory", "of a core", "number"],
    );
    let mut row = |name: &str, taken: &[Taken]| {
        let of = |which: fn(&Taken) -> f64| median(taken.iter().map(which));
        let rss = of(|t| t.rss_mb);
        let anonymous = of(|t| t.anonymous_mb);
        let cpu = of(|t| t.cpu);
        let number = taken.len().to_string();
        table.row([
            name.into(),
            format!("{rss:.1} MB"),
            format!("{anonymous:.1} MB"),
            format!("{cpu:.2} %"),
            number,
        ]);
    };
    for (role, name) in ROLES {
        let pids: Vec<u32> = agents.iter().filter(|(_, of)| **of == role).map(|(pid, _)| *pid).collect();
        if !pids.is_empty() {
            row(name, &of(&pids));
        }
    }
    row("supervisor", &keepers_taken);
    section.tables.push(table);
    let hosts = stage.fleet.agents.len();
    let seconds = interval.as_secs();
    section.notes.push(format!(
        "{hosts} hosts with TLS and the default timers, at rest for {seconds} s; 1 MB is 1,000,000 bytes."
    ));
    section
}

/// What each agent is to the group.
async fn roles(stage: &Stage) -> Result<BTreeMap<String, Role>> {
    let shown = stage.client(0).await?.cluster_show(v1::ClusterShowRequest::default()).await?.into_inner();
    let voters: BTreeSet<String> = shown.voters.into_iter().map(|member| member.host).collect();
    let role = |host: &String| match () {
        () if shown.leader.as_ref() == Some(host) => Role::Leader,
        () if voters.contains(host) => Role::Voter,
        () => Role::Follower,
    };
    Ok(stage.fleet.agents.iter().map(|agent| (agent.host.clone(), role(&agent.host))).collect())
}

/// The processes of a stage that run in this mode: `keeper` or `responder`.
pub(crate) fn helpers(stage: &Stage, mode: &str) -> BTreeSet<u32> {
    let has_mode = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).nth(1) == Some(mode.as_bytes())
    };
    let of_stage = reaper::descendants().into_iter().filter(|pid| reaper::uses_dir(*pid, stage.dir()));
    of_stage.map(|pid| pid.as_raw_nonzero().get().unsigned_abs()).filter(has_mode).collect()
}

/// Looks at processes for a while.
pub(crate) async fn watch(pids: &[u32], interval: Duration) -> Result<BTreeMap<u32, Taken>> {
    let times = |pids: &[u32]| pids.iter().map(|pid| ran(*pid)).collect::<Result<Vec<Duration>>>();
    let before = times(pids)?;
    let began = Instant::now();
    sleep(interval).await;
    let after = times(pids)?;
    let took = began.elapsed();
    let mut taken = BTreeMap::new();
    for ((pid, before), after) in pids.iter().zip(before).zip(after) {
        let (rss_mb, anonymous_mb) = memory(*pid)?;
        let cpu = 100.0 * after.saturating_sub(before).as_secs_f64() / took.as_secs_f64();
        taken.insert(*pid, Taken { rss_mb, anonymous_mb, cpu });
    }
    Ok(taken)
}

/// How long a process has run, to 10 ms. The finer counts of its threads would lose those that end meanwhile.
fn ran(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let (_, fields) = text.rsplit_once(") ").with_context(|| format!("{path} names no process"))?;
    // utime and stime, in proc_pid_stat(5).
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(Duration::from_millis(10 * ticks))
}

/// Resident memory of a process, and what of it belongs to no file, in MB.
fn memory(pid: u32) -> Result<(f64, f64)> {
    let path = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_ascii_whitespace().next()?.parse::<f64>().ok().map(|kib| kib * 1024.0 / 1e6)
    };
    let both = field("VmRSS:").zip(field("RssAnon:"));
    both.with_context(|| format!("{path} says nothing of memory"))
}

fn size_mb(path: &Path) -> f64 {
    #[allow(clippy::cast_precision_loss, reason = "programs are smaller than that")]
    fs::metadata(path).map_or(0.0, |about| about.len() as f64 / 1e6)
}
