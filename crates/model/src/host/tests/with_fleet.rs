//! The host machine with the real fleet machine and planner. In a normal run, the fleet refuses no
//! report.

use std::collections::BTreeMap;

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::{
    HostId, ServiceName,
    fleet::{Command, Declaration, Enrolment, Fleet, Mutation, Operator, Reply, Report, Request},
    host::{Answer, Event, Exit, ReportId},
    planner::{self, Sightings},
    time::WallTime,
};

/// A fleet of one host, and the leader's in-memory state.
pub(super) struct RealFleet {
    fleet: Fleet,
    sightings: Sightings,
    sequence: u64,
    refusals: Vec<String>,
}

fn h1() -> HostId {
    "h1".parse().unwrap()
}

fn web() -> ServiceName {
    "web".parse().unwrap()
}

impl RealFleet {
    fn apply(&mut self, mutation: Mutation) -> Reply {
        self.sequence += 1;
        let command =
            Command { proposer: "h1.x".into(), sequence: self.sequence, at: WallTime(0), mutation };
        self.fleet.apply(Revision(self.sequence), &command)
    }
}

impl World {
    pub(super) fn propose_to_real_fleet(&mut self, id: ReportId, report: Report) {
        let Some(real) = &mut self.fleet else { return };
        let reply =
            real.apply(Mutation::Report { host: h1(), service: web(), report: report.clone() });
        let answer = match reply {
            Reply::Refused(refusal) => {
                real.refusals.push(format!("{report:?}: {refusal}"));
                Answer::Refused(refusal.to_string())
            }
            _ => Answer::Accepted,
        };
        self.reports.push(report);
        self.plan();
        self.send_after(10, Event::ReportAnswered { id, answer, took: Duration::from_millis(10) });
    }

    /// Runs the planner until it is idle, and delivers the new assignment.
    fn plan(&mut self) {
        let Some(real) = &mut self.fleet else { return };
        for _ in 0..20 {
            real.sightings.record_report(&h1(), self.now);
            real.sightings.observe(&real.fleet, self.now);
            let plan = planner::plan(&real.fleet, &real.sightings, self.now);
            if plan.mutations.is_empty() {
                break;
            }
            for mutation in plan.mutations {
                real.apply(mutation);
            }
        }
        if let Some(assignment) = real.fleet.assignment(&h1()).services.remove(&web()) {
            self.assignment = assignment;
            self.assign();
        }
    }

    fn submit(&mut self, request: Request) -> Reply {
        let by = Operator::new("test", "test");
        let reply = self
            .fleet
            .as_mut()
            .map(|real| real.apply(Mutation::Request { service: web(), by, request }))
            .unwrap();
        self.plan();
        reply
    }

    /// Pushes the release, and runs its migration and rollout to the end.
    fn push(&mut self, id: &str) {
        let reply = self.submit(Request::Push {
            release: release(id),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        });
        assert!(matches!(reply, Reply::Accepted(_)), "{reply:?}");
        let migrate = format!("migrate {id}");
        assert!(
            self.run_until(secs(10), |world| world.actions.contains(&migrate)),
            "{:?}",
            self.actions
        );
        self.run(secs(2));
        self.end_migration(Exit::Code(0));
        for _ in 0..200 {
            self.run(secs(1));
            self.plan();
        }
        let active =
            self.fleet.as_ref().and_then(|real| real.fleet.services[&web()].active().cloned());
        assert_eq!(active, None, "{:?}", self.host.sighting(self.now));
    }

    fn refusals(&self) -> &[String] {
        self.fleet.as_ref().map_or(&[], |real| &real.refusals)
    }
}

fn with_real_fleet(setup: Setup) -> World {
    let mut world = World::new(setup, Ledger::default(), idle_assignment(None));
    world.now = crate::Timestamp(1_000_000);
    let sightings = Sightings::new(secs(3_600), world.now);
    let mut real = RealFleet { fleet: Fleet::default(), sightings, sequence: 0, refusals: vec![] };
    let declares = BTreeMap::from([(
        web(),
        Declaration {
            port: 80,
            probe: None,
            balancer: Some("web".into()),
            channel: None,
            notifies: false,
            beside_fallback: false,
            declines_jobs: false,
            backs_up: false,
        },
    )]);
    let enrolment = Enrolment {
        host: h1(),
        state: "s1".into(),
        address: "127.0.0.1:7000".parse().unwrap(),
        zone: None,
        declares,
        level: 1,
        former_states: Vec::new(),
        ledger_incarnation: None,
        migrated: Default::default(),
        migrated_before: Default::default(),
        holdings: Default::default(),
        kept_data: Default::default(),
        system: None,
    };
    let reply = real.apply(Mutation::Enrol(enrolment));
    assert_eq!(reply, Reply::Done);
    world.fleet = Some(Box::new(real));
    world.boot();
    world.run(secs(1));
    world
}

