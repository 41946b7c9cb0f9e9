//! `cargo verify`: runs the checks in order, and prints a line for each. Only a failed step shows
//! its output.

mod changes;
mod plan;
mod progress;
mod report;
mod snapshot;
mod steps;
mod tier;

use std::{
    io::{self, Write},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args};

pub(crate) use self::{
    changes::Changes,
    report::{Problem, StepResult},
    tier::Tier,
};
use self::{
    progress::Progress,
    steps::{STEPS, Step},
    tier::Share,
};
use crate::{aws, metadata::Metadata, shell::Shell};

/// Which steps are run, and how.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("by_changes").args(["quick", "landing"]))]
pub(crate) struct Options {
    /// Check only formatting, lints and the tests of the crates that have changed.
    #[arg(long, group = "tier")]
    quick: bool,
    /// Check as CI does after `test` and `sim`: add one share of the slow steps, and those of the
    /// changed files. Needs root, and installs tools.
    #[arg(long, group = "tier")]
    landing: bool,
    /// Check everything, in a copy of HEAD, and continue after failures. Needs root, and installs
    /// tools.
    #[arg(long, group = "tier")]
    all: bool,
    /// Repeat the steps and tests that the last --all failed or did not reach, in a copy of HEAD.
    #[arg(long, group = "tier")]
    failed: bool,
    /// Run only these steps, separated by commas.
    #[arg(long, value_name = "STEP", value_delimiter = ',', conflicts_with_all = ["all", "failed", "landing"])]
    only: Vec<String>,
    /// The commit to compare with [default: HEAD for --quick; for --landing, the last commit 4
    /// hours before HEAD].
    #[arg(long, value_name = "COMMIT", requires = "by_changes", conflicts_with_all = ["all", "failed"])]
    since: Option<String>,
    /// With --landing: run this share instead of the commit's.
    #[arg(long, value_name = "N", requires = "landing", conflicts_with_all = ["quick", "all", "failed"])]
    share: Option<Share>,
    /// With --landing: leave out a step for changed files if it would end later than this. The
    /// commit's share gets 25 minutes more.
    #[arg(long, value_name = "N", default_value_t = 45, requires = "landing", conflicts_with_all = ["quick", "all", "failed"], overrides_with = "minutes")]
    minutes: u32,
    /// List the steps and run none: all of them, or those of --quick, --landing, --all or
    /// --failed.
    #[arg(long)]
    list: bool,
    /// Continue after a failed test or step.
    #[arg(long)]
    keep_going: bool,
    /// Show the output of commands while they run, and the time of each test.
    #[arg(long, short)]
    pub(crate) verbose: bool,
    /// This checkout is the copy of --all or --failed.
    #[arg(long, hide = true)]
    in_place: bool,
}

/// The run that a step is part of.
pub(crate) struct Run<'r> {
    pub(crate) tier: &'r Tier,
    pub(crate) keep_going: bool,
    /// The ids of the tests to repeat. If empty, the step runs all its tests.
    pub(crate) repeat: &'r [String],
}

impl Run<'_> {
    /// For a command that runs one whole step.
    pub(crate) const WHOLE: Self = Self { tier: &Tier::Default, keep_going: true, repeat: &[] };
}

