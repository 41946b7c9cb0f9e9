//! One fleet of stand-ins: fills its history, updates it, kills its leader, and silences hosts.

use std::{
    fmt, fs,
    process::Stdio,
    str::FromStr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{fleet::FleetOptions, releases::Recipe};
use model::{
    Release,
    fleet::{COMPLETED_KEPT, ROLLOUTS_KEPT},
};
use tokio::{
    process::Command,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};

use super::{
    host::{self, Counters, Shared},
    link::Cluster,
};
use crate::{Run, fixture::Fixture, idle};

const VOTERS: usize = 5;
/// Hosts that join at a time.
const BATCH: usize = 100;
const PHASE_MS: u64 = 200;
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
const POLICY: &str =
    "max_unavailable = \"25%\"\nwave = \"25%\"\nsoak = \"0s\"\nwave_soak = \"0s\"\n";

#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    pub(super) hosts: usize,
    pub(super) services: usize,
}

#[derive(Debug, Default)]
pub(super) struct Measurement {
    /// The voters' processor time in one idle second.
    pub(super) idle_cpu: Duration,
    pub(super) update_cpu: Duration,
    pub(super) update: Duration,
    pub(super) slowest_report: Duration,
    pub(super) state_mb: f64,
    pub(super) voter_mb: f64,
    pub(super) status: Duration,
    pub(super) rollback: Duration,
    pub(super) failover: Duration,
    pub(super) silence: Duration,
    pub(super) other_elections: usize,
    pub(super) wrongly_silent: usize,
}

struct Case {
    tasks: JoinSet<Result<()>>,
    hosts: Vec<AbortHandle>,
    shared: Arc<Shared>,
    fixture: Fixture,
}

pub(super) async fn measure(run: &Run, size: Size) -> Result<Measurement> {
    let mut case = Case::start(run, size).await?;
    let first_elections = case.elections()?;

    // Releases complete fastest while there is only one host.
    case.add_host(None);
    case.wait_until("the first host has enrolled", async |case| case.status().await.is_ok())
        .await?;
    for number in 0..run.size(1, COMPLETED_KEPT) {
        case.deploy(&format!("completed-{number}")).await?;
    }
    case.grow(size).await?;
    case.fill_history(run.size(2, ROLLOUTS_KEPT)).await?;

    let mut result = Measurement::default();
    let idle_s = run.size(1, 6) as u32;
    let before = case.voter_cpu()?;
    sleep(Duration::from_secs(idle_s.into())).await;
    result.idle_cpu = (case.voter_cpu()? - before) / idle_s;

    case.update(&mut result).await?;
    case.inspect(&mut result).await?;
    result.rollback = case.command(&["rollback"]).await?;
    result.failover = case.kill_leader().await?;
    result.silence = case.silence_a_third().await?;
    result.other_elections = case.elections()? - first_elections - 1;
    result.wrongly_silent = case.shared.counters.wrongly_silent.load(Relaxed);
    Ok(result)
}

impl Case {
    /// The voters have no release, so all their work is for the stand-ins.
    async fn start(run: &Run, size: Size) -> Result<Self> {
        let interval_s = run.sighting_s;
        let extra = format!(
            "[timers]\nsighting = \"{interval_s}s\"\nsilent_after = \"{}s\"\n",
            5 * interval_s
        );
        let options =
            FleetOptions { hosts: VOTERS, unprobed: true, extra, ..FleetOptions::default() };
        let fixture = Fixture::start(&run.dir, options).await?;
        fs::write(fixture.dir().join("policy.toml"), POLICY)?;

        let services = (0..size.services).map(|number| format!("service-{number}").parse());
        let shared = Shared {
            cluster: Cluster {
                id: fixture.fleet.status().await?.cluster,
                voters: fixture.fleet.agents.iter().map(|agent| agent.address).collect(),
            },
            services: services.collect::<Result<_, _>>()?,
            status_interval: Duration::from_secs(interval_s.into()),
            phase_ms: 0.into(),
            stages: true.into(),
            counters: Counters::default(),
        };
        Ok(Self { tasks: JoinSet::new(), hosts: Vec::new(), shared: shared.into(), fixture })
    }

