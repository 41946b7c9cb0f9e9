//! `cargo lab`: tests fleets of isolated hosts, with real Nix and a fake AWS.
//!
//! Each scenario is a test of the binary `lab`, and runs in its own network, PID and mount
//! namespaces. No process outlives it, and no traffic leaves it.

mod cgroups;
mod debian;
pub(crate) mod debian_testing;
mod frameworks;
mod pinned;

use std::{
    num::NonZeroUsize,
    process::{Command, ExitCode},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::{cgroups::Cgroups, pinned::PinnedPrograms};
use crate::{
    build,
    metadata::Metadata,
    proxies, released, setup,
    shell::Shell,
    terraform,
    testing::{
        self, Attempt, Runner, Suite, Test,
        programs::{self, Program},
    },
    verify::{Run, StepResult, Tier, seconds},
};

/// Scenarios whose hosts boot from userdata rendered by Terraform.
const USERDATA: &str = "userdata::";
/// The scenario that needs Terraform's provider and Elixir.
const NIXOS_EXAMPLE: &str = "nixos_example::";
/// Scenarios that need the programs of the last release.
const LIFECYCLE: &str = "lifecycle::";
/// Scenarios that need Caddy.
const WITH_CADDY: [&str; 8] = [
    "https::",
    LIFECYCLE,
    TUTORIAL,
    "images::",
    "cloud_hosts::",
    "small_fleets::",
    FRAMEWORKS,
    BENCHMARK,
];
/// Scenarios that deploy the projects of real frameworks.
const FRAMEWORKS: &str = "frameworks::";
/// Scenarios that only measure pushes of those projects. They run only if `--only` selects them.
const BENCHMARK: &str = "push_times::";
/// The scenario whose hosts boot from [`CLOUD_IMAGE`].
const TUTORIAL: &str = "tutorial::";
/// The variable that names the root file system of those hosts. It is a Debian 13 by default.
const CLOUD_IMAGE: &str = "LAB_CLOUD_IMAGE";
/// The time limit of a scenario; four times that with `--full`.
const TIME_LIMIT: Duration = Duration::from_secs(30 * 60);
/// The default concurrency. Scenarios mostly wait, so two cores can run three.
const JOBS: NonZeroUsize = NonZeroUsize::new(3).unwrap();
/// The prefix of output lines with measurements.
const FIGURES: &str = "figures: ";
/// Gives a scenario its own namespaces.
const UNSHARE: [&str; 11] = [
    "unshare",
    "--net",
    "--mount",
    "--propagation",
    "private",
    "--ipc",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
    "--",
];

/// The scenarios of one step of `cargo verify`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Area {
    Setup,
    Frameworks,
    System,
    /// Only these scenarios need the build with AWS.
    Aws,
    /// No step runs these.
    Benchmark,
}

impl Area {
    fn of(scenario: &Test) -> Self {
        if scenario.name.contains(FRAMEWORKS) {
            Self::Frameworks
        } else if scenario.name.contains(BENCHMARK) {
            Self::Benchmark
        } else if needs_caddy(scenario) || scenario.name.contains("::setup::") {
            Self::Setup
        } else if scenario.name.contains("::system::") {
            Self::System
        } else {
            Self::Aws
        }
    }
}

fn needs_caddy(scenario: &Test) -> bool {
    WITH_CADDY.iter().any(|part| scenario.name.contains(part))
}

fn needs_terraform(scenario: &Test) -> bool {
    scenario.name.contains(USERDATA) || scenario.name.contains(NIXOS_EXAMPLE)
}

/// The options of `cargo lab`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run only the scenarios with this in their name; can be given more than once.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// List the scenarios and run none.
    #[arg(long)]
    list: bool,
    /// Repeat the scenarios N times.
    #[arg(long, value_name = "N", default_value_t = 1)]
    times: u32,
    /// Run N scenarios at the same time; each has a network of its own.
    #[arg(long, value_name = "N", default_value_t = JOBS)]
    jobs: NonZeroUsize,
    /// Make faults of AWS last for a minute instead of 5 s.
    #[arg(long)]
    full: bool,
    /// Use release builds, for measurements; they take another ten minutes to build.
    #[arg(long)]
    optimised: bool,
    /// Show the output of the build.
    #[arg(long, short)]
    pub(crate) verbose: bool,
}

/// Runs the selected scenarios, and prints their results and figures.
pub(crate) fn lab(shell: &Shell, options: &Options) -> Result<ExitCode> {
    if !options.list {
        prepare()?;
    }
    eprintln!("lab: building; the first time takes minutes");
    let profile = if options.optimised { "release" } else { "dev" };
    let programs = build_scenarios(shell, profile)?;
    let mut scenarios = programs::list(&programs);
    scenarios.retain(|scenario| {
        if options.only.is_empty() {
            options.list || Area::of(scenario) != Area::Benchmark
        } else {
            options.only.iter().any(|part| scenario.name.contains(part))
        }
    });
    ensure!(!scenarios.is_empty(), "no scenario has {} in its name", options.only.join(" or "));
    if options.list {
        scenarios.iter().for_each(|scenario| println!("{}", scenario.name));
        return Ok(ExitCode::SUCCESS);
    }
    build_programs(shell, profile, &scenarios)?;
    let mut runner = Runner { jobs: options.jobs.get(), ..runner(&Run::WHOLE) };
    if options.full {
        runner.time_limit *= 4;
        runner.environment.push(("LAB_FULL", "1".into()));
    }
    let scenarios: Vec<Test> = (0..options.times).flat_map(|_| scenarios.iter().copied()).collect();
    Ok(run_scenarios(shell, runner, &scenarios)?.print())
}

