//! A deterministic simulator. It runs the shipped fleet machine, planner and host machines in
//! virtual time, and injects faults into a simulated log, balancer, store, keepers, clocks and
//! operators.
//!
//! A seed reproduces its run exactly. `invariants` checks each promise at every relevant event, and
//! the fleet must settle once the faults end. All decisions come from `model`. The async code in
//! `agent` that executes them is covered by the cluster tests instead.
//!
//! - `scenario` generates a run, `world` executes it, and `shrink` minimises a failure.
//! - `mix` chooses the features of a run.
//! - `forming` explores every order of events while a few hosts form a cluster.
//! - `system` is a separate world for system releases.
//! - `gates` adds gates and alarms to either world.
//! - `logs` records and replays the logs of released fleet levels.

mod clock;
mod coverage;
mod forming;
mod gates;
mod invariants;
mod logs;
mod mix;
mod random;
mod scenario;
mod shrink;
mod system;
#[cfg(test)]
mod tests;
mod world;

use std::{
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use clap::Parser;

pub(crate) use self::{coverage::Coverage, random::Rng, scenario::Scenario};
use self::{
    mix::Mix,
    world::{RunResult, Violation},
};

/// True time, in milliseconds since the start. The machines only see their own clocks.
pub(crate) type SimTime = u64;
/// An index into the list of all hosts, including departed ones.
pub(crate) type HostIndex = usize;
/// An index into the list of services.
pub(crate) type ServiceIndex = usize;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Plays a random scenario for each seed, on all cores, and stops at the first that breaks a
/// promise.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask sim")]
struct Arguments {
    /// The number of seeds.
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 1)]
    from: u64,
    /// Plays one seed, and prints each step.
    #[arg(long, value_name = "SEED", conflicts_with_all = ["seeds", "from"])]
    replay: Option<u64>,
    /// With --replay: keeps only these faults and operator actions, such as 5,8,10. The trace
    /// shows their numbers in parentheses.
    #[arg(long, value_name = "NUMBER", value_delimiter = ',', requires = "replay")]
    items: Option<Vec<usize>>,
    /// The number of threads. Defaults to all cores.
    #[arg(long, value_name = "J")]
    jobs: Option<usize>,
    /// Plays only the seeds whose services share a database: a third of them.
    #[arg(long)]
    databases: bool,
    /// Lets each seed draw its own mix of the options below.
    #[arg(long, conflicts_with_all = ["Mix", "databases", "rate"])]
    mixed: bool,
    #[command(flatten)]
    mix: Mix,
    /// Prints only the broken promise and its seed, without shrinking the scenario.
    #[arg(long)]
    brief: bool,
    /// Plays all seeds, and prints a line for each one that breaks a promise.
    #[arg(long)]
    keep_going: bool,
    /// Prints how often each case occurred. A missing case is a failure from 2000 seeds on, or
    /// from 500 with --gates, --advice, --cron, --data, --probation or --recoveries, or from 6000 with
    /// --mixed.
    #[arg(long)]
    coverage: bool,
    /// Measures fault-free rollouts per second on one core, with this many hosts.
    #[arg(long, value_name = "HOSTS", conflicts_with = "replay")]
    rate: Option<usize>,
    #[command(flatten)]
    forming: forming::Options,
    #[command(flatten)]
    logs: logs::Options,
}

impl Arguments {
    fn mix(&self, seed: u64) -> Mix {
        if self.mixed { Mix::draw(seed) } else { self.mix }
    }

    fn scenario(&self, seed: u64) -> Scenario {
        let scenario = self.mix(seed).scenario(seed);
        match &self.items {
            Some(items) => scenario.with_only_items(items),
            None => scenario,
        }
    }

