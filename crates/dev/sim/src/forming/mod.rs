//! A model checker for cluster forming, which explores every order of events on a few hosts.
//!
//! Each host's shipped [`FormingMachine`](model::forming::FormingMachine) receives every possible
//! input ([`node`]), and each global state is visited once ([`search`]). A sent message may arrive
//! at any time, repeatedly, or never. That models delay, loss, duplication and reordering. Any time
//! may pass between two events.
//!
//! If two groups can form, the search finds the shortest trace. Only [`walks`] uses randomness, for
//! clusters that are too large to search. Raft and its majorities are out of scope. There is no
//! switch to disable a forming rule: mutation tests do that by patching a copy of the source.

mod liveness;
mod node;
mod report;
mod rules;
mod scenario;
mod search;
mod table;
mod trace;
mod walks;

use std::{
    process::ExitCode,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::Instant,
};

use clap::Args;

use self::{
    report::Exploration,
    rules::RULES,
    scenario::{LIMITS, SAFE, Scenario, WALKS},
    search::Search,
};

/// A host's index.
type HostIndex = usize;

/// The options of `--forming`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Checks cluster forming instead, with every order of events on a few hosts.
    #[arg(long = "forming")]
    pub(crate) is_wanted: bool,
    /// With --forming: explores more, which takes minutes.
    #[arg(long, requires = "is_wanted")]
    full: bool,
    /// With --forming: the maximum number of states per scenario.
    #[arg(long, value_name = "N", requires = "is_wanted")]
    states: Option<usize>,
    /// With --forming: only this scenario.
    #[arg(long, value_name = "NAME", requires = "is_wanted")]
    only: Option<String>,
    /// With --forming: a mutant has disabled a rule, so check only for two groups.
    #[arg(long, requires = "only")]
    planted: bool,
}

/// Explores the selected scenarios, one per core.
pub(crate) fn check(options: &Options) -> ExitCode {
    let began = Instant::now();
    let all = SAFE.iter().chain(LIMITS).chain(RULES).map(|scenario| (scenario, false));
    let all = all.chain(WALKS.iter().map(|scenario| (scenario, true)));
    let selected: Vec<(&Scenario, bool)> =
        all.filter(|(scenario, _)| options.selects(scenario)).collect();
    if selected.is_empty() {
        let names: Vec<_> =
            SAFE.iter().chain(LIMITS).chain(WALKS).map(|scenario| scenario.name).collect();
        println!("sim: forming: no scenario matches; choose from {}", names.join(", "));
        return ExitCode::FAILURE;
    }
    let next = AtomicUsize::new(0);
    let states = AtomicUsize::new(0);
    let passed = AtomicBool::new(true);
    let explore = || {
        while let Some((scenario, is_random)) = selected.get(next.fetch_add(1, Ordering::Relaxed)) {
            let exploration = options.explore(scenario, *is_random);
            states.fetch_add(exploration.states, Ordering::Relaxed);
            print!(
                "forming: {}: {}, {}\n{}",
                scenario.name,
                exploration.summary(),
                scenario.description,
                exploration.trace()
            );
            passed.fetch_and(
                exploration.counterexample.is_some() == scenario.expects_split,
                Ordering::Relaxed,
            );
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(explore))));
    let states = states.into_inner();
    let passed = passed.into_inner();
    let verdict =
        if passed { "two groups only where no rule prevents them" } else { "unexpected result" };
    println!("sim: forming: {states} states, {verdict}, {} s", began.elapsed().as_secs());
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Options {
    fn selects(&self, scenario: &Scenario) -> bool {
        self.only.as_ref().map_or(self.full || !scenario.is_long, |name| scenario.name == *name)
    }

    fn explore(&self, scenario: &Scenario, is_random: bool) -> Exploration {
        let limit = self.states.unwrap_or(scenario.max_states);
        let scenario = Scenario { max_states: limit, is_mutant: self.planted, ..*scenario };
        if is_random { walks::walk(scenario, self.full) } else { Search::new(scenario).run() }
    }
}
