//! A test harness that runs a leader and its hosts in virtual time.

use std::{collections::BTreeSet, time::Duration};

use super::actor::FakeHost;
use crate::{
    HostId, Revision, ServiceName, Timestamp,
    fleet::{
        Command, Declaration, Enrolment, Event, Fleet, Mutation, Operator, Reply, Request,
        SUPPORTED_LEVEL,
    },
    planner::{Hold, Sightings, plan},
    time::WallTime,
};

pub(super) const SILENT_AFTER: Duration = Duration::from_secs(10);

pub(super) struct Harness {
    pub(super) fleet: Fleet,
    pub(super) sightings: Sightings,
    pub(super) now: Timestamp,
    pub(super) actors: Vec<FakeHost>,
    pub(super) silent: BTreeSet<HostId>,
    pub(super) holds: Vec<(Hold, Option<Duration>)>,
    /// The events that the test has not consumed yet.
    pub(super) events: Vec<(Timestamp, Event)>,
    wake: Option<Timestamp>,
    sequence: u64,
}

impl Harness {
    pub(super) fn new() -> Self {
        Self {
            fleet: Fleet::default(),
            sightings: Sightings::new(SILENT_AFTER, Timestamp(0)),
            now: Timestamp(0),
            actors: Vec::new(),
            silent: BTreeSet::new(),
            holds: Vec::new(),
            events: Vec::new(),
            wake: None,
            sequence: 0,
        }
    }

    /// Enrols and starts a host with these services.
    pub(super) fn join(&mut self, host: &HostId, services: &[ServiceName], port: u16) {
        self.enrol(host, services, port);
        for service in services {
            self.actors.push(FakeHost::new(host.clone(), service.clone()));
        }
    }

    pub(super) fn enrol(&mut self, host: &HostId, services: &[ServiceName], port: u16) {
        let declaration = || Declaration {
            port,
            probe: None,
            balancer: None,
            channel: None,
            notifies: false,
            beside_fallback: false,
            declines_jobs: false,
            backs_up: false,
        };
        let enrolment = Enrolment {
            host: host.clone(),
            state: format!("state of {host}"),
            address: "127.0.0.1:1".parse().unwrap(),
            zone: None,
            declares: services.iter().map(|service| (service.clone(), declaration())).collect(),
            level: SUPPORTED_LEVEL,
            former_states: Vec::new(),
            ledger_incarnation: None,
            migrated: Default::default(),
            migrated_before: Default::default(),
            holdings: Default::default(),
            kept_data: Default::default(),
            system: None,
        };
        assert_eq!(self.apply(Mutation::Enrol(enrolment)), Reply::Done);
    }

    pub(super) fn apply(&mut self, mutation: Mutation) -> Reply {
        self.sequence += 1;
        let command = Command {
            proposer: "test".into(),
            sequence: self.sequence,
            at: WallTime(self.now.0),
            mutation,
        };
        let revision = Revision(self.fleet.revision.0 + 1);
        let reply = self.fleet.apply(revision, &command);
        crate::test_log::save(revision, &command);
        let new_events =
            self.fleet.events.iter().rev().take_while(|event| event.revision == revision);
        let mut new_events: Vec<Event> = new_events.map(|event| Event::clone(event)).collect();
        new_events.reverse();
        self.events.extend(new_events.into_iter().map(|event| (self.now, event)));
        reply
    }

    pub(super) fn submit(&mut self, service: &ServiceName, request: Request) -> Reply {
        let by = Operator::new("ann", "because");
        self.apply(Mutation::Request { service: service.clone(), by, request })
    }

    /// Simulates a leader change, which discards all sightings.
    pub(super) fn change_leader(&mut self) {
        self.sightings = Sightings::new(SILENT_AFTER, self.now);
    }

    /// Runs the hosts and the planner until they are idle, without advancing time.
    pub(super) fn run_until_idle(&mut self) {
        for round in 0.. {
            let has_reported = self.run_hosts();
            self.sightings.observe(&self.fleet, self.now);
            let plan = plan(&self.fleet, &self.sightings, self.now);
            let busy = has_reported || !plan.mutations.is_empty();
            self.holds = plan.holds;
            self.wake = plan.wake;
            for mutation in plan.mutations {
                let reply = self.apply(mutation.clone());
                assert!(round < 500, "livelock at {:?}: {mutation:?} got {reply:?}", self.now);
            }
            if !busy {
                return;
            }
        }
    }

    fn run_hosts(&mut self) -> bool {
        let mut has_reported = false;
        for index in 0..self.actors.len() {
            self.actors[index].tick(self.now);
            let host = self.actors[index].host.clone();
            let service = self.actors[index].service.clone();
            if self.silent.contains(&host) {
                continue;
            }
            let mut assignment = self.fleet.assignment(&host);
            let Some(assigned) = assignment.services.remove(&service) else { continue };
            self.sightings.record_report(&host, self.now);
            self.actors[index].assign(assigned, self.now);
            if let Some(report) = self.actors[index].next_report(self.now) {
                let reply = self.apply(Mutation::Report { host, service, report: report.clone() });
                self.actors[index].handle_reply(&report, &reply, self.now);
                has_reported = true;
            }
        }
        has_reported
    }

    /// The time of the next timer.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let hosts = self.actors.iter().filter_map(FakeHost::next_deadline);
        hosts.chain(self.wake).filter(|deadline| self.now < *deadline).min()
    }

    /// Advances to the next timer, or to `until` if that is earlier. Returns whether a timer was
    /// due.
    pub(super) fn step(&mut self, until: Timestamp) -> bool {
        self.run_until_idle();
        let next = self.next_deadline().filter(|next| *next <= until);
        self.now = next.unwrap_or(until);
        self.run_until_idle();
        next.is_some()
    }

    pub(super) fn actors_of<'a>(
        &'a mut self,
        host: &'a HostId,
    ) -> impl Iterator<Item = &'a mut FakeHost> {
        self.actors.iter_mut().filter(move |actor| actor.host == *host)
    }
}