    fn add_host(&mut self, running: Option<Release>) {
        let task = self.tasks.spawn(host::run(self.hosts.len(), self.shared.clone(), running));
        self.hosts.push(task);
    }

    async fn grow(&mut self, size: Size) -> Result<()> {
        let began = Instant::now();
        let completed = self.status().await?.services.remove(0).completed;
        let running = completed.map(Release::try_from).transpose()?;
        while self.hosts.len() < size.hosts {
            for _ in 0..BATCH.min(size.hosts - self.hosts.len()) {
                self.add_host(running.clone());
            }
            self.wait_until("the new hosts serve", async |case| {
                case.shared.counters.joined.load(Relaxed) == case.hosts.len()
            })
            .await?;
        }
        eprintln!("    all hosts serve after {:.0?}", began.elapsed());
        Ok(())
    }

    /// Pushes releases that no host stages. Each stores a row for every host, as a completed one
    /// does, in a fraction of the time.
    async fn fill_history(&mut self, rollouts: usize) -> Result<()> {
        let began = Instant::now();
        let services: Vec<_> = self.shared.services.iter().map(ToString::to_string).collect();
        let mut client = self.fixture.client(0).await?;
        self.shared.stages.store(false, Relaxed);
        for number in 0..rollouts {
            let request = v1::PushRequest {
                service: services[0].clone(),
                also: services[1..].to_vec(),
                source: self.fixture.write(&recipe(&format!("superseded-{number}")))?,
                by: Some(v1::Operator { name: "bench".into(), ..Default::default() }),
                ..Default::default()
            };
            client.push(request).await.context("fill the history")?;
        }

        while self.status().await?.services[0].active.is_some() {
            self.command(&["abort", "--service", &services[0], "--reason", "benchmark"]).await?;
        }
        eprintln!("    the history is full after {:.0?}", began.elapsed());
        Ok(())
    }

    async fn update(&self, result: &mut Measurement) -> Result<()> {
        let slowest_ms = &self.shared.counters.slowest_report_ms;
        slowest_ms.store(0, Relaxed);
        self.shared.stages.store(true, Relaxed);
        self.shared.phase_ms.store(PHASE_MS, Relaxed);

        let before = self.voter_cpu()?;
        result.update = self.deploy("update").await?;
        result.update_cpu = self.voter_cpu()? - before;
        result.slowest_report = Duration::from_millis(slowest_ms.load(Relaxed));
        eprintln!(
            "    updated in {:.0?}, with {:.1?} of the voters",
            result.update, result.update_cpu
        );
        Ok(())
    }

    /// Runs the commands whose responses grow with the fleet.
    async fn inspect(&self, result: &mut Measurement) -> Result<()> {
        for pid in self.voter_pids() {
            result.voter_mb = result.voter_mb.max(idle::memory(pid)?.0);
        }

        result.status = self.command(&["status"]).await?;
        self.command(&["status", "--output", "json"]).await?;
        self.command(&["hosts", "list"]).await?;
        self.command(&["history", self.shared.services[0].as_str(), "--limit", "50"]).await?;
        self.command(&["events"]).await?;
        self.command(&["push", &self.release("preview")?, "--no-upload", "--dry-run"]).await?;
        self.command(&["cluster", "backup", "--to", "backup"]).await?;
        result.state_mb = fs::metadata(self.fixture.dir().join("backup"))?.len() as f64 / 1e6;
        Ok(())
    }

    /// Call this during a rollout. Returns the time until a new leader commits reports.
    async fn kill_leader(&mut self) -> Result<Duration> {
        let leader = self.status().await?.leader;
        let leader = leader.and_then(|it| self.fixture.fleet.index_of(&it)).context("no leader")?;
        let elections = self.elections()?;

        let began = Instant::now();
        self.fixture.fleet.kill(leader)?;
        self.wait_until("a voter leads", async |case| {
            case.elections().is_ok_and(|count| count > elections)
        })
        .await?;
        let reports = self.shared.counters.reports.load(Relaxed);
        self.wait_until("reports resume", async |case| {
            case.shared.counters.reports.load(Relaxed) > reports
        })
        .await?;
        let took = began.elapsed();

        self.fixture.fleet.start(leader)?;
        Ok(took)
    }

