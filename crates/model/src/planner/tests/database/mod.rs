//! Tests of databases and joint pushes, with the real planner and hosts that respond immediately.

mod assets;
mod backup;
mod blocked_pushes;
mod contract;
mod data_hosts;
mod dead_ends;
mod downtime;
mod floor;
mod gates;
mod history;
mod joint;
mod losses;
mod lost_log;
mod needs_person;
mod owners;
mod pace;
mod partners;
mod probation;
mod recovery;
mod removed_partners;
mod retention;
mod rollbacks;
mod secrets;

use std::time::Duration;

use super::harness::Harness;
use crate::{
    HostId, Policy, Release, Schema, ServiceName,
    fleet::*,
    planner::{
        Preview, plan,
        preview::{End, MigrationForecast, Push, preview_each},
    },
};

const WEB: &str = "web";
const WORKER: &str = "worker";
const ABORT: Request = Request::Abort { leave: false };

fn h(number: u32) -> HostId {
    format!("h{number}").parse().unwrap()
}

fn name(service: &str) -> ServiceName {
    service.parse().unwrap()
}

/// A release without `[schema]`. It has a migration if its name starts with `m`.
fn plain_release(id: &str) -> Release {
    Release {
        id: id.parse().unwrap(),
        source: format!("/store/{id}"),
        migrates: id.starts_with('m'),
        schema: None,
        definition: None,
        secrets: None,
    }
}

/// The release `m{generation}`.
fn schema_release(generation: u32, tolerates: u32) -> Release {
    Release {
        schema: Some(Schema { generation, tolerates, contracts: false, ..Default::default() }),
        ..plain_release(&format!("m{generation}"))
    }
}

/// A release of generation 1 with a contract.
fn contract_release(id: &str) -> Release {
    Release {
        schema: Some(Schema { generation: 1, tolerates: 0, contracts: true, ..Default::default() }),
        ..plain_release(id)
    }
}

fn push_with(release: Release, also: &[&str], downtime: bool) -> Request {
    let options =
        PushOptions { also: also.iter().copied().map(name).collect(), downtime, rename_from: None };
    Request::Push { release, policy: None, provenance: Default::default(), options }
}

fn push(release: Release) -> Request {
    push_with(release, &[], false)
}

fn resolve(release: &str, verdict: Verdict) -> Request {
    Request::ResolveMigration { release: plain_release(release).id, verdict }
}

fn set_policy(edit: impl FnOnce(&mut Policy)) -> Request {
    let mut policy = Policy::default();
    edit(&mut policy);
    Request::SetPolicy { policy }
}

fn enrolment(host: u32, service: &str, backs_up: bool) -> Enrolment {
    let declaration = Declaration {
        port: 80,
        probe: None,
        balancer: None,
        channel: None,
        notifies: false,
        beside_fallback: false,
        declines_jobs: false,
        backs_up,
    };
    Enrolment {
        host: h(host),
        state: "state".into(),
        address: "127.0.0.1:1".parse().unwrap(),
        zone: None,
        declares: [(name(service), declaration)].into(),
        level: SUPPORTED_LEVEL,
        former_states: Vec::new(),
        ledger_incarnation: None,
        migrated: Default::default(),
        migrated_before: Default::default(),
        holdings: Default::default(),
        kept_data: Default::default(),
        system: None,
    }
}

struct Fixture {
    harness: Harness,
    /// The hosts' actions since the last request.
    log: Vec<String>,
    /// The action that fails, as written in `log`.
    failing_action: &'static str,
    /// The action that hangs, as written in `log`.
    hanging_action: &'static str,
}

impl Fixture {
    /// `web` on h1 and h2, and `worker` on h3. All run `a`.
    fn new() -> Self {
        let mut fixture = Self {
            harness: Harness::new(),
            log: Vec::new(),
            failing_action: "",
            hanging_action: "",
        };
        for (host, service) in [(1, WEB), (2, WEB), (3, WORKER)] {
            fixture.enrol(host, service, false);
        }
        for service in [WEB, WORKER] {
            fixture.submit(service, push(plain_release("a")));
        }
        fixture
    }

    /// Like `new`, but both services share a database.
    fn partners() -> Self {
        let mut fixture = Self::new();
        fixture.submit(WORKER, set_policy(|it| it.schema_of = Some(name(WEB))));
        fixture
    }

    fn enrol(&mut self, host: u32, service: &str, backs_up: bool) -> String {
        assert_eq!(
            self.harness.apply(Mutation::Enrol(enrolment(host, service, backs_up))),
            Reply::Done
        );
        self.run()
    }

    /// Lowers the fleet level. An older agent on h1 keeps it from rising again.
    fn hold_level(&mut self, level: u32) {
        self.harness.fleet.level = level;
        self.harness.apply(Mutation::Enrol(Enrolment { level, ..enrolment(1, WEB, false) }));
        self.run();
        assert_eq!(self.harness.fleet.level, level);
    }

    /// Makes a request that must be accepted, and returns the hosts' resulting actions.
    #[track_caller]
    fn submit(&mut self, service: &str, request: Request) -> String {
        let reply = self.harness.submit(&name(service), request);
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
        self.run()
    }

    /// Queues a push of `web` behind one of `b`, and aborts that. The queued push then has a lower
    /// id than the rollback that it waits for.
    fn push_behind_rollback(&mut self, request: Request) -> String {
        self.hanging_action = "h2 b";
        self.submit(WEB, push(plain_release("b")));
        self.harness.submit(&name(WEB), request);
        self.harness.submit(&name(WEB), ABORT);
        self.hanging_action = "";
        self.run()
    }

