//! The log and its leader. This models Raft without openraft: there is one log, commits need a
//! majority, a deposed leader may not know it yet, and proposals can be lost, delayed or committed
//! without a reply.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use model::{
    Revision, ServiceName, Timestamp,
    fleet::{Command, Fleet, Mutation, Obstacle, Refusal, Rejection, Reply},
    host::Sighting,
    planner::{self, Sightings},
};

use super::{
    Origin, Proposal, SimEvent, World,
    trace::{describe_mutation, describe_reply},
};
use crate::{
    HostIndex, SimTime,
    coverage::{ELECTED, Exception, Group, hold_label},
    gates::PlanTime,
    invariants::AppliedEntry,
};

/// The time without a report after which a host counts as silent.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(10);
/// The maximum delay of a late proposal.
const MAX_DELAY_MS: u64 = 120_000;
/// How long an agent waits for a reply before it retries.
const REPLY_TIMEOUT_MS: u64 = 5_000;
/// The delay before an agent tries another member.
const RETRY_DELAY_MS: u64 = 200;
/// The delay before a fully refused plan is retried, in milliseconds.
const REFUSED_RETRY_MS: u64 = 1_000;

/// An agent that considers itself the leader. Only the most recently elected agent really leads.
pub(crate) struct Leader {
    pub(crate) host: HostIndex,
    pub(crate) term: u64,
    pub(crate) sightings: Sightings,
    /// Its last view of the fleet, once it is deposed.
    pub(super) deposed_view: Option<Arc<Fleet>>,
    pending: VecDeque<Mutation>,
    is_plan_scheduled: bool,
    /// The leader waits before it retries a refused plan. Services that share a database are
    /// planned from the same state, so one service's plan can invalidate another's. So can a job's
    /// start, which does not change its service's revision.
    is_backing_off: bool,
    wake: Option<SimTime>,
    sequence: u64,
    /// With gates: when it planned last.
    pub(super) plan_time: PlanTime,
    successors: planner::Successors,
    refused: BTreeMap<ServiceName, RefusedPlan>,
    /// The holds of its last plan.
    pub(crate) holds: Vec<planner::Hold>,
}

struct RefusedPlan {
    planned_at: Revision,
    retry_at: SimTime,
    by_job: bool,
}

impl Leader {
    /// Whether it still leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.deposed_view.is_none()
    }

    /// The mutations that it has yet to propose.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &Mutation> {
        self.pending.iter()
    }

    /// Whether the leader has something left to propose.
    pub(crate) fn is_busy(&self) -> bool {
        !self.pending.is_empty() || self.is_backing_off
    }
}

impl World {
    /// The host that leads.
    pub(crate) fn leader(&self) -> Option<HostIndex> {
        self.leaders.last().filter(|leader| leader.deposed_view.is_none()).map(|leader| leader.host)
    }

    /// The leader, if entries can be committed now.
    pub(crate) fn working_leader(&self) -> Option<HostIndex> {
        self.leader().filter(|leader| self.has_majority(*leader))
    }

    /// Appends to the log, and applies.
    pub(crate) fn commit(&mut self, command: &Command) -> Reply {
        let before = self.fleet.clone();
        let revision = model::Revision(before.revision.0 + 1);
        let reply = Arc::make_mut(&mut self.fleet).apply(revision, command);
        self.committed.push(command.clone());
        self.trace(|| {
            format!(
                "#{revision} {} -> {}",
                describe_mutation(&command.mutation),
                describe_reply(&reply)
            )
        });
        let after = self.fleet.clone();
        self.coverage.record_entry(&before, &after, &command.mutation, &reply);
        let applied = AppliedEntry {
            before: &before,
            after: &after,
            command,
            mutation: &command.mutation,
            reply: &reply,
        };
        self.record_secrets(&applied);
        self.record_job_entry(&applied);
        self.review_disks(&applied);
        self.check_invariants(|invariants, world| invariants.on_entry(world, &applied));
        self.check_gated_entry(&applied);
        self.review_completion();
        self.storage.assign_backup_id(&before, &after);
        let events = after.events.iter().rev().take_while(|event| event.revision == revision);
        let endings = events
            .filter(|event| matches!(event.kind, model::fleet::EventKind::RolloutEnded { .. }));
        self.rollouts += endings.count() as u64;
        self.check_snapshot();
        self.broadcast_commit();
        reply
    }

