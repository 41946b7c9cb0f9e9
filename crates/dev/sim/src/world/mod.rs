//! Runs a scenario as a discrete-event simulation, with one queue ordered by true time.

pub(crate) mod advice;
mod agents;
mod balancer;
mod clients;
mod data;
mod database;
mod effects;
mod events;
mod faults;
mod gates;
mod instance;
pub(crate) mod jobs;
mod keeper;
mod leader;
mod machines;
mod network;
mod probation;
pub(crate) mod recoveries;
mod secrets;
mod settling;
mod stores;
mod trace;

use std::{
    cell::RefCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    sync::Arc,
};

use model::{
    Fence, HostId, ReleaseId, ServiceName,
    fleet::{Command, Fleet, Mutation},
    time::WallTime,
};

pub(crate) use self::{
    agents::HostSim,
    balancer::{Balancer, Target},
    clients::PushRecord,
    events::{Origin, Proposal, SimEvent},
    instance::{Instance, MAX_INSTANCES},
    keeper::{Keeper, ProcessState},
    leader::{Leader, SILENT_AFTER},
    network::Network,
    probation::SAMPLE_INTERVAL_MS,
};
use crate::{
    Coverage, HostIndex, Rng, Scenario, ServiceIndex, SimTime,
    coverage::Exception,
    gates::{Gates, PlanTime},
    invariants::Invariants,
    scenario::Item,
};

/// A run with more events is in a loop.
const EVENTS_LIMIT: u64 = 3_000_000;

/// Wall clocks show any time within a hundred years from 1970.
const WALL_RANGE_MS: u64 = 100 * 365 * 24 * 3600 * 1000;

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the promise or check.
    pub(crate) promise: &'static str,
    pub(crate) text: String,
    pub(crate) at: SimTime,
}

#[derive(Debug, Clone)]
pub(crate) struct RunResult {
    /// The first promise that was broken.
    pub(crate) violation: Option<Violation>,
    pub(crate) coverage: Coverage,
    /// The number of rollouts that ended.
    pub(crate) rollouts: u64,
    /// Log entries.
    pub(crate) entries: u64,
    /// Events of the simulator.
    pub(crate) events: u64,
    /// True time that passed.
    pub(crate) duration_ms: SimTime,
    /// A line for each step, if tracing is on.
    pub(crate) trace: Vec<String>,
    /// The committed commands.
    pub(crate) log: Vec<Command>,
}

/// The whole state of a simulation.
pub(crate) struct World {
    pub(crate) at: SimTime,
    queue: BinaryHeap<Reverse<(SimTime, u64, Slot)>>,
    slots: Vec<Option<SimEvent>>,
    free: Vec<usize>,
    counter: u64,
    pub(crate) scenario: Scenario,
    pub(crate) rng: Rng,
    /// The committed state.
    pub(crate) fleet: Arc<Fleet>,
    since_snapshot: u64,
    pub(crate) proposals: Vec<Proposal>,
    pub(crate) hosts: Vec<HostSim>,
    pub(crate) names: BTreeMap<HostId, HostIndex>,
    pub(crate) services: Vec<ServiceName>,
    pub(crate) balancers: Vec<Balancer>,
    pub(crate) network: Network,
    pub(crate) leaders: Vec<Leader>,
    pub(crate) terms: u64,
    pub(crate) pushes: Vec<PushRecord>,
    pub(crate) client_requests: u64,
    /// The grants in which a host has been stuck, according to its own disk.
    pub(crate) stuck_grants: BTreeSet<(HostIndex, ServiceIndex, Fence)>,
    /// With `--advice`: the real database and its backups.
    pub(crate) storage: advice::Storage,
    pub(crate) on_call: advice::OnCallOperator,
    pub(crate) secrets: secrets::SecretsState,
    pub(crate) jobs: jobs::Jobs,
    pub(crate) outage: probation::OutageState,
    pub(crate) recoveries: recoveries::Recoveries,
    /// Releases whose process or migration has failed because of an injected fault.
    pub(crate) killed: BTreeSet<(ServiceIndex, ReleaseId)>,
    /// The triggered faults that are armed, each with its expiry.
    armed_faults: Vec<(usize, SimTime)>,
    /// The faults have ended, and the fleet must now settle.
    pub(crate) settling: bool,
    settle_deadline: SimTime,
    is_done: bool,
    gates: Option<Gates>,
    /// With gates: when the leaders planned their proposals, by proposer and sequence.
    plan_times: BTreeMap<(String, u64), PlanTime>,
    pub(crate) invariants: Option<Box<Invariants>>,
    pub(crate) violation: Option<Violation>,
    pub(crate) coverage: Coverage,
    /// The invariants count their exceptions here, although they only read the world.
    exceptions: RefCell<Coverage>,
    pub(crate) rollouts: u64,
    pub(crate) trace: Option<Vec<String>>,
    committed: Vec<Command>,
}