    /// A number in `--items` that the seed's scenario does not have.
    fn unknown_item(&self, seed: u64) -> Option<usize> {
        let requested = self.items.as_ref()?;
        let scenario = self.scenario(seed);
        let known: Vec<usize> =
            (0..scenario.items.len()).map(|index| scenario.item_number(index)).collect();
        requested.iter().copied().find(|number| !known.contains(number))
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.forming.is_wanted {
        return forming::check(&arguments.forming);
    }
    if let Some(result) = logs::run(&arguments.logs, arguments.seeds) {
        let Err(error) = result else { return ExitCode::SUCCESS };
        println!("sim: {error:#}");
        return ExitCode::FAILURE;
    }
    if let Some(seed) = arguments.replay {
        if let Some(number) = arguments.unknown_item(seed) {
            println!(
                "sim: seed {seed} has no item {number}; replay it without --items to see the numbers"
            );
            return ExitCode::FAILURE;
        }
        let mix = arguments.mix(seed);
        return print_trace(if mix.systems {
            system::run(seed, mix.gates, true)
        } else {
            replay(&arguments.scenario(seed))
        });
    }
    if let Some(hosts) = arguments.rate {
        return measure_rate(hosts);
    }
    search(&arguments)
}

fn replay(scenario: &Scenario) -> RunResult {
    for (number, service) in scenario.services.iter().enumerate() {
        println!("service {number}: {service:#?}");
    }
    println!(
        "{} hosts, {:?}, shared database: {:?}",
        scenario.hosts, scenario.noise, scenario.database
    );
    world::run(scenario, true)
}

fn print_trace(result: RunResult) -> ExitCode {
    for line in &result.trace {
        println!("{line}");
    }
    match result.violation {
        Some(violation) => {
            println!("{} is broken: {}", violation.promise, violation.text);
            ExitCode::FAILURE
        }
        None => {
            println!(
                "all promises were kept; {} rollouts in {} s of virtual time",
                result.rollouts,
                result.duration_ms / 1000
            );
            ExitCode::SUCCESS
        }
    }
}

fn measure_rate(hosts: usize) -> ExitCode {
    let began = Instant::now();
    let cpu_before = cpu_time();
    let mut rollouts = 0;
    let mut entries = 0;
    let mut events = 0;
    let mut seed = 0;
    while began.elapsed() < Duration::from_secs(5) {
        seed += 1;
        let result = world::run(&Scenario::fault_free(seed, hosts, 9), false);
        if let Some(violation) = result.violation {
            println!("{} is broken: {}", violation.promise, violation.text);
            return ExitCode::FAILURE;
        }
        rollouts += result.rollouts;
        entries += result.entries;
        events += result.events;
    }
    let wall = began.elapsed();
    let spent = cpu_before.zip(cpu_time()).map(|(before, after)| after.saturating_sub(before));
    let per_second = |time: Duration| {
        f64::from(u32::try_from(rollouts).unwrap_or(u32::MAX)) / time.as_secs_f64()
    };
    let per_rollout = |count: u64| {
        f64::from(u32::try_from(count).unwrap_or(u32::MAX))
            / f64::from(u32::try_from(rollouts).unwrap_or(1))
    };
    println!(
        "{:.0} rollouts over {hosts} hosts per CPU second ({:.0} per wall-clock second); {:.0} log entries and {:.0} events each",
        per_second(spent.unwrap_or(wall)),
        per_second(wall),
        per_rollout(entries),
        per_rollout(events),
    );
    ExitCode::SUCCESS
}

/// This thread's CPU time, if the system reports it.
fn cpu_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    stat.split_whitespace().next()?.parse().ok().map(Duration::from_nanos)
}

/// The combined results of all workers.
#[derive(Default)]
struct Totals {
    seeds_run: u64,
    coverage: Coverage,
    rollouts: u64,
    violation: Option<(u64, Violation)>,
}

fn search(arguments: &Arguments) -> ExitCode {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let jobs = arguments.jobs.unwrap_or(cores).max(1);
    let next = AtomicU64::new(arguments.from);
    let totals = Mutex::new(Totals::default());
    let end = arguments.from.saturating_add(arguments.seeds);
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| run_worker(&next, end, arguments, &totals));
        }
        print_progress(&next, arguments.from, end, began, &totals);
    });
    let totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    let names = &if arguments.mixed { Mix::all_cases() } else { arguments.mix.cases().to_vec() };
    if arguments.coverage {
        totals.coverage.lines(names).iter().for_each(|line| println!("{line}"));
    }
    match totals.violation {
        None => {
            let seeds_run = totals.seeds_run;
            println!(
                "sim: {seeds_run} seeds, {} rollouts, no promise broken, {} s",
                totals.rollouts,
                began.elapsed().as_secs()
            );
            let min_seeds =
                if arguments.mixed { mix::MIN_SEEDS } else { arguments.mix.min_seeds() };
            if arguments.coverage {
                check_coverage(&totals.coverage, names, seeds_run >= min_seeds)
            } else {
                ExitCode::SUCCESS
            }
        }
        Some((seed, violation)) => {
            report(seed, &violation, arguments);
            ExitCode::FAILURE
        }
    }
}

