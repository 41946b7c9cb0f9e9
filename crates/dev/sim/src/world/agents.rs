//! Hosts and their agents. Each run of an agent has a host machine for every service.

use std::sync::Arc;

use model::{
    HostId, ReleaseId, Revision,
    fleet::{
        Assignment, Checkpoints, Declaration, Enrolment, Fleet, Mutation, Reply, SUPPORTED_LEVEL,
    },
    host::{Answer, Event, HostMachine, Ledger},
};

use super::{Keeper, MAX_INSTANCES, Origin, SimEvent, World, jobs::JobAgent};
use crate::{HostIndex, SimTime, clock::Clock};

/// The time between a host's status reports to the leader.
const SIGHTING_INTERVAL_MS: u64 = 1_000;
/// The delay between enrolment attempts, in milliseconds.
const ENROL_RETRY_MS: u64 = 500;
/// The delay after a refused enrolment, in milliseconds.
const REFUSED_RETRY_MS: u64 = 5_000;

/// A simulated host.
pub(crate) struct HostSim {
    pub(crate) name: HostId,
    /// Identity of its state directory.
    pub(crate) state: String,
    pub(crate) clock: Clock,
    /// The running agent, if any.
    pub(crate) agent: Option<Agent>,
    /// Runs of its agent so far.
    pub(crate) run_count: u64,
    /// The number of active faults that stall its agent.
    pub(crate) agent_stalls: u32,
    /// The number of active faults that stall the whole host.
    pub(crate) host_stalls: u32,
    /// The number of active faults that fill its disk.
    pub(crate) disk_full: u32,
    /// The extra delay until it receives committed entries.
    pub(crate) lag_ms: u64,
    pub(crate) has_power: bool,
    /// When a leader last heard from it.
    pub(crate) last_seen: Option<SimTime>,
    pub(crate) boots: u64,
    /// It is permanently gone.
    pub(crate) terminated: bool,
    /// An operator reports the termination, instead of the cloud.
    pub(crate) removed: bool,
    /// A delivery of the committed state is scheduled.
    pub(crate) is_delivery_pending: bool,
    /// The number of effects until its agent crashes, and the downtime in milliseconds.
    pub(crate) planned_crash: Option<(u32, u64)>,
    pub(crate) disks: Vec<Disk>,
    /// Written only with `--recoveries`.
    pub(super) checkpoints: Checkpoints,
    /// Releases that were ever staged here, for each service.
    pub(crate) ever_staged: Vec<std::collections::BTreeSet<ReleaseId>>,
    pub(crate) keepers: Vec<[Keeper; MAX_INSTANCES]>,
    /// For each service, the number of active faults that prevent probes.
    pub(crate) probe_faults: Vec<u32>,
    /// For each service, the number of active configuration errors.
    pub(crate) config_errors: Vec<u32>,
    /// The outdated state of a lagging cluster member from which this host reads, if any.
    pub(crate) stale_view: Option<Arc<Fleet>>,
    /// When a keeper last lost its record, or a change ended without its process running.
    pub(crate) disturbed_at: SimTime,
    /// Set during a rebuild: the delay from its boot until an operator removes its predecessor.
    pub(crate) removal_delay: Option<u64>,
    /// The proposal that removes its predecessor.
    pub(crate) removal: Option<usize>,
    /// The numbers of active store faults.
    pub(crate) store_empty: u32,
    pub(crate) store_slow: u32,
}

/// A service's state on a host's disk, except for the keeper's record.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    pub(crate) ledger: Ledger,
    pub(crate) staged: std::collections::BTreeSet<ReleaseId>,
    /// Staged releases with corruption that has not been detected yet.
    pub(crate) corrupted: std::collections::BTreeSet<ReleaseId>,
    /// The versions of the secrets.
    pub(crate) secrets: std::collections::BTreeSet<model::Fence>,
    /// The values of the secrets.
    pub(crate) batches: std::collections::BTreeSet<model::secrets::BatchId>,
}

/// One run of an agent.
pub(crate) struct Agent {
    pub(crate) machines: Vec<Machine>,
    /// The fleet has accepted this host.
    pub(crate) enrolled: bool,
    /// The revision of its enrolment, as far as it knows.
    enrolment_revision: Revision,
    enrolling: bool,
    /// Proposals so far.
    sequence: u64,
    /// The revision of its latest assignment.
    pub(crate) view: Option<Revision>,
    /// The fleet level of that assignment.
    pub(super) level: u32,
    /// It declares its services only once the fleet has this level.
    pub(super) awaited_level: Option<u32>,
    /// The checkpoints that a full disk has kept it from saving.
    pub(super) unsaved: Option<Checkpoints>,
    pub(super) jobs: JobAgent,
}

