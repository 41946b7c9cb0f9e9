//! The features that a seed plays: chosen on the command line, or drawn from the seed.

use clap::Args;

use crate::{
    Rng, Scenario,
    coverage::{self, Cases, Names},
    gates,
    invariants::{p26_probation, p27_data},
    system, world,
};

/// With at least this many mixed seeds, a coverage gap is a failure.
pub(crate) const MIN_SEEDS: u64 = 6000;

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Mix {
    /// Plays fleets that take system releases. Their seeds are unrelated to the others.
    #[arg(long, conflicts_with_all = ["databases", "items", "rate"])]
    pub(crate) systems: bool,
    /// Leaves out definitions and secrets.
    #[arg(long, conflicts_with_all = ["systems", "advice"])]
    basic: bool,
    /// Adds gates, alarms, freezes, percentages and zones, also with --systems.
    #[arg(long, conflicts_with = "rate")]
    pub(crate) gates: bool,
    /// Adds hosts that change together, the fallback to stopping first, and urgent rollbacks.
    #[arg(long, conflicts_with_all = ["systems", "rate"])]
    fast: bool,
    /// Adds probations, releases that crash or hang after their soak, and outages.
    #[arg(long, conflicts_with_all = ["systems", "advice", "cron", "rate"])]
    probation: bool,
    /// Adds exclusive services, hosts that stand by, and moves of data.
    #[arg(long, conflicts_with_all = ["systems", "advice", "basic", "rate"])]
    data: bool,
    /// Adds scheduled jobs, wrong wall clocks and recoveries.
    #[arg(long, conflicts_with_all = ["systems", "advice", "basic", "rate"])]
    cron: bool,
    /// Adds lost logs, adoptions, restores, and the removal and reuse of a service. Its seeds are
    /// unrelated to the others.
    #[arg(long, conflicts_with_all = ["systems", "advice", "databases", "basic", "rate"])]
    recoveries: bool,
    /// Plays incidents with a modelled database, and an operator who only follows advice. Their
    /// seeds are unrelated to the others.
    #[arg(long, conflicts_with_all = ["databases", "systems", "gates", "rate"])]
    advice: bool,
}

impl Mix {
    /// Draws any combination that the command line accepts.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 907);
        let none = Self::default();
        let [gates, fast, data, cron] = [2, 2, 3, 2].map(|odds| rng.one_in(odds));
        match rng.below(20) {
            0..3 | 18.. => Self { systems: true, gates, ..none },
            3..5 => Self { advice: true, fast, ..none },
            5 => Self { basic: true, probation: rng.one_in(3), gates, fast, ..none },
            6..9 => Self { probation: true, recoveries: rng.one_in(4), gates, fast, data, ..none },
            9..15 => Self { recoveries: true, gates, fast, data, cron, ..none },
            _ => Self { gates, fast, data, cron, ..none },
        }
    }

    pub(crate) fn scenario(self, seed: u64) -> Scenario {
        let scenario = if self.advice {
            Scenario::with_advice(seed)
        } else if self.basic {
            Scenario::draw_basic(seed)
        } else if self.recoveries {
            Scenario::draw_small(seed)
        } else if self.probation {
            Scenario::draw_with_partners(seed)
        } else {
            Scenario::draw(seed)
        };
        let scenario = if self.gates { scenario.with_gates() } else { scenario };
        let scenario = if self.fast { scenario.with_fast_rollouts() } else { scenario };
        let scenario = if self.probation { scenario.with_probation() } else { scenario };
        let scenario = if self.cron { scenario.with_jobs() } else { scenario };
        let scenario = if self.recoveries { scenario.with_recoveries() } else { scenario };
        if self.data { scenario.with_data() } else { scenario }
    }

    /// The options that select this mix, each after a space.
    pub(crate) fn flags(self) -> String {
        let Self { systems, basic, gates, fast, probation, data, cron, recoveries, advice } = self;
        let flags = [
            (systems, " --systems"),
            (basic, " --basic"),
            (recoveries, " --recoveries"),
            (gates, " --gates"),
            (advice, " --advice"),
            (fast, " --fast"),
            (probation, " --probation"),
            (cron, " --cron"),
            (data, " --data"),
        ];
        flags.map(|(is_set, flag)| if is_set { flag } else { "" }).concat()
    }

    /// The cases that this mix must hit.
    pub(crate) fn cases(self) -> Names {
        match self {
            Self { data: true, .. } => p27_data::NAMES,
            Self { recoveries: true, .. } => world::recoveries::NAMES,
            Self { probation: true, .. } => p26_probation::NAMES,
            Self { gates: true, .. } => gates::NAMES,
            Self { advice: true, .. } => world::advice::NAMES,
            Self { cron: true, .. } => world::jobs::NAMES,
            Self { systems: true, .. } => system::NAMES,
            _ => coverage::ALL,
        }
    }

    /// The cases of all mixes.
    pub(crate) fn all_cases() -> Vec<Cases> {
        let mut all: Vec<Cases> =
            (0..MIN_SEEDS).flat_map(|seed| Self::draw(seed).cases()).copied().collect();
        all.sort();
        all.dedup();
        all
    }

    pub(crate) fn min_seeds(self) -> u64 {
        if self.gates || self.advice || self.cron || self.probation || self.data || self.recoveries
        {
            gates::MIN_SEEDS
        } else {
            coverage::MIN_SEEDS
        }
    }
}