type Slot = usize;

/// Runs a scenario to its end, or until a promise is broken. `with_trace` records a line for each
/// step.
pub(crate) fn run(scenario: &Scenario, with_trace: bool) -> RunResult {
    let mut world = World::new(scenario.clone(), with_trace);
    let events = world.run_events();
    let mut coverage = world.coverage;
    let gates = world.gates.map(|gates| gates.coverage).unwrap_or_default();
    for part in [gates, world.recoveries.coverage, world.on_call.coverage, world.jobs.coverage] {
        coverage.merge(&part);
    }
    coverage.merge(world.exceptions.get_mut());
    RunResult {
        violation: world.violation,
        coverage,
        rollouts: world.rollouts,
        entries: world.fleet.revision.0,
        events,
        duration_ms: world.at,
        trace: world.trace.unwrap_or_default(),
        log: world.committed,
    }
}

impl World {
    fn new(scenario: Scenario, with_trace: bool) -> Self {
        let services: Vec<ServiceName> = scenario
            .services
            .iter()
            .map(|service| {
                service.name.parse().unwrap_or_else(|_| unreachable!("the name should be valid"))
            })
            .collect();
        let mut world = Self {
            at: 0,
            queue: BinaryHeap::new(),
            slots: Vec::new(),
            free: Vec::new(),
            counter: 0,
            rng: Rng::new(scenario.seed, 2),
            fleet: Arc::default(),
            since_snapshot: 0,
            proposals: Vec::new(),
            hosts: Vec::new(),
            names: BTreeMap::new(),
            balancers: services.iter().map(|_| Balancer::default()).collect(),
            services,
            network: Network::default(),
            leaders: Vec::new(),
            terms: 0,
            pushes: Vec::new(),
            client_requests: 0,
            killed: BTreeSet::new(),
            stuck_grants: BTreeSet::new(),
            storage: advice::Storage::default(),
            on_call: advice::OnCallOperator::default(),
            secrets: secrets::SecretsState::default(),
            jobs: jobs::Jobs::default(),
            outage: probation::OutageState::default(),
            recoveries: recoveries::Recoveries::default(),
            armed_faults: Vec::new(),
            settling: false,
            settle_deadline: 0,
            is_done: false,
            gates: scenario.has_gates.then(Gates::default),
            plan_times: BTreeMap::new(),
            invariants: Some(Box::new(Invariants::new(&scenario))),
            violation: None,
            coverage: Coverage::default(),
            exceptions: RefCell::default(),
            rollouts: 0,
            trace: with_trace.then(Vec::new),
            committed: Vec::new(),
            scenario,
        };
        for _ in 0..world.scenario.hosts {
            world.add_host();
        }
        if world.scenario.has_advice {
            world.schedule(1000, SimEvent::OperatorRound);
        }
        if world.scenario.has_probation {
            world.schedule(0, SimEvent::SampleSymptoms);
        }
        for number in 0..world.scenario.items.len() {
            world.schedule_at(world.scenario.items[number].0, SimEvent::Item(number));
        }
        world
    }

