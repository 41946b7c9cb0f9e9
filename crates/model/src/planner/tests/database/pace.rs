//! `after_canary = "together"` and urgent rollbacks.

use std::sync::Arc;

use super::*;
use crate::{
    definition::{Definition, ServiceDefinition},
    fleet::since,
    policy::AfterCanary,
};

const OWN_BALANCER: &str = Declaration::OWN_BALANCER;

/// A release that defines a soak of 15 s, longer than the policy's 5 s.
fn long_soak_release(id: &str) -> Release {
    let service = |service| ServiceDefinition {
        name: name(service),
        line: 1,
        keys: Default::default(),
        soak: Duration::from_secs(15),
    };
    let definition =
        Definition { services: [WEB, WORKER].map(service).into(), ..Default::default() };
    Release { definition: Some(Arc::new(definition)), ..plain_release(id) }
}

fn rollback(urgent: bool) -> Request {
    Request::Revert(Revert { also: vec![name(WORKER)], urgent, ..Revert::default() })
}

impl Fixture {
    /// `web` with a second port on h1, h2 and h4, and `worker` on h3 and h5. All run `b`.
    fn with_second_ports(balancer: &str) -> Self {
        let mut fixture = Self::new();
        for host in [1, 2, 4] {
            let mut enrolment = enrolment(host, WEB, false);
            enrolment.declares.values_mut().for_each(|it| it.balancer = Some(balancer.into()));
            fixture.harness.apply(Mutation::Enrol(enrolment));
        }
        fixture.enrol(5, WORKER, false);
        for service in [WEB, WORKER] {
            fixture.submit(service, set_policy(|it| it.after_canary = AfterCanary::Together));
        }
        for host in [1, 2, 4] {
            fixture.report(host, Report::Overlap(Overlap { port: Some(81), ..Overlap::default() }));
        }
        fixture.run_turns(push_with(long_soak_release("b"), &[WORKER], false));
        fixture
    }

    /// Stages and plans, and returns the changes that were granted.
    fn grants(&mut self) -> Vec<(HostId, ServiceName, ServiceAssignment)> {
        loop {
            let before = self.harness.fleet.clone();
            let mut granted = Vec::new();
            for (host, _) in before.present() {
                for (service, assigned) in before.assignment(host).services {
                    if assigned.change.is_some() {
                        granted.push((host.clone(), service, assigned));
                    } else if let Some(report) = self.next_report(host, &assigned) {
                        self.harness.apply(Mutation::Report {
                            host: host.clone(),
                            service,
                            report,
                        });
                    }
                }
            }
            self.harness.sightings.observe(&self.harness.fleet, self.harness.now);
            for mutation in
                plan(&self.harness.fleet, &self.harness.sightings, self.harness.now).mutations
            {
                self.harness.apply(mutation);
            }
            if self.harness.fleet.revision == before.revision {
                return granted;
            }
        }
    }

    /// Runs a request to its end. Returns the groups of hosts that changed at once, each with its
    /// soak in seconds.
    fn run_turns(&mut self, request: Request) -> String {
        let reply = self.harness.submit(&name(WEB), request);
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
        let mut turns = Vec::new();
        loop {
            let mut turn = Vec::new();
            for (host, service, assigned) in self.grants() {
                turn.push(format!("{host}:{}", assigned.policy.soak.as_secs()));
                let warm = Overlap { warm: true, ..assigned.overlap.unwrap() };
                for report in [
                    Report::Overlap(warm),
                    Report::Changed { fence: assigned.change.unwrap().fence },
                ] {
                    self.harness.apply(Mutation::Report {
                        host: host.clone(),
                        service: service.clone(),
                        report,
                    });
                }
            }
            if turn.is_empty() {
                return turns.join(", ");
            }
            turns.push(turn.join(" "));
        }
    }
}

#[test]
fn hosts_change_together_after_canary_and_in_rollback() {
    let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
    assert_eq!(
        fixture.run_turns(push_with(long_soak_release("c"), &[WORKER], false)),
        "h1:15, h2:0 h4:0, h3:15, h5:5"
    );
    assert_eq!(fixture.run_turns(rollback(false)), "h1:0 h2:0 h4:0, h3:5, h5:5");
    assert_eq!(fixture.run_turns(Request::Restart), "h1:15, h2:0 h4:0");
}

#[test]
fn wave_size_limits_a_rollback() {
    let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
    let limited = |policy: &mut crate::Policy| {
        policy.after_canary = AfterCanary::Together;
        policy.wave = 2.try_into().ok();
    };
    fixture.submit(WEB, set_policy(limited));
    assert_eq!(fixture.run_turns(rollback(false)), "h1:0 h2:0, h4:0, h3:5, h5:5");
}

#[test]
fn target_groups_keep_the_soak_of_the_policy() {
    let mut fixture = Fixture::with_second_ports("arn");
    assert_eq!(
        fixture.run_turns(push_with(long_soak_release("c"), &[WORKER], false)),
        "h1:15, h2:5 h4:5, h3:15, h5:5"
    );
    assert_eq!(fixture.run_turns(rollback(true)), "h1:5 h2:5 h3:0 h4:5, h5:0");
}

#[test]
fn host_without_a_second_port_waits_for_a_slot() {
    let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
    fixture.report(2, Report::Overlap(Overlap::default()));
    assert_eq!(fixture.run_turns(push(long_soak_release("c"))), "h1:15, h4:0, h2:5");
}

