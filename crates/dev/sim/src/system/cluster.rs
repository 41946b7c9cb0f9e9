//! The log and its leader. Nothing is committed without a majority of the voters.

use std::time::Duration;

use model::{
    HostId, Revision, Timestamp,
    fleet::{Command, Mutation, Reply},
    planner::{self, Hold, Sightings},
    time::WallTime,
};

use super::World;
use crate::{HostIndex, SimTime, gates::PlanTime};

const SILENT_AFTER: Duration = Duration::from_secs(4);
/// The interval of status reports and deadline checks, in milliseconds.
const TICK_MS: u64 = 1000;
/// Entries within this many milliseconds share one plan and one assignment.
const BATCH_MS: u64 = 150;

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) names: Vec<HostId>,
    pub(super) voters: Vec<HostIndex>,
    pub(super) leader: Option<(HostIndex, Sightings)>,
    pub(super) holds: Vec<Hold>,
    /// The last plan had nothing to propose.
    pub(super) is_idle: bool,
    /// With gates: when the leader planned last.
    pub(super) plan_time: PlanTime,
    is_plan_due: bool,
    wake: SimTime,
}

impl Cluster {
    pub(super) fn new(voters: usize) -> Self {
        Self { voters: (0..voters).collect(), ..Self::default() }
    }
}

impl World {
    fn can_lead(&self, host: HostIndex) -> bool {
        let voters = &self.cluster.voters;
        let connected = voters.iter().filter(|voter| self.is_connected(**voter)).count();
        self.nodes[host].agent.is_some()
            && (voters.len() == 1 || self.is_connected(host) && voters.len() < 2 * connected)
    }

    pub(super) fn leader(&self) -> Option<HostIndex> {
        self.cluster.leader.as_ref().map(|(host, _)| *host).filter(|host| self.can_lead(*host))
    }

    pub(super) fn reaches_leader(&self, host: HostIndex) -> bool {
        self.leader().is_some_and(|leader| {
            leader == host || self.is_connected(host) && self.is_connected(leader)
        })
    }

    pub(super) fn tick(&mut self) {
        let now = Timestamp(self.at);
        if self.leader().is_none() {
            let candidates: Vec<HostIndex> =
                self.cluster.voters.iter().copied().filter(|it| self.can_lead(*it)).collect();
            let elected = (!candidates.is_empty()).then(|| *self.rng.pick(&candidates));
            self.cluster.leader = elected.map(|host| (host, Sightings::new(SILENT_AFTER, now)));
            self.cluster.plan_time.term += 1;
            self.cluster.wake = 0;
        }
        for host in 0..self.nodes.len() {
            if self.reaches_leader(host)
                && self.nodes[host].agent.as_ref().is_some_and(|agent| agent.is_enrolled)
                && let Some((_, sightings)) = &mut self.cluster.leader
            {
                let name = &self.cluster.names[host];
                if !sightings.has_reported(name) || sightings.is_silent(name, now) {
                    self.cluster.wake = 0;
                }
                sightings.record_report(name, now);
            }
            if !self.cluster.is_plan_due {
                self.send_assignment(host);
            }
            self.step_guard(host, None);
            self.step_agent(host);
            self.check_trial_ends(host);
        }
        if self.cluster.wake <= self.at {
            self.plan_soon();
        }
        self.schedule(TICK_MS, Self::tick);
    }

    /// Proposes until the fleet answers. A proposal on its way can outlive its agent.
    pub(super) fn propose(
        &mut self,
        host: HostIndex,
        mutation: Mutation,
        on_reply: impl FnOnce(&mut Self, bool) + 'static,
    ) {
        let run_id = move |world: &Self| world.nodes[host].agent.as_ref().map(|agent| agent.run_id);
        let sender = run_id(self);
        let is_sent = self.reaches_leader(host);
        let delay = if is_sent { self.latency() } else { TICK_MS / 2 };
        self.schedule(delay, move |world| {
            let is_alive = run_id(world) == sender;
            // Drop an enrolment whose agent has restarted since. A real agent recovers from such a
            // late enrolment by enrolling again, which the service simulation
            // (`crate::world`) covers.
            if is_sent
                && world.leader().is_some()
                && (is_alive || !matches!(mutation, Mutation::Enrol(_)))
            {
                let is_accepted = !matches!(world.commit(mutation), Reply::Refused(_));
                let reply_latency = world.latency();
                if is_alive {
                    world.schedule_for_agent(host, reply_latency, move |world| {
                        on_reply(world, is_accepted);
                    });
                }
            } else if is_alive {
                world.propose(host, mutation, on_reply);
            }
        });
    }

    pub(super) fn commit(&mut self, mutation: Mutation) -> Reply {
        let revision = Revision(self.fleet.revision.0 + 1);
        self.check_proposal(&mutation);
        let command =
            Command { proposer: String::new(), sequence: revision.0, at: WallTime(0), mutation };
        let before = self.gates.is_some().then(|| self.fleet.clone());
        let reply = self.fleet.apply(revision, &command);
        self.committed.push(command.clone());
        self.trace(|| {
            format!(
                "#{revision} {} -> {reply:?}",
                serde_json::to_string(&command.mutation).unwrap_or_default()
            )
        });
        self.check_entry();
        self.check_gated_entry(before, &command, &reply);
        self.plan_soon();
        reply
    }

    fn plan_soon(&mut self) {
        self.cluster.is_idle = false;
        if !std::mem::replace(&mut self.cluster.is_plan_due, true) {
            self.schedule(BATCH_MS, |world| {
                world.cluster.is_plan_due = false;
                world.plan();
                (0..world.nodes.len()).for_each(|host| world.send_assignment(host));
            });
        }
    }

    fn plan(&mut self) {
        let now = Timestamp(self.at);
        let leads = self.leader().is_some();
        let poll = self.poll_sources().unwrap_or(SimTime::MAX);
        let Cluster { names, voters, leader, wake, .. } = &mut self.cluster;
        *wake = 0;
        let Some((leader, sightings)) = leader.as_mut().filter(|_| leads) else { return };
        sightings.set_voters(
            names[*leader].clone(),
            voters.iter().map(|voter| names[*voter].clone()).collect(),
        );
        sightings.observe(&self.fleet, now);
        let plan = planner::plan(&self.fleet, sightings, now);
        *wake = plan.wake.map_or(poll, |wake| poll.min(wake.0));
        self.check_gated_plan(&plan);
        self.cluster.holds = plan.holds.into_iter().map(|(hold, _)| hold).collect();
        self.cluster.is_idle = plan.mutations.is_empty();
        self.check_holds();
        for mutation in plan.mutations {
            self.commit(mutation);
        }
    }
}