/// Checks for root, and ensures that the lab's tools are installed.
pub(crate) fn prepare() -> Result<()> {
    ensure!(is_root(), "the lab creates network namespaces: run this as root");
    setup::ensure("lab")
}

/// Runs the scenarios of one area once.
pub(crate) fn check(shell: &Shell, run: &Run, area: Area) -> Result<StepResult> {
    let programs = build_scenarios(shell, "dev")?;
    let problems = testing::unbuilt_tests(shell.root(), Suite::Lab, &programs, &Tier::All)?;
    if !problems.is_empty() {
        return Ok(StepResult::from_problems(problems));
    }
    let mut scenarios = programs::list(&programs);
    scenarios.retain(|scenario| Area::of(scenario) == area);
    println!();
    build_programs(shell, "dev", &scenarios)?;
    run_scenarios(shell, runner(run), &scenarios)
}

/// Scenarios are not retried. A scenario that times out has not yet checked its requests and
/// migrations, so a retry could hide a real failure.
fn runner(run: &Run) -> Runner {
    Runner {
        jobs: JOBS.get(),
        time_limit: TIME_LIMIT,
        wrapper: &UNSHARE,
        environment: vec![("LAB_CGROUPS", Cgroups::name().into())],
        retries: false,
        progress: print_result,
        ..Runner::new(run)
    }
}

fn run_scenarios(shell: &Shell, mut runner: Runner, scenarios: &[Test]) -> Result<StepResult> {
    let first = scenarios.first().context("the lab has no scenario for this step")?;
    let pinned = PinnedPrograms::of(first.program)?;
    let mut scenarios: Vec<Test> = scenarios
        .iter()
        .map(|scenario| Test { program: &pinned.lab, name: scenario.name })
        .collect();
    // Start the scenarios with Terraform or Caddy first. They take longest, and would otherwise run
    // alone at the end.
    scenarios.sort_by_key(|scenario| !(needs_terraform(scenario) || needs_caddy(scenario)));
    if scenarios.iter().any(|scenario| scenario.name.contains(LIFECYCLE)) {
        released::build(shell, released::LAST)?;
    }
    if scenarios.iter().any(needs_caddy) {
        let packages = Metadata::of_workspace(shell)?.target_directory.join("lab-packages");
        for package in ["caddy", "runc"] {
            let mut files = packages.read_dir().into_iter().flatten().flatten();
            if !files.any(|file| file.file_name().to_string_lossy().starts_with(package)) {
                setup::download(package, &packages)?;
            }
        }
        runner.environment.push(("LAB_PACKAGES", packages.into()));
        runner.environment.push(("LAB_PATH_WITH_CADDY", proxies::path_with_caddy(shell)?));
    }
    let has_image = runner.environment.iter().any(|(name, _)| *name == CLOUD_IMAGE);
    if !has_image && scenarios.iter().any(|scenario| scenario.name.contains(TUTORIAL)) {
        let root = Metadata::of_workspace(shell)?.target_directory.join("lab-debian-13");
        debian::ensure_root(shell, &root, &[])?;
        runner.environment.push((CLOUD_IMAGE, root.into()));
    }
    let needs_frameworks =
        |scenario| matches!(Area::of(scenario), Area::Frameworks | Area::Benchmark);
    if scenarios.iter().any(needs_frameworks) {
        let tools = frameworks::prepare(shell, &Metadata::of_workspace(shell)?.target_directory)?;
        runner.environment.push(("LAB_FRAMEWORKS", tools.into()));
    }
    if scenarios.iter().any(needs_terraform) {
        runner.environment.push(("PATH", terraform::path(shell)?));
    }
    if scenarios.iter().any(|scenario| scenario.name.contains(NIXOS_EXAMPLE)) {
        setup::ensure("nix")?;
        // `terraform::path` has written this file, which names the folder with the provider.
        let settings =
            Metadata::of_workspace(shell)?.target_directory.join("terraform/terraform.tfrc");
        runner.environment.push(("TF_CLI_CONFIG_FILE", settings.into()));
    }
    let _cgroups = Cgroups;
    runner.run(shell, scenarios)
}

fn print_result(attempt: &Attempt) {
    let verdict = if attempt.passed { "ok" } else { "FAILED" };
    let figures = attempt.output.lines().filter_map(|line| line.strip_prefix(FIGURES));
    let figures: String = figures.map(|line| format!("\n    {line}")).collect();
    println!("{} … {verdict} ({}){figures}", attempt.test.name, seconds(attempt.took));
}

fn build_scenarios(shell: &Shell, profile: &str) -> Result<Vec<Program>> {
    programs::build(
        shell,
        shell.cargo([
            "build",
            "--locked",
            "--workspace",
            "--bins",
            "--test",
            "lab",
            "--profile",
            profile,
        ]),
    )
}

/// Builds the programs that these scenarios start, with AWS only if one of them needs it.
fn build_programs(shell: &Shell, profile: &str, scenarios: &[Test]) -> Result<()> {
    let mut command =
        shell.cargo(["build", "--locked", "--workspace", "--bins", "--profile", profile]);
    if scenarios.iter().any(|scenario| Area::of(scenario) == Area::Aws) {
        eprintln!("lab: building with AWS; the first time takes ten minutes and 9 GB of memory");
        command.args(["--features", build::WITH_AWS]);
    }
    programs::build(shell, command).map(drop)
}

/// Whether this runs as root.
pub(crate) fn is_root() -> bool {
    let output = Command::new("id").arg("-u").output();
    output.is_ok_and(|output| output.stdout.trim_ascii() == b"0")
}