#[test]
fn urgent_rollback_keeps_the_capacity_limit() {
    let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
    fixture.submit(WEB, set_policy(|_| ()));
    assert_eq!(fixture.run_turns(rollback(true)), "h1:0 h3:0, h2:0 h5:0, h4:0");
    assert_eq!([WEB, WORKER].map(|service| fixture.phase(service)), ["completed"; 2]);
    let forward = Revert { to: Some(plain_release("b").id), urgent: true, ..Revert::default() };
    assert_eq!(fixture.expect_refusal(WEB, Request::Revert(forward)), Rejection::UrgentPush.into());
}

#[test]
fn urgent_rollback_restores_dead_hosts_together() {
    for (level, urgent, dead, expected) in [
        (since::URGENT_SLOTS, true, &[1, 2, 4][..], &[1, 2, 4][..]),
        (since::URGENT_SLOTS, true, &[2, 4], &[2, 4]),
        (since::URGENT_SLOTS, false, &[1, 2, 4], &[1]),
        (since::URGENT_SLOTS - 1, true, &[1, 2, 4], &[1]),
    ] {
        let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
        fixture.submit(WEB, set_policy(|_| ()));
        for host in dead {
            let report = Report::Availability {
                availability: Availability::Out,
                cause: Cause::Release,
                reason: "it exits".into(),
                tail: "".into(),
                release: None,
            };
            fixture.report(*host, report);
        }
        fixture.harness.submit(&name(WEB), rollback(urgent));
        fixture.harness.fleet.level = level;
        for host in fixture.harness.fleet.hosts.values_mut() {
            Arc::make_mut(host).level = level;
        }

        let grants = fixture.grants().into_iter().filter(|(_, service, _)| *service == name(WEB));
        let hosts: Vec<_> = grants.map(|(host, ..)| host).collect();
        assert_eq!(hosts, expected.iter().copied().map(h).collect::<Vec<_>>(), "{level} {urgent}");
    }
}

#[test]
fn surviving_process_soaks_only_behind_target_groups() {
    for (balancer, seconds) in [(OWN_BALANCER, 0), ("arn", 5)] {
        let mut fixture = Fixture::with_second_ports(balancer);
        fixture.harness.submit(&name(WEB), push(long_soak_release("c")));
        let grant = fixture.grants().remove(0).2.change.unwrap();
        assert_eq!(grant.rejoin_soak, Some(Duration::from_secs(seconds)));
    }
}

#[test]
fn stop_first_rollback_shortens_a_long_settle() {
    for (request, settle, expected) in
        [(rollback(false), 600, 5), (rollback(false), 2, 2), (Request::Restart, 600, 600)]
    {
        let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
        let policy = set_policy(|policy| {
            policy.beside = false;
            policy.settle = Duration::from_secs(settle);
        });
        fixture.submit(WEB, policy);
        fixture.harness.submit(&name(WEB), request);
        assert_eq!(fixture.grants()[0].2.policy.settle.as_secs(), expected);
    }
}

#[test]
fn rollback_in_progress_can_become_urgent() {
    let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
    fixture.submit(WEB, set_policy(|_| ()));
    fixture.harness.submit(&name(WEB), rollback(false));
    assert_eq!(fixture.grants()[0].2.policy.soak, Duration::from_secs(5));
    assert_eq!(fixture.run_turns(rollback(true)), "h1:0 h3:0, h2:0 h5:0, h4:0");
}

#[test]
fn grant_without_budget_cannot_drain() {
    let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
    fixture.harness.submit(&name(WEB), rollback(false));
    let (host, service, assigned) = fixture.grants().remove(0);
    let fence = assigned.change.unwrap().fence;
    let report = Report::PhaseChanged {
        fence,
        from: PhaseKind::Granted,
        to: PhaseKind::Draining,
        reason: None,
    };
    assert!(matches!(
        fixture.harness.apply(Mutation::Report { host, service, report }),
        Reply::Refused(_)
    ));
}

#[test]
fn first_policy_applies_only_to_a_new_service() {
    let first_policy = |seconds| Request::SetFirstPolicy {
        policy: crate::Policy { soak: Duration::from_secs(seconds), ..Default::default() },
    };
    let mut fixture = Fixture::with_second_ports(OWN_BALANCER);
    fixture.submit(WEB, Request::SetPolicy { policy: Default::default() });
    fixture.submit(WEB, first_policy(1));
    assert_eq!(fixture.harness.fleet.services[&name(WEB)].policy, Default::default());
    fixture.enrol(6, "new", false);
    fixture.submit("new", first_policy(1));
    fixture.submit("new", first_policy(2));
    assert_eq!(fixture.harness.fleet.services[&name("new")].policy.soak, Duration::from_secs(1));
}

#[test]
fn new_requests_need_level_5() {
    let mut fixture = Fixture::new();
    fixture.harness.fleet.level = LEVEL_4;
    let with_secrets = Request::Revert(Revert { with_staged_secrets: true, ..Revert::default() });
    let together = set_policy(|it| it.after_canary = AfterCanary::Together);
    let first_policy = Request::SetFirstPolicy { policy: Default::default() };
    for request in [rollback(true), with_secrets, together, first_policy] {
        assert!(fixture.expect_refusal(WEB, request).to_string().contains("fleet level 5"));
    }
}