    /// Returns the time until the log has every silenced host as unavailable.
    async fn silence_a_third(&mut self) -> Result<Duration> {
        let began = Instant::now();
        self.hosts.iter().step_by(3).for_each(AbortHandle::abort);
        self.wait_until("the silent hosts are recorded", async |case| {
            sleep(Duration::from_secs(1)).await;
            case.status().await.is_ok_and(|status| {
                let mut silenced = status.services[0].hosts.iter().step_by(3);
                silenced
                    .all(|it| it.silent_ms.is_some() && it.availability() != v1::Availability::In)
            })
        })
        .await?;
        let took = began.elapsed();

        self.command(&["status"]).await?;
        Ok(took)
    }

    /// Writes a release that defines all services.
    fn release(&self, name: &str) -> Result<String> {
        let root = self.fixture.write(&recipe(name))?;
        let mut manifest = "version = 1\n".to_owned();
        for service in &self.shared.services {
            manifest += &format!("[service.{service}]\ncommand = [\"bin/serve\", \"{service}\"]\n");
        }
        fs::write(format!("{root}/deployinator.toml"), manifest)?;
        Ok(root)
    }

    async fn deploy(&self, name: &str) -> Result<Duration> {
        let release = self.release(name)?;
        self.command(&["push", &release, "--no-upload", "--policy", "policy.toml", "--wait"]).await
    }

    /// Runs the command line, which must succeed, and returns its time.
    async fn command(&self, arguments: &[&str]) -> Result<Duration> {
        let mut command = Command::from(self.fixture.fleet.cli());
        command.args(arguments).current_dir(self.fixture.dir());
        command.stdin(Stdio::null()).kill_on_drop(true);

        let name = arguments[0];
        let began = Instant::now();
        let output = timeout(STEP_TIMEOUT, command.output()).await;
        let output = output.with_context(|| format!("`{name}` took over {STEP_TIMEOUT:?}"))??;
        let errors = String::from_utf8_lossy(&output.stderr);
        let error = errors.rfind("error").map_or("", |at| errors[at..].trim());
        ensure!(output.status.success(), "`{name}` ended with {} {error}", output.status);
        Ok(began.elapsed())
    }

    /// The status of the first service.
    async fn status(&self) -> Result<v1::StatusResponse> {
        let service = Some(self.shared.services[0].to_string());
        let request = v1::StatusRequest { service, brief: true };
        let mut status = self.fixture.client(0).await?.status(request).await?.into_inner();
        ensure!(!status.stale, "the status is stale: {}", status.stale_reason);
        status.ungroup();
        Ok(status)
    }

    async fn wait_until(&mut self, what: &str, holds: impl AsyncFn(&Self) -> bool) -> Result<()> {
        let began = Instant::now();
        while !holds(self).await {
            if let Some(Ok(ended)) = self.tasks.try_join_next() {
                ended?;
            }
            ensure!(began.elapsed() < STEP_TIMEOUT, "waited {STEP_TIMEOUT:?} until {what}");
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    fn voter_pids(&self) -> impl Iterator<Item = u32> {
        self.fixture.fleet.agents.iter().filter_map(|agent| agent.pid())
    }

    fn voter_cpu(&self) -> Result<Duration> {
        self.voter_pids().map(idle::cpu_time).sum()
    }

    fn elections(&self) -> Result<usize> {
        let mut count = 0;
        for agent in &self.fixture.fleet.agents {
            count += fs::read_to_string(&agent.log)?.matches("this agent leads").count();
        }
        Ok(count)
    }
}

fn recipe(name: &str) -> Recipe {
    Recipe { migrates: false, ..Recipe::good(name) }
}

impl FromStr for Size {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let count = |text: &str| text.parse().ok().filter(|count| *count > 0);
        let size = text.split_once('x').and_then(|(hosts, services)| {
            Some(Self { hosts: count(hosts)?, services: count(services)? })
        });
        size.with_context(|| format!("--fleets: {text} is not HOSTSxSERVICES, such as 1000x10"))
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.services == 1 { "service" } else { "services" };
        write!(f, "{} hosts and {} {noun}", self.hosts, self.services)
    }
}