/// A host machine.
pub(crate) struct Machine {
    pub(crate) host: HostMachine,
    /// The time of its queued deadline event.
    pub(super) wake_at: Option<SimTime>,
    /// Events that arrived while the agent was stalled.
    pub(crate) waiting: Vec<Event>,
}

impl World {
    /// Adds a host that has not enrolled yet.
    pub(crate) fn add_host(&mut self) {
        let number = self.hosts.len();
        let name: HostId = format!("h{number}")
            .parse()
            .unwrap_or_else(|_| unreachable!("the name should be valid"));
        let drift = self.scenario.noise.drift;
        let rate = self.rng.between(1000 - drift, 1000 + drift);
        let offset = self.rng.below(10_000_000);
        let services = self.services.len();
        self.names.insert(name.clone(), number);
        for balancer in &mut self.balancers {
            balancer.targets.push(Default::default());
        }
        self.hosts.push(HostSim {
            state: format!("state of {name}"),
            name,
            clock: Clock::new(self.at, offset, rate),
            agent: None,
            run_count: 0,
            agent_stalls: 0,
            host_stalls: 0,
            disk_full: 0,
            lag_ms: 0,
            has_power: true,
            last_seen: None,
            boots: 1,
            terminated: false,
            removed: false,
            is_delivery_pending: false,
            planned_crash: None,
            checkpoints: Checkpoints::default(),
            disks: vec![Disk::default(); services],
            ever_staged: vec![std::collections::BTreeSet::new(); services],
            keepers: (0..services).map(|_| Default::default()).collect(),
            probe_faults: vec![0; services],
            config_errors: vec![0; services],
            stale_view: None,
            disturbed_at: 0,
            removal_delay: None,
            removal: None,
            store_empty: 0,
            store_slow: 0,
        });
        let delay = self.rng.below(300);
        self.schedule(delay, SimEvent::StartAgent { host: number });
    }

    pub(super) fn start_agent(&mut self, host: HostIndex) {
        let node = &self.hosts[host];
        if node.agent.is_some() || !node.has_power || node.terminated {
            return;
        }
        if node.disk_full > 0 {
            // With a full disk, the agent exits at once and is restarted.
            return self.schedule(2000, SimEvent::StartAgent { host });
        }
        let machines = (0..self.services.len())
            .map(|service| Machine {
                host: HostMachine::new(
                    self.setup(host, service),
                    node.disks[service].ledger.clone(),
                ),
                wake_at: None,
                waiting: Vec::new(),
            })
            .collect();
        let node = &mut self.hosts[host];
        node.run_count += 1;
        node.is_delivery_pending = false;
        node.agent = Some(Agent {
            machines,
            enrolled: false,
            enrolment_revision: Revision(0),
            enrolling: false,
            sequence: 0,
            view: None,
            level: 0,
            awaited_level: None,
            unsaved: None,
            jobs: JobAgent::default(),
        });
        let run = node.run_count;
        self.trace(|| format!("the agent of h{host} starts (run {run})"));
        for service in 0..self.services.len() {
            self.deliver(host, service, run, Event::Booted);
        }
        self.enrol(host);
        let delay = self.rng.below(SIGHTING_INTERVAL_MS);
        self.schedule(delay, SimEvent::SendSighting { host, run });
        self.elect_if_needed();
    }

    /// Kills a host's agent. Calls in flight continue.
    pub(super) fn kill_agent(&mut self, host: HostIndex) {
        if self.hosts[host].agent.take().is_some() {
            self.trace(|| format!("the agent of h{host} dies"));
            self.remove_leader(host);
        }
    }

    /// Retries a refused enrolment, because the previous host with this name may have been removed.
    pub(super) fn retry_enrolment(&mut self, host: HostIndex, run: u64) {
        let node = &self.hosts[host];
        if node.run_count == run
            && node.agent.as_ref().is_some_and(|agent| !agent.enrolling && !agent.enrolled)
        {
            self.enrol(host);
        }
    }

