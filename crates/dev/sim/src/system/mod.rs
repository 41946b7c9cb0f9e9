//! Fleets that take system releases: the shipped fleet machine, planner, system machine, guard and
//! host machines on simulated hosts.
//!
//! Services, the balancer and the log are simpler than in `world`, so that a seed spends its time
//! on system changes.

mod agent;
mod checks;
mod cluster;
mod gates;
mod guard;
mod node;
mod operator;
mod scenario;
mod service;

use std::collections::BTreeMap;

use model::{
    ServiceName,
    fleet::{Command, Fleet},
};

pub(crate) use self::checks::NAMES;
use self::{
    checks::History,
    cluster::Cluster,
    node::Node,
    scenario::{Crash, Scenario},
};
use crate::{
    Coverage, Rng, SimTime,
    coverage::Group,
    gates::Gates,
    world::{RunResult, Violation},
};

/// A run with more events is in a loop that takes no time.
const MAX_EVENTS: u64 = 1_000_000;

type Task = Box<dyn FnOnce(&mut World)>;

struct World {
    at: SimTime,
    queue: BTreeMap<(SimTime, u64), Task>,
    events: u64,
    rng: Rng,
    scenario: Scenario,
    /// The name `@system`.
    system: ServiceName,
    fleet: Fleet,
    cluster: Cluster,
    nodes: Vec<Node>,
    /// Pending crashes, each with the number of writes until it occurs.
    crashes: Vec<(u64, Crash)>,
    /// Whether faults are being injected.
    is_faulty: bool,
    is_done: bool,
    gates: Option<Gates>,
    history: History,
    coverage: Coverage,
    violation: Option<Violation>,
    trace: Option<Vec<String>>,
    committed: Vec<Command>,
}

/// Runs one seed. With `with_trace`, the result has a line for each step.
pub(crate) fn run(seed: u64, has_gates: bool, with_trace: bool) -> RunResult {
    // New systems can then bring an agent with a higher level.
    model::fleet::support_next_level();
    let mut rng = Rng::new(seed, 0);
    let scenario = Scenario::draw(&mut rng);
    let mut world = World {
        at: 0,
        queue: BTreeMap::new(),
        events: 0,
        rng,
        trace: with_trace.then(|| vec![format!("{scenario:?}")]),
        cluster: Cluster::new(scenario.voters),
        scenario,
        system: ServiceName::system(),
        fleet: Fleet::default(),
        nodes: Vec::new(),
        crashes: Vec::new(),
        is_faulty: false,
        is_done: false,
        gates: has_gates.then(Gates::default),
        history: History::default(),
        committed: Vec::new(),
        coverage: Coverage::default(),
        violation: None,
    };
    world.begin();
    while !world.is_done
        && let Some(((at, _), task)) = world.queue.pop_first()
    {
        world.at = at;
        task(&mut world);
        world.require(world.events < MAX_EVENTS, "P10", || "the fleet is in a busy loop".into());
    }
    RunResult {
        violation: world.violation,
        coverage: world.gates.map_or(world.coverage, |gates| gates.coverage),
        rollouts: world
            .fleet
            .services
            .values()
            .map(|service| service.rollouts().len() as u64)
            .sum(),
        entries: world.fleet.revision.0,
        events: world.events,
        duration_ms: world.at,
        trace: world.trace.unwrap_or_default(),
        log: world.committed,
    }
}

impl World {
    fn schedule(&mut self, ms: u64, task: impl FnOnce(&mut Self) + 'static) {
        self.events += 1;
        self.queue.insert((self.at + ms, self.events), Box::new(task));
    }

    /// The travel time of a message, in milliseconds.
    fn latency(&mut self) -> u64 {
        let is_slow = self.is_faulty && self.rng.per_mille(self.scenario.slow_messages);
        self.rng.between(5, if is_slow { 7000 } else { 40 })
    }

    fn trace(&mut self, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>4}.{:03} {}", self.at / 1000, self.at % 1000, text()));
        }
    }

    fn hit(&mut self, name: &'static str) {
        self.coverage.hit(Group::System, name);
    }

    fn require(&mut self, condition: bool, promise: &'static str, text: impl FnOnce() -> String) {
        if !condition && self.violation.is_none() {
            self.violation = Some(Violation { promise, text: text(), at: self.at });
            self.is_done = true;
        }
    }
}
