//! `cargo verify`: every check in order, one line each. What failed shows its output, what passed does not.

mod changes;
mod report;
mod steps;
mod tier;

use std::{
    io::{self, Write},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use clap::Args;

use self::steps::{STEPS, Step};
pub(crate) use self::{
    changes::Changes,
    report::{Problem, StepResult},
    tier::{LAB_SHARES, SLOW_TEST_SHARES, Share, Tier},
};
use crate::shell::Shell;

/// Which steps are run, and how.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Check only formatting, lints and the tests of the crates that have changed.
    #[arg(long, group = "tier")]
    quick: bool,
    /// With --quick: the commit to compare with.
    #[arg(long, value_name = "COMMIT", default_value = "HEAD", requires = "quick")]
    since: String,
    /// Check as CI does: add one share of the slow steps, chosen by the commit. Installs what they need.
    #[arg(long, group = "tier")]
    landing: bool,
    /// With --landing: run this share instead of the commit's.
    #[arg(long, value_name = "N", requires = "landing")]
    share: Option<Share>,
    /// Check everything. Needs root, and installs Nix, Python packages and other tools.
    #[arg(long, group = "tier")]
    all: bool,
    /// Run only this step; can be given more than once.
    #[arg(long, value_name = "STEP")]
    only: Vec<String>,
    /// List the steps and run none.
    #[arg(long)]
    list: bool,
    /// Go on after a test or a step that failed.
    #[arg(long)]
    keep_going: bool,
    /// Show the output of commands while they run, and the time of each test.
    #[arg(long, short)]
    pub(crate) verbose: bool,
}

/// The run that a step is part of.
pub(crate) struct Run {
    pub(crate) tier: Tier,
    pub(crate) keep_going: bool,
}

/// Runs the steps asked for and says how each went.
pub(crate) fn verify(shell: &Shell, options: &Options) -> Result<ExitCode> {
    if options.list {
        STEPS.iter().for_each(|step| println!("{:<14}{:<13}{}", step.name, step.when.label(), step.about));
        return Ok(ExitCode::SUCCESS);
    }
    let run = Run { tier: tier(shell, options)?, keep_going: options.keep_going };
    let steps = select(&options.only, &run.tier)?;
    for step in &steps {
        step.prepare(shell, &run.tier).with_context(|| format!("prepare the step {}", step.name))?;
    }
    let started = Instant::now();
    let (mut ran, mut failed) = (Vec::new(), Vec::new());
    for step in steps {
        ran.push(step.name);
        if !run_step(shell, step, &run)? {
            failed.push(step.name);
            if !run.keep_going {
                break;
            }
        }
    }
    let left_out: Vec<&str> = STEPS.iter().map(|step| step.name).filter(|name| !ran.contains(name)).collect();
    if !left_out.is_empty() {
        println!("steps left out: {}", left_out.join(", "));
    }
    let total = seconds(started.elapsed());
    if failed.is_empty() {
        println!("verify: ok, {} steps in {total}", ran.len());
        return Ok(ExitCode::SUCCESS);
    }
    println!("verify: FAILED in {}, {total}", failed.join(", "));
    Ok(ExitCode::FAILURE)
}

fn tier(shell: &Shell, options: &Options) -> Result<Tier> {
    if options.quick {
        let changes = Changes::since(shell, &options.since)?;
        let names = changes.packages().collect::<Vec<_>>().join(", ");
        println!(
            "crates changed since {}: {}",
            options.since,
            if names.is_empty() { "none" } else { &names }
        );
        return Ok(Tier::Quick(changes));
    }
    if options.landing {
        let share = options.share.map_or_else(|| Share::of_head(shell), Ok)?;
        println!("landing: {share}");
        return Ok(Tier::Landing(share));
    }
    Ok(if options.all { Tier::All } else { Tier::Default })
}

fn select(only: &[String], tier: &Tier) -> Result<Vec<&'static Step>> {
    if let Some(name) = only.iter().find(|name| !STEPS.iter().any(|step| step.name == *name)) {
        bail!("no step named {name:?}; there are {}", STEPS.map(|step| step.name).join(", "));
    }
    let is_selected = |step: &&Step| match only.is_empty() {
        true => step.is_in(tier),
        false => only.iter().any(|name| name == step.name),
    };
    Ok(STEPS.iter().filter(is_selected).collect())
}

fn run_step(shell: &Shell, step: &Step, run: &Run) -> Result<bool> {
    print!("{} … ", step.name);
    if shell.verbose() {
        println!();
    }
    io::stdout().flush()?;
    let started = Instant::now();
    let verdict = (step.run)(shell, run);
    let (whole, compiled) = (started.elapsed(), shell.take_compiled());
    let took = match compiled.is_zero() {
        true => seconds(whole),
        false => format!("{}, {} of it compiling", seconds(whole), seconds(compiled)),
    };
    if shell.verbose() {
        print!("{} … ", step.name);
    }
    match verdict {
        Ok(StepResult::Passed { notes }) => {
            println!("ok ({took})");
            notes.iter().for_each(|note| println!("{note}"));
            Ok(true)
        }
        Ok(StepResult::Failed { report }) => {
            println!("FAILED ({took})");
            println!("{}", report.trim_end());
            Ok(false)
        }
        Err(error) => {
            println!("FAILED ({took})");
            println!("{error:#}");
            Ok(false)
        }
    }
}

pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(only: &[&str], tier: &Tier) -> Vec<&'static str> {
        let only: Vec<_> = only.iter().map(|&name| name.to_owned()).collect();
        select(&only, tier).unwrap().iter().map(|step| step.name).collect()
    }

    #[test]
    fn named_steps_run_in_their_own_order_whatever_their_tier() {
        assert_eq!(names(&["survivors", "lab", "fmt"], &Tier::Default), ["fmt", "lab", "survivors"]);
    }

    #[test]
    fn every_landing_has_the_default_steps_and_the_shares_together_have_all() {
        let default = names(&[], &Tier::Default);
        assert_eq!(
            default,
            ["fmt", "layers", "house", "dependencies", "features", "build", "replay", "sim", "test"]
        );
        let landings: Vec<_> = Share::all().map(|share| names(&[], &Tier::Landing(share))).collect();
        assert!(landings.iter().all(|steps| default.iter().all(|step| steps.contains(step))), "{landings:?}");
        let together: BTreeSet<_> = landings.into_iter().flatten().collect();
        assert_eq!(together, names(&[], &Tier::All).into_iter().collect());
    }

    #[test]
    fn an_unknown_step_is_refused_with_the_known_ones() {
        let error = select(&["tests".to_owned()], &Tier::Default).err().expect("it was found").to_string();
        assert!(error.contains("\"tests\"") && error.contains("replay, sim, test"), "{error}");
    }
}