    fn enrol(&mut self, host: HostIndex) {
        let config_errors = &self.hosts[host].config_errors;
        let declares = self.scenario.services.iter().zip(&self.services).enumerate().map(
            |(service, (spec, name))| {
                let declaration = Declaration {
                    port: if config_errors[service] > 0 { 81 } else { 80 },
                    probe: spec.probe.then(|| "GET /".into()),
                    balancer: spec.has_balancer.then(|| {
                        if spec.has_target_group { "group" } else { Declaration::OWN_BALANCER }
                            .into()
                    }),
                    channel: None,
                    notifies: false,
                    beside_fallback: spec.beside_fallback,
                    declines_jobs: self.jobs.opted_out.contains(&(host, service)),
                    backs_up: self.scenario.backs_up(host, service),
                };
                (name.clone(), declaration)
            },
        );
        let node = &self.hosts[host];
        let mut enrolment = Enrolment {
            host: node.name.clone(),
            state: node.state.clone(),
            address: ([10, 0, 0, u8::try_from(host % 250).unwrap_or(0)], 7100).into(),
            zone: self.zone(host),
            declares: declares.collect(),
            level: SUPPORTED_LEVEL,
            former_states: self.former_states(host),
            ledger_incarnation: None,
            migrated: Default::default(),
            migrated_before: Default::default(),
            holdings: Default::default(),
            kept_data: Default::default(),
            system: None,
        };
        if self.scenario.has_recoveries {
            self.add_disk(host, &mut enrolment);
        }
        if let Some(agent) = &mut self.hosts[host].agent {
            agent.enrolling = true;
        }
        self.submit(host, Origin::Enrolment, Mutation::Enrol(enrolment));
    }

    /// The proposer id of the agent's current run.
    fn proposer(&self, host: HostIndex) -> String {
        format!("{}.{}", self.hosts[host].name, self.hosts[host].run_count)
    }

    /// Sends a proposal, and retries until it gets a reply.
    pub(super) fn submit(&mut self, host: HostIndex, origin: Origin, mutation: Mutation) {
        let run = self.hosts[host].run_count;
        let proposer = self.proposer(host);
        let Some(agent) = &mut self.hosts[host].agent else { return };
        agent.sequence += 1;
        let command = Self::command(proposer, agent.sequence, mutation);
        let proposal = self.add_proposal(host, origin, command);
        self.schedule(0, SimEvent::SendProposal { host, run, proposal });
    }

    pub(super) fn on_reply(&mut self, proposal: usize, run: u64) {
        let host = self.proposals[proposal].host;
        let origin = self.proposals[proposal].origin;
        if self.proposals[proposal].done || self.hosts[host].run_count != run {
            return;
        }
        if let Origin::Client { push } = origin {
            self.proposals[proposal].done = true;
            let reply = self.proposals[proposal].reply.clone();
            return self.on_client_reply(push, reply);
        }
        if self.hosts[host].agent.is_none() {
            return;
        }
        if matches!(origin, Origin::Job) && !self.is_awake(host) {
            return self.schedule(500, SimEvent::ReplyArrives { proposal, run });
        }
        self.proposals[proposal].done = true;
        let Some(reply) = self.proposals[proposal].reply.clone() else { return };
        match origin {
            Origin::Machine { service, id } => {
                let elapsed = self.proposal_age(proposal);
                let answer = match reply {
                    Reply::Refused(refusal) => Answer::Refused(refusal.to_string()),
                    _ => Answer::Accepted,
                };
                self.deliver(
                    host,
                    service,
                    run,
                    Event::ReportAnswered { id, answer, took: elapsed },
                );
            }
            Origin::Enrolment => {
                let Some(agent) = &mut self.hosts[host].agent else { return };
                agent.enrolling = false;
                agent.enrolled = !matches!(reply, Reply::Refused(_));
                if !agent.enrolled {
                    return self.schedule(REFUSED_RETRY_MS, SimEvent::RetryEnrolment { host, run });
                }
                agent.enrolment_revision = self.proposals[proposal].revision;
                self.schedule(1, SimEvent::DeliverState { host });
            }
            Origin::Job => self.on_job_reply(host, proposal, &reply),
            Origin::Client { .. } | Origin::Detached => (),
        }
    }