    /// Periodically checks that the state survives a round trip through a snapshot.
    fn check_snapshot(&mut self) {
        self.since_snapshot += 1;
        if self.since_snapshot < self.scenario.noise.snapshot {
            return;
        }
        self.since_snapshot = 0;
        let text = serde_json::to_string(&*self.fleet);
        let restored = text.and_then(|text| serde_json::from_str::<Fleet>(&text));
        match restored {
            Ok(restored) if restored == *self.fleet => self.fleet = Arc::new(restored),
            Ok(_) => {
                self.record_violation("P11", "a snapshot differs from the original state".into());
            }
            Err(error) => {
                self.record_violation("P11", format!("a snapshot cannot be read: {error}"));
            }
        }
    }

    pub(super) fn elect(&mut self) {
        if self.working_leader().is_some() {
            return;
        }
        let candidates: Vec<HostIndex> =
            self.voters().into_iter().filter(|voter| self.has_majority(*voter)).collect();
        if candidates.is_empty() {
            return;
        }
        let host = *self.rng.pick(&candidates);
        let notice_delay = self.rng.below(3000);
        self.make_leader(host, notice_delay);
    }

    /// Makes this host the leader. The previous leader notices after `notice_delay` milliseconds.
    pub(super) fn make_leader(&mut self, host: HostIndex, notice_delay: u64) {
        if let Some(old) = self.leaders.last_mut().filter(|old| old.deposed_view.is_none()) {
            old.deposed_view = Some(self.fleet.clone());
            let term = old.term;
            if old.host == host {
                self.leaders.pop();
            } else {
                self.schedule(notice_delay, SimEvent::Deposed { term });
            }
        }
        self.terms += 1;
        let now = self.hosts[host].clock.read(self.at);
        self.trace(|| format!("h{host} leads"));
        self.coverage.hit(Group::Consensus, ELECTED);
        self.leaders.push(Leader {
            successors: planner::Successors::default(),
            host,
            term: self.terms,
            sightings: Sightings::new(SILENT_AFTER, now),
            deposed_view: None,
            pending: VecDeque::new(),
            is_plan_scheduled: false,
            is_backing_off: false,
            wake: None,
            sequence: 0,
            plan_time: PlanTime::default(),
            refused: BTreeMap::new(),
            holds: Vec::new(),
        });
        self.schedule(5, SimEvent::Plan { term: self.terms });
    }

    /// The leader's agent is gone.
    pub(super) fn remove_leader(&mut self, host: HostIndex) {
        self.leaders.retain(|leader| leader.host != host);
        self.elect_if_needed();
    }

    pub(super) fn broadcast_commit(&mut self) {
        for host in 0..self.hosts.len() {
            if !self.hosts[host].is_delivery_pending && self.hosts[host].agent.is_some() {
                self.hosts[host].is_delivery_pending = true;
                let delay = self.message_latency() + self.hosts[host].lag_ms;
                self.schedule(delay, SimEvent::DeliverState { host });
            }
        }
        if let Some(leader) = self
            .leaders
            .last_mut()
            .filter(|leader| leader.deposed_view.is_none() && !leader.is_plan_scheduled)
        {
            leader.is_plan_scheduled = true;
            let term = leader.term;
            self.schedule(1, SimEvent::Plan { term });
        }
    }

    pub(super) fn on_sighting(&mut self, host: HostIndex, reports: &[Sighting]) {
        let at = self.at;
        let name = self.hosts[host].name.clone();
        let clock = |world: &Self, leader: HostIndex| world.hosts[leader].clock.read(at);
        let Some(leader) = self.leader() else { return };
        self.hosts[host].last_seen = Some(at);
        self.record_clock(host);
        let now = clock(self, leader);
        let Some(leader) = self.leaders.last_mut() else { return };
        let was_silent = !leader.sightings.has_reported(&name)
            || leader.sightings.since_last_report(&name, now) > Duration::from_secs(2);
        leader.sightings.record_report(&name, now);
        let mut has_changed = was_silent;
        for (service, report) in self.services.iter().zip(reports) {
            leader.sightings.record_health(service, &name, report);
            has_changed |= leader.sightings.record_balancer(service, &name, report);
        }
        if has_changed && !leader.is_plan_scheduled {
            leader.is_plan_scheduled = true;
            let term = leader.term;
            self.schedule(1, SimEvent::Plan { term });
        }
    }

