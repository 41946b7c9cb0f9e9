//! Gates, alarms and freezes, with the real planner and hosts in virtual time.

mod alarms;
mod approvals;
mod assets;
mod policies;
mod rechecks;
mod rollbacks;
mod windows_and_freezes;

use std::time::Duration;

use super::{
    harness::Harness,
    script::{release, run_commands},
};
use crate::{
    RolloutId, ServiceName,
    fleet::*,
    planner::{AlarmReading, GateState, WindowReading, preview, wanted_alarms},
    policy::*,
};

const SECOND: Duration = Duration::from_secs(1);
const OPEN: WindowReading = WindowReading::Open { closes_in: None };

fn web() -> ServiceName {
    "web".parse().unwrap()
}

/// An authenticated deployer.
pub(super) fn person(name: &str) -> Operator {
    Operator {
        caller: Some(Box::new(Caller::new("certificate", name))),
        ..Operator::new("", "because")
    }
}

pub(super) fn approval(at: GatePoint) -> Gate {
    Gate { name: at.label().into(), at, approvals: 1, ..Gate::default() }
}

pub(super) fn alarm(query: &str, action: AlarmAction) -> Alarm {
    let source = AlarmSource::Prometheus { url: "http://localhost".into(), query: query.into() };
    Alarm { name: "errors".into(), source, lasting: DEFAULT_LASTING, then: action }
}

fn push(name: &str, policy: Option<Policy>) -> Request {
    Request::Push {
        release: release(name),
        policy,
        provenance: Default::default(),
        options: Default::default(),
    }
}

#[track_caller]
fn assert_refused(reply: &Reply, expected_text: &str) {
    assert!(
        matches!(reply, Reply::Refused(refusal) if refusal.to_string().contains(expected_text)),
        "{reply:?}"
    );
}

struct Fixture {
    harness: Harness,
    /// The leader's reading of the deploy window, recorded every second. `None` records nothing.
    window: Option<WindowReading>,
    /// The leader's reading of each alarm, recorded every second. `None` records nothing.
    alarm: Option<AlarmReading>,
}

impl Fixture {
    /// Creates a fleet that runs the release `a`. A change takes 17 s.
    fn new(hosts: u32, edit: impl FnOnce(&mut Policy)) -> Self {
        let harness = run_commands(&format!("fleet hosts={hosts} running=a"));
        let mut fixture = Self { harness, window: Some(OPEN), alarm: Some(AlarmReading::Quiet) };
        fixture.set_policy(edit);
        fixture
    }

    fn service(&self) -> &Service {
        &self.harness.fleet.services[&web()]
    }

    fn set_policy(&mut self, edit: impl FnOnce(&mut Policy)) {
        let mut policy = self.service().policy.clone();
        edit(&mut policy);
        assert_eq!(self.submit_as_operator(Request::SetPolicy { policy }), Reply::Done);
    }

    fn submit(&mut self, by: Operator, request: Request) -> Reply {
        self.harness.apply(Mutation::Request { service: web(), by, request })
    }

    fn submit_as_operator(&mut self, request: Request) -> Reply {
        self.submit(Operator { rights: Rights::ALL, ..person("olga") }, request)
    }

    fn push(&mut self, name: &str) -> RolloutId {
        let Reply::Accepted(id) = self.submit(person("ann"), push(name, None)) else {
            panic!("not accepted")
        };
        id
    }

    fn approve(&mut self, name: &str, rollout: RolloutId) -> Reply {
        self.submit(person(name), Request::Approve { rollout, gate: None })
    }

    fn assert_step_refused(&mut self, step: Step) {
        let reply = self.harness.apply(Mutation::Plan {
            service: web(),
            planned_at: self.service().changed,
            steps: vec![step],
        });
        assert!(
            matches!(&reply, Reply::Planned(results) if matches!(results[..], [Err(Refusal::Rejected(_))])),
            "{reply:?}"
        );
    }

    fn join(&mut self, host: &str) {
        self.harness.join(&host.parse().unwrap(), &[web()], 80);
    }

    /// Advances time, and returns the hosts' releases, ordered by host name.
    fn wait(&mut self, seconds: u32) -> String {
        let harness = &mut self.harness;
        for _ in 0..seconds {
            if let Some(reading) = &self.window {
                harness.sightings.record_window(&Window::default(), reading.clone(), harness.now);
            }
            if let Some(reading) = &self.alarm {
                for query in wanted_alarms(&harness.fleet) {
                    harness.sightings.record_alarm(
                        &query,
                        reading.clone(),
                        harness.now,
                        5 * SECOND,
                    );
                }
            }
            let until = harness.now + SECOND;
            while harness.step(until) {}
        }
        let service = web();
        let hosts = harness.fleet.hosts_declaring(&service);
        hosts
            .map(|(_, host_service)| host_service.current_id().map_or("-", |id| id.as_str()))
            .collect()
    }

    /// The name of each hold, and whether it needs a person.
    fn holds(&self) -> Vec<(&str, bool)> {
        self.harness.holds.iter().map(|(hold, _)| (hold.why.name(), hold.needs_person)).collect()
    }

    fn phase(&self, id: RolloutId) -> &str {
        self.service().rollouts()[&id].phase.label()
    }
}