    /// Delivers the committed state to a host.
    pub(super) fn deliver_state(&mut self, host: HostIndex) {
        self.hosts[host].is_delivery_pending = false;
        if self.hosts[host].agent.is_none() {
            return;
        }
        let reaches_leader = self.leader().is_some_and(|leader| self.are_connected(host, leader));
        if !reaches_leader {
            self.hosts[host].is_delivery_pending = true;
            return self.schedule(300, SimEvent::DeliverState { host });
        }
        let stale = self.stale_state(host);
        if stale.is_some() {
            // The agent will soon ask another cluster member.
            self.hosts[host].is_delivery_pending = true;
            self.schedule(500, SimEvent::DeliverState { host });
        }
        let fleet = stale.unwrap_or_else(|| self.fleet.clone());
        let mut assignment = fleet.assignment(&self.hosts[host].name);
        let is_own_record =
            assignment.state.as_ref().is_none_or(|state| *state == self.hosts[host].state);
        // Below level 5, the fleet does not record `beside_fallback` and `jobs = false`. Once the
        // level has risen, the host must enrol again to declare them.
        let mut recorded =
            fleet.hosts.get(&self.hosts[host].name).into_iter().flat_map(|record| &record.services);
        let is_key_unknown = assignment.level >= model::fleet::LEVEL_5
            && recorded.any(|(name, host_service)| {
                let Some(service) = self.service_number(name) else { return false };
                (self.scenario.service(service).beside_fallback
                    && !host_service.declaration.beside_fallback)
                    || (self.jobs.opted_out.contains(&(host, service))
                        && !host_service.declaration.declines_jobs)
            });
        let proposer = self.proposer(host);
        let Some(agent) = &mut self.hosts[host].agent else { return };
        // Some members lag, so each run of an agent ignores states older than the newest that it
        // has seen.
        let is_retry = agent.view == Some(assignment.revision) && agent.unsaved.is_some();
        let is_seen = agent.view.is_some_and(|view| assignment.revision <= view) && !is_retry;
        if !agent.enrolled || is_seen {
            return;
        }
        agent.view = Some(assignment.revision);
        agent.level = assignment.level;
        let mut hooks =
            self.services.iter().enumerate().filter(|(it, _)| self.scenario.backs_up(host, *it));
        let is_hook_unknown = hooks.any(|(_, name)| assignment.without_backup.contains(name));
        let needs_enrolment = !agent.enrolling
            && (assignment.needs_enrolment(&proposer, agent.enrolment_revision)
                || is_hook_unknown
                || is_key_unknown
                || agent.awaited_level.is_some_and(|level| assignment.level >= level));
        if assignment.enrolled && is_own_record && needs_enrolment {
            self.enrol(host);
        }
        let Some(agent) = &mut self.hosts[host].agent else { return };
        if !assignment.enrolled || !is_own_record {
            if !agent.enrolling && !self.hosts[host].terminated {
                self.schedule(ENROL_RETRY_MS, SimEvent::DeliverState { host });
                self.hosts[host].is_delivery_pending = true;
                self.enrol_again(host, &fleet);
            }
            return;
        }
        if self.scenario.has_recoveries {
            self.save_checkpoints(host, &mut assignment);
        }
        if let Some(agent) = &mut self.hosts[host].agent {
            agent.jobs.assigned.clone_from(&assignment.jobs);
        }
        self.assign(host, assignment);
    }

    /// The stale member's state, if that member answers this time.
    fn stale_state(&mut self, host: HostIndex) -> Option<Arc<Fleet>> {
        let node = &self.hosts[host];
        let has_host = |fleet: &&Arc<Fleet>| {
            let record = fleet.hosts.get(&node.name);
            record.is_some_and(|record| record.departed.is_none() && record.state == node.state)
        };
        let stale = node.stale_view.as_ref().filter(has_host).cloned()?;
        self.rng.one_in(2).then_some(stale)
    }

    pub(super) fn restart_agent(&mut self, host: HostIndex) {
        self.kill_agent(host);
        self.schedule(50, SimEvent::StartAgent { host });
    }

    fn enrol_again(&mut self, host: HostIndex, fleet: &Arc<Fleet>) {
        // A removed or terminated host must not rejoin automatically.
        let departed =
            fleet.hosts.get(&self.hosts[host].name).is_some_and(|record| record.departed.is_some());
        if !departed {
            self.enrol(host);
        }
    }

    fn assign(&mut self, host: HostIndex, mut assignment: Assignment) {
        let run = self.hosts[host].run_count;
        for service in 0..self.services.len() {
            let name = self.services[service].clone();
            if let Some(assigned) = assignment.services.remove(&name) {
                let event = Event::Assigned {
                    revision: assignment.revision,
                    assignment: Box::new(assigned),
                };
                self.deliver(host, service, run, event);
            }
        }
    }

    pub(super) fn send_sighting(&mut self, host: HostIndex, run: u64) {
        let node = &self.hosts[host];
        if node.run_count != run || node.agent.is_none() {
            return;
        }
        self.schedule(SIGHTING_INTERVAL_MS, SimEvent::SendSighting { host, run });
        self.tick_jobs(host);
        let enrolled = self.hosts[host].agent.as_ref().is_some_and(|agent| agent.enrolled);
        let Some(leader) = self.leader() else { return };
        if enrolled
            && self.is_awake(host)
            && self.is_awake(leader)
            && self.network.can_send(host, leader)
            && !self.should_drop_message()
        {
            let delay = self.message_latency();
            let reports = self.service_sightings(host);
            self.schedule(delay, SimEvent::SightingArrives { host, reports });
            self.fetch_secrets(host);
        }
    }
}