    pub(super) fn plan(&mut self, term: u64) {
        let Some(index) = self.leaders.iter().position(|leader| leader.term == term) else {
            return;
        };
        let host = self.leaders[index].host;
        if !self.is_awake(host) {
            // A stalled leader plans when it resumes.
            self.schedule(1000, SimEvent::Plan { term });
            return;
        }
        let now = self.hosts[host].clock.read(self.at);
        let leader = &mut self.leaders[index];
        let fleet = leader.deposed_view.clone().unwrap_or_else(|| self.fleet.clone());
        if !leader.pending.is_empty() {
            return;
        }
        leader.is_plan_scheduled = false;
        let poll = self.poll_sources(index, &fleet);
        self.leaders[index].sightings.observe(&fleet, now);
        let plan = planner::plan(&fleet, &self.leaders[index].sightings, now);
        self.check_gated_plan(index, &plan);
        let leader = &mut self.leaders[index];
        leader.holds = plan.holds.iter().map(|(hold, _)| hold.clone()).collect();
        leader.successors = plan.successors;
        let wake = plan.wake.map(|wake| self.hosts[host].clock.time_of(wake));
        let at = self.at;
        let mutations = plan.mutations;
        let leader = &mut self.leaders[index];
        let backoff_until = |mutation: &Mutation| match mutation {
            Mutation::Plan { service, planned_at, .. } => {
                let refused = leader.refused.get(service)?;
                (refused.planned_at == *planned_at && at < refused.retry_at)
                    .then_some(refused.retry_at)
            }
            _ => None,
        };
        let backoff: Option<SimTime> = mutations.iter().filter_map(backoff_until).min();
        leader.pending =
            mutations.into_iter().filter(|mutation| backoff_until(mutation).is_none()).collect();
        let wake = wake.into_iter().chain(backoff).chain(poll).min();
        let busy = !leader.pending.is_empty();
        let by_job = leader.refused.values().any(|it| it.by_job && at < it.retry_at);
        for number in 0..self.leaders[index].holds.len() {
            let name = hold_label(&self.leaders[index].holds[number].why);
            self.coverage.hit(Group::Hold, name);
        }
        self.leaders[index].is_backing_off = backoff.is_some()
            && (self.scenario.sharing_database(0).len() > 1
                || self.coverage.exempts(Exception::JobBeforePlan, by_job));
        self.check_invariants(|invariants, world| {
            invariants.check_plan(world, &world.leaders[index], &fleet)
        });
        if busy {
            let delay = self.message_latency();
            self.schedule(delay, SimEvent::Propose { term });
        } else if let Some(wake) = wake {
            let sooner = self.leaders[index]
                .wake
                .is_none_or(|scheduled| wake < scheduled || scheduled <= at);
            if sooner {
                self.leaders[index].wake = Some(wake);
                self.schedule_at(wake.max(at + 1), SimEvent::Plan { term });
            }
        }
    }

    pub(super) fn propose_planned(&mut self, term: u64) {
        let Some(index) = self.leaders.iter().position(|leader| leader.term == term) else {
            return;
        };
        let host = self.leaders[index].host;
        let Some(mutation) = self.leaders[index].pending.pop_front() else { return };
        let is_leader = self.leaders[index].deposed_view.is_none() && self.has_majority(host);
        self.leaders[index].sequence += 1;
        let sequence = self.leaders[index].sequence;
        let command =
            Self::command(format!("{}.leader.{term}", self.hosts[host].name), sequence, mutation);
        if self.gates.is_some() {
            self.plan_times
                .insert((command.proposer.clone(), sequence), self.leaders[index].plan_time);
        }
        if is_leader {
            let reply = self.commit(&command);
            self.record_refusal(index, &command.mutation, &reply);
        } else if self.rng.one_in(8) {
            // The entry had already reached the new leader, which commits it later.
            let proposal = self.add_proposal(host, Origin::Detached, command);
            let delay = self.rng.below(MAX_DELAY_MS);
            self.schedule(delay, SimEvent::ProposalArrives { proposal, from: host });
        }
        let more =
            self.leaders.iter().any(|leader| leader.term == term && !leader.pending.is_empty());
        let delay = self.message_latency() + 1;
        let next = if more { SimEvent::Propose { term } } else { SimEvent::Plan { term } };
        self.schedule(delay, next);
    }