#[test]
fn consecutive_pushes_complete() {
    for setup in [WITH_BALANCER, PROBE_ONLY, NO_CHECKS] {
        let mut world = with_real_fleet(setup);
        world.push("a");
        assert_eq!(world.running(), Some("a"), "{setup:?}");
        world.push("b");
        assert_eq!(world.running(), Some("b"), "{setup:?}");
        assert_eq!(world.refusals(), [""; 0], "{setup:?}");
        assert_eq!(world.assignment.current, Some(release("b")));
        assert_eq!(world.assignment.availability, Availability::In);
    }
}

#[test]
fn host_and_fleet_agree_after_a_rollback() {
    for behaviour in [
        Behaviour { in_service_after: None, ..HEALTHY },
        Behaviour { healthy_after: None, ..HEALTHY },
        Behaviour { exits_after: Some((Duration::from_millis(100), 3)), ..HEALTHY },
    ] {
        let mut world = with_real_fleet(WITH_BALANCER);
        world.push("a");
        world.set_behaviour("b", behaviour);
        world.push("b");
        assert_eq!(world.running(), Some("a"));
        assert_eq!(world.refusals(), [""; 0]);
        assert_eq!(world.assignment.current, Some(release("a")));
        assert_eq!(world.assignment.availability, Availability::In);
        assert_eq!(world.report_count("failed"), 1, "{:?}", world.report_names());
    }
}

#[test]
fn drained_host_recovers_from_a_broken_slot() {
    // The maintenance continues: the host gets a new slot, and is admitted normally.
    let mut world = with_real_fleet(WITH_BALANCER);
    world.push("a");
    world.submit(Request::Drain { host: h1() });
    world.run(secs(30));
    world.clear_history();
    world.submit(Request::BreakSlot { host: h1() });
    world.run(secs(30));
    assert_eq!(world.running(), None, "it stays out: {:?}", world.actions);
    let change = world.assignment.change.clone().expect("the host should get a new slot");
    assert_eq!((change.phase, change.park), (PhaseKind::Parked, true));
    world.submit(Request::Admit { host: h1() });
    assert!(world.run_until(secs(60), |world| world.assignment.availability == Availability::In));
    assert_eq!(world.refusals(), [""; 0]);

    // The maintenance ends before the host sees a new slot: the host returns to service by itself.
    world.submit(Request::Drain { host: h1() });
    world.run(secs(30));
    world.partitioned = true;
    world.submit(Request::BreakSlot { host: h1() });
    world.submit(Request::Admit { host: h1() });
    world.partitioned = false;
    assert_eq!(world.assignment.change, None);
    world.assign();
    assert!(world.run_until(secs(60), |world| world.assignment.availability == Availability::In));
    assert_eq!(world.running(), Some("a"));
    world.run(secs(10));
    assert_eq!(world.host.ledger().change, None, "{:?}", world.host.sighting(world.now));
}

#[test]
fn lost_release_is_reported_and_restaged() {
    let mut world = with_real_fleet(WITH_BALANCER);
    world.push("a");
    world.clear_history();
    world.staged.clear();
    world.stage_faults = 1;
    world.crash();
    let is_staged = |world: &World| world.assignment.staged.contains(&release("a").id);
    assert!(
        world.run_until(secs(20), |world| !is_staged(world)),
        "the loss was not reported: {:?}",
        world.report_names()
    );
    assert!(world.run_until(secs(60), is_staged), "not staged again: {:?}", world.report_names());
    assert_eq!(world.report_names().last().map(String::as_str), Some("staged a"));
    assert_eq!(world.report_count("not staged a"), 2, "one for the loss, one for the failed fetch");
    assert_eq!(world.running(), Some("a"), "the process keeps running");
    assert_eq!(world.refusals(), [""; 0]);
}

#[test]
fn drain_admit_and_restart_complete() {
    let mut world = with_real_fleet(WITH_BALANCER);
    world.push("a");
    world.clear_history();
    world.submit(Request::Drain { host: h1() });
    world.run(secs(30));
    assert_eq!(world.actions, ["leave", "stop"]);
    world.submit(Request::Admit { host: h1() });
    world.run(secs(60));
    assert_eq!(world.actions, ["leave", "stop", "start a", "join"]);
    world.clear_history();
    world.submit(Request::Restart);
    for _ in 0..60 {
        world.run(secs(1));
        world.plan();
    }
    assert_eq!(world.actions, ["leave", "stop", "start a", "join"]);
    assert_eq!(world.refusals(), [""; 0]);
    assert_eq!(world.assignment.availability, Availability::In);
}