/// Prints the coverage gaps. They are a failure only if enough seeds were run.
fn check_coverage(
    coverage: &Coverage,
    names: &[coverage::Cases],
    has_enough_seeds: bool,
) -> ExitCode {
    let gaps = coverage.gaps(names);
    gaps.iter().for_each(|gap| println!("{gap}"));
    if gaps.is_empty() || !has_enough_seeds { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_worker(next: &AtomicU64, end: u64, arguments: &Arguments, totals: &Mutex<Totals>) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            return;
        }
        if arguments.databases && Scenario::draw(seed).database.is_none() {
            continue;
        }
        let result = run_seed(seed, arguments);
        let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
        totals.coverage.merge(&result.coverage);
        totals.rollouts += result.rollouts;
        totals.seeds_run += 1;
        let Some(violation) = result.violation else { continue };
        if arguments.keep_going {
            println!(
                "seed {seed}{}: {}: {}",
                arguments.mix(seed).flags(),
                violation.promise,
                violation.text.lines().next().unwrap_or_default()
            );
        } else {
            next.store(end, Ordering::Relaxed);
        }
        if totals.violation.as_ref().is_none_or(|(first, _)| seed < *first) {
            totals.violation = Some((seed, violation));
        }
    }
}

/// Runs one seed, and turns a panic into a violation.
fn run_seed(seed: u64, arguments: &Arguments) -> RunResult {
    let mix = arguments.mix(seed);
    let simulate = || {
        if mix.systems {
            system::run(seed, mix.gates, false)
        } else {
            world::run(&arguments.scenario(seed), false)
        }
    };
    std::panic::catch_unwind(simulate).unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().cloned();
        let text = text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        RunResult {
            violation: Some(Violation { promise: "panic", text: text.unwrap_or_default(), at: 0 }),
            coverage: Coverage::default(),
            rollouts: 0,
            entries: 0,
            events: 0,
            duration_ms: 0,
            trace: Vec::new(),
            log: Vec::new(),
        }
    })
}

fn print_progress(next: &AtomicU64, from: u64, end: u64, began: Instant, totals: &Mutex<Totals>) {
    let mut last_printed = Instant::now();
    while next.load(Ordering::Relaxed) < end {
        std::thread::sleep(Duration::from_millis(50));
        if last_printed.elapsed() >= PROGRESS_INTERVAL {
            last_printed = Instant::now();
            let rollouts = totals.lock().unwrap_or_else(PoisonError::into_inner).rollouts;
            let done = next.load(Ordering::Relaxed).min(end) - from;
            eprintln!(
                "sim: {done} of {} seeds, {rollouts} rollouts, {} s",
                end - from,
                began.elapsed().as_secs()
            );
        }
    }
}

fn report(seed: u64, violation: &Violation, arguments: &Arguments) {
    println!(
        "sim: seed {seed} breaks {} after {} s: {}",
        violation.promise,
        violation.at / 1000,
        violation.text
    );
    if arguments.brief {
        return;
    }
    let mix = arguments.mix(seed);
    let flag = mix.flags();
    if mix.systems || violation.promise == "panic" {
        println!("to replay: cargo xtask sim{flag} --replay {seed}");
        return;
    }
    eprintln!("sim: shrinking the scenario");
    let scenario = arguments.scenario(seed);
    let (items, _) = shrink::shrink(&scenario, violation.promise);
    for item in &items {
        let (at, event) = &scenario.items[*item];
        println!("  {:>6}.{:03} s  ({item}) {event:?}", at / 1000, at % 1000);
    }
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    let items_flag =
        if items.is_empty() { String::new() } else { format!(" --items {}", items.join(",")) };
    println!("to replay: cargo xtask sim{flag} --replay {seed}{items_flag}");
}