    fn run_events(&mut self) -> u64 {
        let faults_end = self.scenario.end_time() + 1;
        let mut events = 0;
        while self.violation.is_none() {
            let next = self.queue.peek().map(|Reverse((at, ..))| *at);
            if !self.settling && next.is_none_or(|at| faults_end < at) {
                self.at = faults_end;
                self.end_faults();
            }
            if self.settling && self.is_over() {
                break;
            }
            let Some(Reverse((at, _, slot))) = self.queue.pop() else {
                self.record_violation("liveness", "the event queue is empty".into());
                break;
            };
            self.at = self.at.max(at);
            let Some(scheduled) = self.slots[slot].take() else { continue };
            self.free.push(slot);
            self.dispatch(scheduled);
            events += 1;
            if events > EVENTS_LIMIT {
                self.record_violation("liveness", "the event limit is exceeded".into());
            }
        }
        events
    }

    /// Schedules an event `after` milliseconds from now.
    pub(crate) fn schedule(&mut self, after: u64, scheduled: SimEvent) {
        self.schedule_at(self.at + after, scheduled);
    }

    pub(crate) fn schedule_at(&mut self, at: SimTime, scheduled: SimEvent) {
        self.counter += 1;
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot] = Some(scheduled);
                slot
            }
            None => {
                self.slots.push(Some(scheduled));
                self.slots.len() - 1
            }
        };
        self.queue.push(Reverse((at, self.counter, slot)));
    }

    /// Whether the event concerns a process on a stalled host. Such an event waits until the host
    /// resumes.
    fn is_stalled(&self, scheduled: &SimEvent) -> bool {
        match scheduled {
            SimEvent::Health { instance, .. }
            | SimEvent::Exit { instance, .. }
            | SimEvent::Restart { instance, .. }
            | SimEvent::Stopped { instance, .. }
            | SimEvent::MigrationEnds { instance, .. } => {
                self.hosts[instance.host].host_stalls != 0
            }
            _ => false,
        }
    }

    fn dispatch(&mut self, scheduled: SimEvent) {
        if self.is_stalled(&scheduled) {
            return self.schedule(300, scheduled);
        }
        if let (SimEvent::Health { .. }, Some((_, until))) = (&scheduled, self.current_outage()) {
            return self.schedule_at(until, scheduled);
        }
        match scheduled {
            SimEvent::Item(number) => self.begin_item(number),
            SimEvent::ItemEnds(number) => self.end_item(number),
            SimEvent::ToMachine { host, service, run, event } => {
                self.deliver(host, service, run, *event);
            }
            SimEvent::Deadline { host, service, run } => self.on_deadline(host, service, run),
            SimEvent::Call { host, service, run, effect } => {
                self.execute_effect(host, service, run, *effect);
            }
            SimEvent::SendProposal { host, run, proposal } => {
                self.send_proposal(host, run, proposal);
            }
            SimEvent::ProposalArrives { proposal, from } => self.receive_proposal(proposal, from),
            SimEvent::ReplyArrives { proposal, run } => self.on_reply(proposal, run),
            SimEvent::DeliverState { host } => self.deliver_state(host),
            SimEvent::SendSighting { host, run } => self.send_sighting(host, run),
            SimEvent::SightingArrives { host, reports } => self.on_sighting(host, &reports),
            SimEvent::SampleSymptoms => self.sample_symptoms(),
            SimEvent::Elect => self.elect(),
            SimEvent::Plan { term } => self.plan(term),
            SimEvent::Propose { term } => self.propose_planned(term),
            SimEvent::Deposed { term } => self.leaders.retain(|leader| leader.term != term),
            SimEvent::Health { instance, pid, healthy } => self.set_health(instance, pid, healthy),
            SimEvent::Exit { instance, pid } => self.exit(instance, pid),
            SimEvent::Restart { instance, pid } => self.restart(instance, pid),
            SimEvent::Stopped { instance, pid } => self.on_stopped(instance, pid),
            SimEvent::MigrationEnds { instance, run } => self.on_migration_exit(instance, run),
            SimEvent::HealthCheck { instance } => self.run_health_check(instance),
            SimEvent::StartAgent { host } => self.start_agent(host),
            SimEvent::RestartAgent { host } => self.restart_agent(host),
            SimEvent::RemovePredecessor { host } => self.remove_predecessor(host),
            SimEvent::RetryEnrolment { host, run } => self.retry_enrolment(host, run),
            SimEvent::TerminationReported { host } => self.commit_departure(host),
            SimEvent::CheckServing { host, boot } => self.check_serving(host, boot),
            SimEvent::ClientRequest { proposal, tries } => self.try_client_request(proposal, tries),
            SimEvent::LateRegistration { instance, deregistrations } => {
                self.register_late(instance, deregistrations);
            }
            SimEvent::OperatorRound if self.scenario.has_advice => self.follow_advice(),
            SimEvent::OperatorRound => self.operator_round(),
            SimEvent::Recovery(event) => self.on_recovery_event(event),
        }
    }

    /// Builds a command with an arbitrary wall time, because no decision may depend on that.
    pub(crate) fn command(proposer: String, sequence: u64, mutation: Mutation) -> Command {
        let hash = proposer
            .bytes()
            .fold(sequence, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        let at = WallTime(hash.wrapping_mul(0x9E37_79B9_7F4A_7C15) % WALL_RANGE_MS);
        Command { proposer, sequence, at, mutation }
    }

    /// Runs a check, and records its violation.
    pub(crate) fn check_invariants(
        &mut self,
        check: impl FnOnce(&mut Invariants, &Self) -> Result<(), (&'static str, String)>,
    ) {
        let Some(mut invariants) = self.invariants.take() else { return };
        let verdict = check(&mut invariants, self);
        self.invariants = Some(invariants);
        if let Err((promise, text)) = verdict {
            self.record_violation(promise, text);
        }
    }

    /// See [`Coverage::exempts`].
    pub(crate) fn exempts(&self, exception: Exception, applies: bool) -> bool {
        self.exceptions.borrow_mut().exempts(exception, applies)
    }

    pub(crate) fn record_violation(&mut self, promise: &'static str, text: String) {
        self.trace(|| format!("BROKEN {promise}: {text}"));
        let at = self.at;
        self.violation.get_or_insert(Violation { promise, text, at });
    }

    /// Adds a line to the trace, if tracing is on.
    pub(crate) fn trace(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>8}.{:03}  {}", self.at / 1000, self.at % 1000, line()));
        }
    }

    pub(crate) fn message_latency(&mut self) -> u64 {
        let max = self.scenario.noise.message;
        self.rng.between(1, max)
    }

    /// The one-way latency of an external call.
    pub(crate) fn call_latency(&mut self) -> u64 {
        let max = self.scenario.noise.call;
        self.rng.between(1, max)
    }

    /// Whether this message is lost.
    pub(crate) fn should_drop_message(&mut self) -> bool {
        let lost = self.scenario.noise.lost;
        !self.settling && self.rng.per_mille(lost)
    }

    pub(crate) fn item(&self, number: usize) -> Item {
        self.scenario.items[number].1.clone()
    }

    /// The index of a host.
    pub(crate) fn host_number(&self, host: &HostId) -> Option<HostIndex> {
        self.names.get(host).copied()
    }

    /// Whether the fleet's record is of this machine, and not of a predecessor with the same name.
    pub(crate) fn is_recorded_machine(&self, host: HostIndex) -> bool {
        let node = &self.hosts[host];
        self.fleet.hosts.get(&node.name).is_some_and(|record| record.state == node.state)
    }

    /// The index of a service.
    pub(crate) fn service_number(&self, name: &ServiceName) -> Option<ServiceIndex> {
        self.services.iter().position(|other| other == name)
    }
}