    fn record_refusal(&mut self, index: usize, mutation: &Mutation, reply: &Reply) {
        let (Mutation::Plan { service, planned_at, .. }, Reply::Planned(results)) =
            (mutation, reply)
        else {
            return;
        };
        if results.iter().all(Result::is_err)
            && let Some(leader) = self.leaders.get_mut(index)
        {
            let by_job = results.iter().any(|result| {
                matches!(
                    result,
                    Err(Refusal::Rejected(Rejection::Blocked(Obstacle::JobRunning { .. })))
                )
            });
            let retry_at = self.at + REFUSED_RETRY_MS;
            let refused = RefusedPlan { planned_at: *planned_at, retry_at, by_job };
            leader.refused.insert(service.clone(), refused);
        }
    }

    /// Registers a proposal, and returns its index.
    pub(super) fn add_proposal(
        &mut self,
        host: HostIndex,
        origin: Origin,
        command: Command,
    ) -> usize {
        let run = self.hosts[host].run_count;
        let began = self.hosts[host].clock.read(self.at);
        self.proposals.push(Proposal {
            command,
            host,
            run,
            origin,
            sent_at: began,
            reply: None,
            revision: Revision(0),
            done: false,
        });
        self.proposals.len() - 1
    }

    /// Sends a proposal to the leader, and retries until it gets a reply.
    pub(super) fn send_proposal(&mut self, host: HostIndex, run: u64, proposal: usize) {
        if self.proposals[proposal].done
            || self.hosts[host].run_count != run
            || self.hosts[host].agent.is_none()
        {
            return;
        }
        if self.hosts[host].agent_stalls != 0 {
            return self.schedule(500, SimEvent::SendProposal { host, run, proposal });
        }
        let reaches = self
            .working_leader()
            .is_some_and(|leader| self.is_awake(leader) && self.network.can_send(host, leader));
        if !reaches || self.should_drop_message() {
            let delay = self.rng.between(RETRY_DELAY_MS, 2 * RETRY_DELAY_MS);
            return self.schedule(delay, SimEvent::SendProposal { host, run, proposal });
        }
        let noise = self.scenario.noise;
        let late = !self.settling && self.rng.per_mille(noise.late);
        let delay = if late { self.rng.below(MAX_DELAY_MS) } else { self.message_latency() };
        self.schedule(delay, SimEvent::ProposalArrives { proposal, from: host });
        if !self.settling && self.rng.per_mille(noise.twice) {
            let delay = self.rng.below(MAX_DELAY_MS);
            self.schedule(delay, SimEvent::ProposalArrives { proposal, from: host });
        }
        let timeout = self.rng.between(REPLY_TIMEOUT_MS, REPLY_TIMEOUT_MS + RETRY_DELAY_MS);
        self.schedule(timeout, SimEvent::SendProposal { host, run, proposal });
    }

    /// Commits a proposal that has reached the leader, and replies if the network allows it.
    pub(super) fn receive_proposal(&mut self, proposal: usize, from: HostIndex) {
        let Some(leader) = self.working_leader() else { return };
        if proposal < self.jobs.first_proposal {
            return;
        }
        let mut command = self.proposals[proposal].command.clone();
        if let Some(leader) = self.leaders.last() {
            leader.successors.add_to(&mut command.mutation);
        }
        let reply = self.commit(&command);
        // Without a reply, a host repeats its report until the run ends. The known seeds of the other
        // modes depend on that.
        let needs_no_reply = matches!(self.proposals[proposal].origin, Origin::Detached)
            && !self.scenario.has_recoveries;
        if needs_no_reply || !self.network.can_send(leader, from) || self.should_drop_message() {
            return;
        }
        self.proposals[proposal].reply = Some(reply);
        self.proposals[proposal].revision = self.fleet.revision;
        let run = self.proposals[proposal].run;
        let delay = self.message_latency() + 1;
        self.schedule(delay, SimEvent::ReplyArrives { proposal, run });
    }

    /// The age of a proposal, by its host's clock.
    pub(super) fn proposal_age(&self, proposal: usize) -> Duration {
        let proposal = &self.proposals[proposal];
        let now: Timestamp = self.hosts[proposal.host].clock.read(self.at);
        now.since(proposal.sent_at)
    }
}
