//! `cargo xtask bench`: measures the cost of rollouts, relative to the service's own time and to
//! baselines.
//!
//! Guarantees: every figure and its baseline are measured in the same run on this machine. Speed
//! varies between machines, and over time on a shared one, so figures are ratios where possible.
//! The service's own time comes from the service and the balancer, because an agent's events
//! include the agent's delays.
//!
//! Out of scope: instrumenting the agent, which would ship counters that only benchmarks need. The
//! benchmarks use the agent's API, logs, signals and process statistics instead.

mod agentlog;
mod archive;
mod beside;
mod caddy;
mod deploy;
mod fixture;
mod handoff;
mod idle;
mod joint;
mod leader;
mod origin;
mod overhead;
mod peers;
mod push;
mod report;
mod responder;
mod scale;
mod spread;
mod stand_ins;
mod stats;
mod tls;
mod traffic;

use std::{path::PathBuf, process::ExitCode, time::Instant};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use demo::run;
use report::{Machine, Report, Section};
use serde::Serialize;

/// Exit code of a run in which something could not be measured.
const EXIT_FAILED: u8 = 1;
/// The page that `--write` writes to, as seen from the root of the repository.
const PAGE: &str = "docs/benchmarks.md";

/// Measures what a rollout costs. Progress goes to stderr, the result to stdout.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask bench", args_conflicts_with_subcommands = true)]
struct Arguments {
    /// Measure only this; can be given more than once.
    #[arg(long, value_name = "PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Use small fleets and few samples, as a smoke test. The figures are not meaningful.
    #[arg(long)]
    quick: bool,
    /// How many agents `scale` starts; each takes about 5 MB.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u16).range(10..=1200))]
    agents: u16,
    /// The fleets of `stand-ins`, each as HOSTSxSERVICES.
    #[arg(
        long,
        value_name = "SIZES",
        value_delimiter = ',',
        default_value = "250x1,1000x1,2000x1,250x10,1000x10"
    )]
    fleets: Vec<String>,
    /// The agents' `timers.sighting` in `scale` and `stand-ins`. A host is silent after five
    /// intervals. Raise it if idle agents saturate the machine.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=60))]
    sighting: u16,
    /// The size of the folder that `data` saves and restores. It needs three times as much disk.
    #[arg(long, value_name = "MB", default_value_t = 5000)]
    data_mb: usize,
    /// Write the result as JSON to this file as well.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the result into docs/benchmarks.md, relative to the working directory. Needs a clean
    /// commit.
    #[arg(long)]
    write: bool,
    /// Parent of the state directories. Choose one on the disk to measure.
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// The folder of the Deployinator programs that `deploy` measures [default: this build's].
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    #[command(subcommand)]
    role: Option<Role>,
}

/// Helper processes that the benchmarks start.
#[derive(Debug, clap::Subcommand)]
enum Role {
    /// A web server, as a process that can run in another network namespace.
    #[command(hide = true)]
    Origin(origin::Options),
    /// One tool's rounds of `deploy`, inside their namespaces.
    #[command(hide = true)]
    Rounds(deploy::rounds::Options),
}

/// The available benchmarks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    /// Updates, rollbacks and crashing releases, compared with Nomad. Needs root.
    Deploy,
    /// An update and a rollback behind Caddy, compared with a script with Kamal's method.
    Caddy,
    /// A whole rollout, compared with the service's own time.
    Overhead,
    /// From a slot's release on one host to its grant on the next.
    Handoff,
    /// From the push to the first host that drains.
    Push,
    /// The pause when the leader is killed, and when it is stopped.
    Leader,
    /// Memory and CPU use of an idle fleet, and the size of the programs.
    Idle,
    /// Memory and processor time of a check responder, compared with a keeper.
    Responder,
    /// Bytes and messages between agents.
    Traffic,
    /// A release that is fetched as an archive, compared with `curl | tar`.
    Archive,
    /// A rollout with TLS, compared with one without.
    Tls,
    /// The agent's processor time for a joint push of many services, and of two.
    Joint,
    /// Rollouts with a second port and without: one host under load, and long drains.
    Beside,
    /// The same rollouts by Deployinator, by a shell script and by Ansible.
    Peers,
    /// A thousand agents on this machine.
    Scale,
    /// Five voters with thousands of stand-in hosts.
    StandIns,
    /// Uploads and transfers between hosts, compared with one origin and with rsync. Needs root.
    Spread,
    /// Releases of many files, whole and after a small change, compared with rsync. Needs root.
    Files,
    /// A container image, compared with a registry, skopeo and umoci. Needs root.
    Image,
    /// Saving and restoring a persistent folder, compared with `tar` over SSH.
    Data,
    /// How long a save over a slow link stops its service. Needs root.
    SaveStop,
}

impl Part {
    const ALL: [Self; 21] = [
        Self::Deploy,
        Self::Caddy,
        Self::Overhead,
        Self::Handoff,
        Self::Push,
        Self::Leader,
        Self::Idle,
        Self::Responder,
        Self::Traffic,
        Self::Archive,
        Self::Tls,
        Self::Joint,
        Self::Beside,
        Self::Peers,
        Self::Scale,
        Self::StandIns,
        Self::Spread,
        Self::Files,
        Self::Image,
        Self::Data,
        Self::SaveStop,
    ];