pub(crate) fn verify(shell: &Shell, options: &Options) -> Result<ExitCode> {
    if !options.in_place && (options.failed || (options.all && !options.list)) {
        return snapshot::run(shell, options.failed);
    }
    let tier = tier(shell, options)?;
    let mut steps =
        if options.only.is_empty() { plan::of_tier(&tier) } else { plan::by_name(&options.only)? };
    let progress_file = Metadata::of_workspace(shell)?.target_directory.join(progress::FILE);
    let mut progress = Progress::new(steps.iter().map(|step| step.name));
    if options.failed {
        progress = Progress::load(&progress_file)?;
        steps = plan::by_name(&progress.open.keys().cloned().collect::<Vec<_>>())?;
    }
    if options.list {
        let lists_all = matches!(tier, Tier::Default) && options.only.is_empty();
        list(&if lists_all { STEPS.iter().collect() } else { steps }, &tier);
        return Ok(ExitCode::SUCCESS);
    }

    let is_all = matches!(tier, Tier::All);
    if is_all {
        let is_new = progress.commits.insert(format!("{:.8}", shell.head()?));
        ensure!(
            !(is_new && steps.is_empty()),
            "the last run has no failures, but checked another commit: run `cargo verify --all`"
        );
        progress.save(&progress_file)?;
    }
    let time_limit = Duration::from_mins(options.minutes.into());
    if steps.iter().any(|step| step.needs_aws()) {
        aws::compile_ahead(shell);
    }

    let keep_going = options.keep_going || is_all;
    let started = Instant::now();
    let mut steps_run = Vec::new();
    let mut failed = Vec::new();
    for step in steps {
        if !plan::has_time(step, &tier, started.elapsed(), time_limit) {
            println!("warning: no time for {0}: run `cargo verify --only {0}`", step.name);
            continue;
        }
        let result = run_step(
            shell,
            step,
            &Run { tier: &tier, keep_going, repeat: &progress.open[step.name] },
        )?;
        steps_run.push(step.name);
        if is_all {
            progress.record(step.name, &result);
            progress.save(&progress_file)?;
        }
        if !result.passed() {
            failed.push(step.name);
            if !keep_going {
                break;
            }
        }
    }

    let left_out: Vec<&str> =
        STEPS.iter().map(|step| step.name).filter(|name| !steps_run.contains(name)).collect();
    if !options.failed && options.only.is_empty() {
        println!("steps left out: {}", left_out.join(", "));
    }
    if progress.commits.len() > 1 {
        let commits = Vec::from_iter(progress.commits).join(", ");
        println!(
            "note: this result combines the commits {commits}; `cargo verify --all` checks one"
        );
    }
    let total = seconds(started.elapsed());
    if failed.is_empty() {
        println!("verify: ok, {total}");
        return Ok(ExitCode::SUCCESS);
    }
    println!("verify: FAILED in {}, {total}", failed.join(", "));
    if is_all {
        println!("commit a fix, then repeat only the failures with `cargo verify --failed`");
    }
    Ok(ExitCode::FAILURE)
}

fn list(steps: &[&Step], tier: &Tier) {
    for step in steps {
        let label = if !matches!(tier, Tier::Landing(..)) || plan::is_required(step, tier) {
            step.when.label()
        } else {
            "if time".to_owned()
        };
        // Ignore a closed pipe, as with `| head`.
        let _ = writeln!(io::stdout(), "{:<14}{label:<11}{}", step.name, step.about);
    }
}

fn tier(shell: &Shell, options: &Options) -> Result<Tier> {
    if options.quick {
        shell.head().context("--quick needs a git clone")?;
        let since = options.since.as_deref().unwrap_or("HEAD");
        let changes = Changes::since(shell, since)?;
        let names = changes.packages().collect::<Vec<_>>().join(", ");
        println!(
            "crates changed since {since}: {}",
            if names.is_empty() { "none" } else { &names }
        );
        return Ok(Tier::Quick(changes));
    }
    if options.landing {
        let share = options.share.map_or_else(|| Share::of_head(shell), Ok)?;
        let since = options.since.clone().map_or_else(|| changes::landing_base(shell), Ok)?;
        println!("landing: {share}, and the changes since {since}");
        return Ok(Tier::Landing(share, Changes::since(shell, &since)?));
    }
    Ok(if options.all || options.failed { Tier::All } else { Tier::Default })
}

fn run_step(shell: &Shell, step: &Step, run: &Run) -> Result<StepResult> {
    let started = Instant::now();
    let prepared = step.prepare(shell, run.tier);
    print!("{} … ", step.name);
    if shell.verbose() {
        println!();
    }
    io::stdout().flush()?;
    let result = prepared.and_then(|()| (step.run)(shell, run));
    let result = result.unwrap_or_else(|error| StepResult::Failed { report: format!("{error:#}") });
    let mut took = seconds(started.elapsed());
    let compile_time = shell.take_compile_time();
    if !compile_time.is_zero() {
        took = format!("{took}, {} of it compiling", seconds(compile_time));
    }
    if shell.verbose() {
        print!("{} … ", step.name);
    }
    println!("{} ({took})", if result.passed() { "ok" } else { "FAILED" });
    result.print();
    Ok(result)
}

pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
