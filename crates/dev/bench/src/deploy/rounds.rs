//! Runs the same releases and the same load against one tool, and prints the samples as JSON.

use std::{
    collections::BTreeMap,
    env, fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use demo::{
    load::{Load, LoadOptions},
    programs::Programs,
    reaper,
    releases::{self, Defect, Recipe},
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{HOSTS, agents::Agents, haproxy, nomad::Nomad};
use crate::spread::process::wait_until;

/// Lets a tool finish its cleanup before the next case.
const PAUSE: Duration = Duration::from_millis(1200);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    tool: ToolName,
    rounds: usize,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum ToolName {
    Nomad,
    Deployinator,
    NoFallback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Case {
    Update,
    Rollback,
    LateCrash,
    StartCrash,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) seconds: f64,
    pub(super) requests: u64,
    pub(super) failed: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Results {
    pub(super) tool: String,
    pub(super) samples: BTreeMap<Case, Vec<Sample>>,
}

/// A running cluster of one deployment tool.
pub(super) trait Tool {
    fn name(&self) -> &str;

    /// Deploys the release, and returns when the tool reports that it is live or was taken back.
    async fn deploy(&mut self, case: Case, release: &str) -> Result<()>;

    /// Waits for remaining work that is not timed.
    async fn wait_until_idle(&self) -> Result<()>;
}

pub(crate) async fn run(options: &Options) -> Result<u8> {
    let routes = fs::read_to_string("/proc/net/route")?;
    ensure!(
        routes.lines().count() <= 1 && !rustix::process::geteuid().is_root(),
        "this helper needs the namespaces of `--only deploy`"
    );

    let all = [Case::Update, Case::Rollback, Case::LateCrash, Case::StartCrash];
    let base = write_release("base", Case::Update)?;
    let rounds = options.rounds;
    let results = match options.tool {
        ToolName::Nomad => measure(Nomad::start(&base).await?, &base, &all, rounds).await?,
        ToolName::Deployinator => {
            measure(Agents::start(&base, true).await?, &base, &all, rounds).await?
        }
        ToolName::NoFallback => {
            measure(Agents::start(&base, false).await?, &base, &[Case::StartCrash], rounds).await?
        }
    };
    reaper::kill_using_dir(&env::current_dir()?);
    println!("{}", serde_json::to_string(&results)?);
    Ok(0)
}

async fn measure(
    mut tool: impl Tool,
    base: &str,
    cases: &[Case],
    rounds: usize,
) -> Result<Results> {
    wait_until_serving("base").await?;
    let mut results = Results { tool: tool.name().into(), samples: BTreeMap::new() };
    for round in 0..rounds {
        for &case in cases {
            let name = format!("{case:?}{round}");
            let release =
                if case == Case::Rollback { base.into() } else { write_release(&name, case)? };
            let load = Load::start(LoadOptions {
                short_workers: 2,
                long_workers: 0,
                upload_workers: 0,
                think_time: Duration::from_millis(100),
                ..LoadOptions::new(haproxy::SITE)
            });

            let began = Instant::now();
            tool.deploy(case, &release).await?;
            let seconds = began.elapsed().as_secs_f64();

            wait_until_serving(if case == Case::Update { &name } else { "base" }).await?;
            let totals = load.stop().await;
            ensure!(totals.requests > totals.failed, "no request succeeded: {totals:?}");
            tool.wait_until_idle().await?;

            eprintln!("  {}, {case:?}: {seconds:.2} s, {} failed", tool.name(), totals.failed);
            let sample = Sample { seconds, requests: totals.requests, failed: totals.failed };
            results.samples.entry(case).or_default().push(sample);
        }
    }
    Ok(results)
}

/// Writes a release that takes 0.2 s to start, and returns its path.
pub(super) fn write_release(name: &str, case: Case) -> Result<String> {
    let crash = if case == Case::LateCrash { "(sleep 2.2; kill -9 $$) &" } else { "" };
    let recipe = Recipe {
        start_ms: 200,
        migrates: false,
        bad: (case == Case::StartCrash).then_some(Defect::Exit),
        prelude: format!("export BENCH_RELEASE={name}\n{crash}"),
        ..Recipe::good(name)
    };
    let dir = env::current_dir()?.join("releases");
    let path = releases::write(&dir, &recipe, &Programs::find()?.service, &PathBuf::new())?;
    Ok(path.display().to_string())
}

/// Waits until all other processes have exited too, so that a rollback has to start its release.
async fn wait_until_serving(name: &str) -> Result<()> {
    wait_until(&format!("only {name} serves"), async || {
        Ok(running_releases() == [name; HOSTS] && haproxy::servers_up().await? == HOSTS)
    })
    .await?;
    sleep(PAUSE).await;
    Ok(())
}

/// The release of each of the application's processes.
fn running_releases() -> Vec<String> {
    let release_of = |pid: rustix::process::Pid| {
        let environment =
            fs::read_to_string(format!("/proc/{}/environ", pid.as_raw_nonzero())).ok()?;
        environment
            .split('\0')
            .find_map(|entry| entry.strip_prefix("BENCH_RELEASE="))
            .map(str::to_owned)
    };
    reaper::descendants().into_iter().filter_map(release_of).collect()
}