    fn title(self) -> &'static str {
        match self {
            Self::Deploy => "Compared with Nomad",
            Self::Caddy => "An update and a rollback",
            Self::Overhead => "Overhead of a rollout",
            Self::Handoff => "Handoff of a slot",
            Self::Push => "Push to first host draining",
            Self::Leader => "Loss of the leader",
            Self::Idle => "Idle footprint",
            Self::Responder => "The check responder",
            Self::Traffic => "Traffic between agents",
            Self::Archive => "Fetching an archive",
            Self::Tls => "TLS overhead",
            Self::Joint => "Joint pushes",
            Self::Beside => "Blue-green updates",
            Self::Peers => "Compared with a script and Ansible",
            Self::Scale => "Many agents",
            Self::StandIns => "Thousands of stand-in hosts",
            Self::Spread => "Uploads and transfers between hosts",
            Self::Files => "Releases of many files",
            Self::Image => "Container images",
            Self::Data => "Saving and restoring data",
            Self::SaveStop => "The stop during a save",
        }
    }
}

/// The settings for one benchmark.
struct Run {
    part: Part,
    quick: bool,
    agents: usize,
    fleets: Vec<String>,
    sighting_s: u16,
    data_mb: usize,
    programs: Option<PathBuf>,
    dir: PathBuf,
}

impl Run {
    /// Chooses the size for a quick run or a full one.
    fn size(&self, quick: usize, full: usize) -> usize {
        if self.quick { quick } else { full }
    }

    /// An empty report section.
    fn section(&self) -> Section {
        Section {
            part: self.part,
            figures: Vec::new(),
            tables: Vec::new(),
            notes: Vec::new(),
            load: [report::load(); 2],
            took_s: 0.0,
        }
    }

    async fn measure(&self) -> Result<Section> {
        let began = Instant::now();
        let mut section = match self.part {
            Part::Deploy => deploy::measure(self).await,
            Part::Caddy => caddy::measure(self).await,
            Part::Overhead => overhead::measure(self).await,
            Part::Handoff => handoff::measure(self).await,
            Part::Push => push::measure(self).await,
            Part::Leader => leader::measure(self).await,
            Part::Idle => idle::measure(self).await,
            Part::Responder => responder::measure(self).await,
            Part::Traffic => traffic::measure(self).await,
            Part::Archive => archive::measure(self).await,
            Part::Tls => tls::measure(self).await,
            Part::Joint => joint::measure(self).await,
            Part::Beside => beside::measure(self).await,
            Part::Peers => peers::measure(self).await,
            Part::Scale => scale::measure(self).await,
            Part::StandIns => stand_ins::measure(self).await,
            Part::Spread => spread::measure(self).await,
            Part::Files => spread::files::measure(self).await,
            Part::Image => spread::image::measure(self).await,
            Part::Data => spread::data::measure(self).await,
            Part::SaveStop => spread::save_stop::measure(self).await,
        }?;
        section.load[1] = report::load();
        section.took_s = began.elapsed().as_secs_f64();
        Ok(section)
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match &arguments.role {
        Some(Role::Origin(options)) => origin::run(options),
        Some(Role::Rounds(options)) => {
            run::with_cleanup("bench", EXIT_FAILED, deploy::rounds::run(options))
        }
        None => {
            run::with_cleanup("bench", EXIT_FAILED, async { bench(arguments).await.map(|()| 0) })
        }
    }
}

async fn bench(arguments: Arguments) -> Result<()> {
    let command = std::env::args()
        .skip(1)
        .fold("cargo xtask bench".to_owned(), |line, argument| format!("{line} {argument}"));
    let machine = Machine::detect(&arguments.dir);
    let mut report = Report { command, version: report::version(), machine, sections: Vec::new() };
    if arguments.write {
        ensure!(!arguments.quick, "the results of --quick cannot be written to {PAGE}");
        ensure!(
            !report.version.contains("-dirty"),
            "--write needs a clean commit, so that the figures can be reproduced: commit your changes first"
        );
    }
    let is_selected = |part: &Part| arguments.only.is_empty() || arguments.only.contains(part);
    let mut failed = Vec::new();
    for part in Part::ALL.into_iter().filter(is_selected) {
        let title = part.title();
        eprintln!("{title}:");
        let run = Run {
            part,
            quick: arguments.quick,
            agents: arguments.agents.into(),
            fleets: arguments.fleets.clone(),
            sighting_s: arguments.sighting,
            data_mb: arguments.data_mb,
            programs: arguments.programs.clone(),
            dir: arguments.dir.clone(),
        };
        match run.measure().await {
            Ok(section) => {
                for figure in &section.figures {
                    eprintln!("  {}: {}", figure.what, figure.value);
                }
                report.sections.push(section);
            }
            // Continue with the other parts, because a run takes minutes.
            Err(error) => {
                eprintln!("  not measured: {error:#}");
                failed.push(title);
            }
        }
    }
    println!("{}", report.page());
    if let Some(path) = &arguments.json {
        let text = serde_json::to_vec_pretty(&report).context("serialize the report")?;
        std::fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
    }
    if arguments.write {
        report.write(std::path::Path::new(PAGE))?;
        eprintln!("written to {PAGE}");
    }
    ensure!(failed.is_empty(), "not measured: {}", failed.join(", "));
    Ok(())
}