    #[track_caller]
    fn expect_refusal(&mut self, service: &str, request: Request) -> Refusal {
        let before = self.harness.fleet.services.clone();
        let Reply::Refused(refusal) = self.harness.submit(&name(service), request) else {
            panic!("expected a refusal")
        };
        assert_eq!(self.harness.fleet.services, before);
        refusal
    }

    fn report(&mut self, host: u32, report: Report) {
        assert_eq!(
            self.harness.apply(Mutation::Report { host: h(host), service: name(WEB), report }),
            Reply::Done
        );
    }

    fn wait(&mut self, seconds: u64) -> String {
        self.harness.now = self.harness.now + Duration::from_secs(seconds);
        self.run()
    }

    fn silence(&mut self, host: u32) {
        self.harness.silent.insert(h(host));
        self.wait(11);
    }

    fn service(&self, service: &str) -> &Service {
        &self.harness.fleet.services[&name(service)]
    }

    fn floor(&self) -> u32 {
        self.service(WEB).database().floor.generation
    }

    /// The phase of the newest rollout that was requested.
    fn phase(&self, service: &str) -> &'static str {
        let service = self.service(service);
        service.rollouts()[&service.default_rollout().unwrap()].phase.label()
    }

    #[track_caller]
    fn assert_held(&self, expected: &str) {
        assert!(
            self.harness.holds.iter().any(|(hold, _)| hold.why.name() == expected),
            "{:?}",
            self.harness.holds
        );
    }

    fn preview(
        &self,
        release: &Release,
        also: &[&str],
        downtime: bool,
    ) -> Result<Vec<Preview>, Refusal> {
        let options = &PushOptions {
            also: also.iter().copied().map(name).collect(),
            downtime,
            rename_from: None,
        };
        preview_each(
            &self.harness.fleet,
            &self.harness.sightings,
            self.harness.now,
            Push { service: &name(WEB), release, policy: None, options },
        )
    }

    /// Runs the leader and the hosts until the state stops changing.
    fn run(&mut self) -> String {
        for _ in 0..200 {
            let fleet = self.harness.fleet.clone();
            for (host, _) in fleet.present() {
                if self.harness.silent.contains(host) {
                    continue;
                }
                self.harness.sightings.record_report(host, self.harness.now);
                self.fetch_secrets(host);
                for (service, assigned) in self.harness.fleet.assignment(host).services {
                    if let Some(report) = self.next_report(host, &assigned) {
                        self.harness.apply(Mutation::Report {
                            host: host.clone(),
                            service,
                            report,
                        });
                    }
                }
            }
            self.harness.sightings.observe(&self.harness.fleet, self.harness.now);
            let plan = plan(&self.harness.fleet, &self.harness.sightings, self.harness.now);
            self.harness.holds = plan.holds;
            for mutation in plan.mutations {
                self.harness.apply(mutation);
            }
            if self.harness.fleet.revision == fleet.revision {
                return std::mem::take(&mut self.log).join(", ");
            }
        }
        panic!("the fleet did not settle: {:?}", self.log);
    }

    /// Logs a host's action, and returns whether it succeeds. Returns `None` while it hangs.
    fn perform(&mut self, action: String) -> Option<bool> {
        let succeeds = (action != self.hanging_action).then_some(action != self.failing_action)?;
        self.log.push(action);
        Some(succeeds)
    }

    fn next_report(&mut self, host: &HostId, assigned: &ServiceAssignment) -> Option<Report> {
        if let Some(release) = assigned.stage.iter().find(|it| !assigned.staged.contains(&it.id)) {
            return Some(Report::Staged { release: release.id.clone() });
        }
        if let Some(grant) = &assigned.migrate {
            let end = match self.perform(format!("{host} {}", grant.step.task))? {
                true => MigrationEnd::Succeeded,
                false => MigrationEnd::Failed { reason: "exit code 1".into() },
            };
            return Some(Report::MigrationEnded {
                fence: grant.fence,
                end,
                tail: "dumping\nweb.dump\n".into(),
            });
        }
        let Some(grant) = &assigned.change else {
            let recovered = Report::Availability {
                availability: Availability::In,
                cause: Cause::Infrastructure,
                reason: String::new(),
                tail: "".into(),
                release: None,
            };
            return (assigned.availability == Availability::Unknown).then_some(recovered);
        };
        let fence = grant.fence;
        let to = grant.to.as_ref().map_or("stops", |to| to.id.as_str());
        Some(match grant.phase {
            from @ PhaseKind::Granted => {
                Report::PhaseChanged { fence, from, to: PhaseKind::Draining, reason: None }
            }
            PhaseKind::Parked if grant.park => return None,
            PhaseKind::Reverting => Report::Reverted { fence },
            _ if grant.park => Report::Parked { fence },
            _ if self.perform(format!("{host} {to}"))? => Report::Changed { fence },
            phase => Report::Failed {
                fence,
                failure: Failure {
                    phase,
                    cause: Cause::Release,
                    reason: "it exits".into(),
                    tail: "".into(),
                },
            },
        })
    }

    /// Ends the hanging task of `web`.
    fn end_task(&mut self, end: MigrationEnd) {
        let MigrationLock { host, fence, .. } =
            self.service(WEB).migration_lock().cloned().unwrap();
        self.harness.apply(Mutation::Report {
            host,
            service: name(WEB),
            report: Report::MigrationEnded { fence, end, tail: "".into() },
        });
        self.hanging_action = "";
    }
}
